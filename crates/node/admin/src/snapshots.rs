//! Snapshots, their metadata, and restoring from them.

use serde::{Deserialize, Serialize};

pub use dunlin_types::snapshot::{
    RingChanged, SnapshotMember, SnapshotMetadata, SnapshotRanges, SnapshotRole, SnapshotTableDef,
};

/// Response to `listsnapshots`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotList {
    /// All readable snapshots on the node.
    pub snapshots: Vec<SnapshotSummary>,
    /// Names of the snapshots whose index cannot be read. They can only be removed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreadable: Vec<String>,
    /// Directory that contains the snapshots.
    pub directory: String,
}

/// Summary of one snapshot; also the response to `snapshot`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotSummary {
    /// Snapshot name.
    pub name: String,
    /// Seconds since the snapshot was taken.
    pub age_s: u64,
    /// Number of SSTables in the snapshot.
    pub files: usize,
    /// Total size of the snapshot's SSTables, in bytes.
    pub size_bytes: u64,
    /// Tables included in the snapshot.
    pub tables: Vec<String>,
}

/// A backup that has the parts of all nodes; the request and the response of `recordbackup`.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct CompleteBackup {
    /// Time of the backup's first snapshot, in seconds since the Unix epoch.
    pub taken_s: u64,
}

/// Response to a cluster-wide `snapshot`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterSnapshot {
    /// Snapshot name, the same on every node.
    pub name: String,
    /// Result on each cluster member.
    pub nodes: Vec<NodeSnapshot>,
}

/// Result of a cluster-wide snapshot on one node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSnapshot {
    /// The node's name.
    pub node: String,
    /// Reason the node did not take the snapshot; `None` on success.
    pub error: Option<String>,
}

/// Response to `define` and `loadrole`, which recreate a table or the roles from a backup.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DefineResponse {
    /// Table id, as 16 hexadecimal digits.
    pub id: String,
    /// Whether the table already contained rows.
    pub holds_rows: bool,
    /// For a table, the node's confirmed time before the request, in microseconds since the Unix epoch.
    pub time_us: u64,
    /// Description of any difference between the result and the requested definition.
    pub warning: Option<String>,
}

/// Response to `clearsnapshot`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotsCleared {
    /// Number of snapshots deleted.
    pub snapshots_cleared: usize,
}

/// Result of `restore`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreResult {
    /// Snapshot name.
    pub restored: String,
    /// Table name, qualified by its keyspace.
    pub table: String,
    /// Number of rows written, not counting deleted ones.
    pub rows: u64,
    /// Nodes whose snapshots were not used or that missed rows, and options in which the table differs from the snapshot's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// Response to `load`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadResponse {
    /// Number of records written.
    pub records: usize,
    /// Reason why they were written one by one, instead of being ingested as SSTables.
    pub fallback: Option<String>,
    /// Reason why an owner that the level did not need may lack them until it is repaired.
    pub missed: Option<String>,
}

/// Response to `loadtarget`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadTargetResponse {
    /// Whether the table contains rows.
    pub holds_rows: bool,
    /// The node's confirmed time, in microseconds since the Unix epoch.
    pub time_us: u64,
    /// Admin addresses of the other live members of the node's data centre.
    pub nodes: Vec<String>,
    /// The partitioner, its key, the keyspace and the table, in the internode encoding.
    pub target: Vec<u8>,
}
