//! The parameters of the endpoints. Those that derive `clap::Args` are also arguments of `nodetool`,
//! whose help shows their comments.

use serde::{Deserialize, Serialize};

/// Selects tables; all by default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TableScope {
    /// Keyspaces, separated by commas. Without `table`, each may have the form `KEYSPACE.TABLE`.
    pub keyspace: Option<String>,
    /// Names of tables, separated by commas.
    pub table: Option<String>,
}

/// Names the keyspace whose replication a response reflects.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "args", derive(clap::Args))]
pub struct KeyspaceParams {
    /// Show effective ownership, which counts every replica, for this keyspace [default: for all keyspaces, if
    /// they have the same replication]
    pub keyspace: Option<String>,
}

/// Enables or disables a function of the node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SwitchParams {
    /// The tables, if the function is one of tables.
    #[serde(flatten)]
    pub scope: TableScope,
    /// Disables the function instead of enabling it.
    #[serde(default)]
    pub disable: bool,
}

/// Names one table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TableParams {
    /// Keyspace name.
    pub keyspace: String,
    /// Table name.
    pub table: String,
}

/// Names one key of a table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "args", derive(clap::Args))]
pub struct KeyParams {
    /// Keyspace name
    pub keyspace: String,
    /// Table name
    pub table: String,
    /// Partition key, without quotes. Colons separate the values of several columns, and \: is a colon within a
    /// value. For explain, clustering values may follow
    #[cfg_attr(feature = "args", arg(allow_negative_numbers = true))]
    pub key: String,
}

/// Selects the most requested partitions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TopParams {
    /// The tables.
    #[serde(flatten)]
    pub scope: TableScope,
    /// Number of partitions in each list; 10 by default.
    pub top: Option<usize>,
}

/// Names one setting.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "args", derive(clap::Args))]
pub struct SettingKey {
    /// Configuration key, as SECTION.KEY
    pub key: String,
}

/// Changes a reloadable setting until the next SIGHUP or restart.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "args", derive(clap::Args))]
pub struct SettingChange {
    /// Configuration key, as SECTION.KEY
    pub key: String,
    /// New value, without TOML quotes: 2000, 128MiB, debug
    pub value: String,
}

/// Changes the log level until the next SIGHUP or restart.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LevelParams {
    /// The only module, or component or Java package of Cassandra, whose level changes.
    pub logger: Option<String>,
    /// Its level. Without `logger`, a value of `log.level`; by default, the one that the node started with.
    pub level: Option<String>,
}

/// Controls the delivery of hints.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HintParams {
    /// The action, which is required.
    #[serde(rename = "do")]
    pub action: Option<HintAction>,
    /// Name, address or host id of the only node whose hints are affected.
    pub target: Option<String>,
}

/// Names one task or repair.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TaskParams {
    /// Its id.
    pub id: u64,
}

/// Names a running statement.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "args", derive(clap::Args))]
pub struct QueryParams {
    /// Id of the statement, as `queries` lists it
    pub id: String,
}

/// Starts a repair.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RepairParams {
    /// The tables.
    #[serde(flatten)]
    pub scope: TableScope,
    /// Names, addresses or host ids of the only nodes to repair against, separated by commas.
    pub peer: Option<String>,
    /// The only data centres to repair in, separated by commas. They must include this node's.
    pub data_center: Option<String>,
    /// Repairs only the vnodes whose first replica, among the selected nodes, is this node.
    #[serde(default)]
    pub primary: bool,
    /// Counts the differences without transferring data.
    #[serde(default)]
    pub preview: bool,
}

/// Cancels repairs. Data that they have transferred is kept.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CancelRepairParams {
    /// The repair; by default, all that are running.
    pub id: Option<u64>,
}

/// Takes a snapshot.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SnapshotParams {
    /// Snapshot name; by default, the current time in seconds.
    pub name: Option<String>,
    /// The tables.
    #[serde(flatten)]
    pub scope: TableScope,
}

/// Deletes either one snapshot or all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClearSnapshotParams {
    /// The one snapshot.
    pub name: Option<String>,
    /// Deletes all snapshots.
    #[serde(default)]
    pub all: bool,
}

/// Merges the rows of one table in the snapshots of all nodes into that table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RestoreParams {
    /// Snapshot name.
    pub name: String,
    /// The table, as `KEYSPACE.TABLE`.
    pub table: String,
    /// Restores even if some rows lack the snapshots of a majority of their replicas.
    #[serde(default)]
    pub allow_missing_nodes: bool,
    /// Restores the rows that no other snapshot has from stale ones.
    #[serde(default)]
    pub include_stale: bool,
    /// Restores even if the table may have purged the tombstones of deletions that followed the snapshot.
    #[serde(default)]
    pub merge: bool,
}

/// Creates a keyspace, type or table from its definition in a snapshot, unless it exists.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DefineParams {
    /// The definition, unless it is the body of the request.
    pub statement: Option<String>,
    /// Rejects a keyspace with more replicas than nodes, to which no row could be written on all replicas.
    #[serde(default)]
    pub for_rows: bool,
    /// Id of the table that had the definition, in hexadecimal. Without it, no renamed column or field is accepted.
    pub of: Option<String>,
    /// Lineage of that table, in hexadecimal. With it, names that the table got after a `TRUNCATE` are accepted too.
    pub lineage: Option<String>,
    /// Consistency level of the restore, at which a table is searched for rows; QUORUM if absent.
    pub consistency: Option<String>,
}

/// Merges the records in the body, which is that of a [`LoadBatch`](crate::LoadBatch).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LoadParams {
    /// The table to write to, as `KEYSPACE.TABLE`.
    pub table: String,
    /// Id of the table that the records came from, in hexadecimal. Absent if they come from no table.
    pub of: Option<String>,
    /// Whether the table was empty when this attempt of a bulk load began, so that it has no earlier loads to supersede.
    #[serde(default)]
    pub was_empty: bool,
    /// Id that the table to write to must still have, as returned by `define`.
    pub into: String,
    /// Time at which the restore or load began, in microseconds since the Unix epoch. With it, the request fails if the
    /// table may have purged the tombstone of a later deletion.
    pub started_us: Option<u64>,
    /// Consistency level of the write; QUORUM if absent.
    pub consistency: Option<String>,
}

/// Asks how to sort records for a table, and where to send them. It needs the admin token, because the response has the
/// cluster's partitioner key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LoadTargetParams {
    /// The table, as `KEYSPACE.TABLE`.
    pub table: String,
    /// Consistency level of the restore or load, at which the table is searched for rows; QUORUM if absent.
    pub consistency: Option<String>,
}

/// Requests or aborts a topology change.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ChangeParams {
    /// Name or host id of the node to replace or remove, or the node or keyspace whose change to abort.
    pub host: Option<String>,
    /// Proceeds even if fewer nodes than replicas, or no majority of the members, would remain.
    #[serde(default)]
    pub force: bool,
    /// The keyspaces that may lose data, separated by commas.
    pub accept_data_loss: Option<String>,
}

/// Describes the topology change of a dry run. New nodes resemble the queried node by default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PlanParams {
    /// The kind of change; `None` for the changes that are already requested.
    pub change: Option<PlannedChange>,
    /// Name or host id of the node that changes.
    pub host: Option<String>,
    /// Number of nodes that join.
    pub nodes: Option<u32>,
    /// Their data centre.
    pub data_center: Option<String>,
    /// Their rack.
    pub rack: Option<String>,
    /// Their weight, or the new weight of `host`.
    pub weight: Option<u32>,
    /// The keyspace whose replication changes.
    pub keyspace: Option<String>,
    /// Its new replication, as `3` or `dc1=3,dc2=2`.
    pub replication: Option<String>,
}

/// An action on stored hints.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HintAction {
    /// Pauses their delivery.
    Pause,
    /// Resumes their delivery.
    Resume,
    /// Deletes them.
    Truncate,
    /// Any other word, which the node rejects.
    #[serde(untagged)]
    Unknown(String),
}

/// A kind of topology change in a dry run.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PlannedChange {
    /// New nodes join.
    Join,
    /// A node leaves.
    Decommission,
    /// A dead node is removed.
    RemoveNode,
    /// A dead node is replaced.
    Replace,
    /// A node gets another weight.
    Weight,
    /// A keyspace gets another replication.
    Replication,
    /// Any other word, which the node rejects.
    #[serde(untagged)]
    Unknown(String),
}
