//! Arguments of the subcommands that work on tables. Hidden flags are those of Cassandra that ask for what Dunlin does
//! anyway.

use dunlin_admin::{SnapshotParams, TableScope};

/// Joins the items of a list parameter; `None` if there are none.
pub fn joined(items: &[String]) -> Option<String> {
    (!items.is_empty()).then(|| items.join(","))
}

/// The tables that a subcommand works on; all by default.
#[derive(clap::Args, Debug, Default)]
pub struct ScopeArgs {
    /// Limit to this keyspace, or to KEYSPACE.TABLE
    pub keyspace: Option<String>,
    /// Limit to these tables of the keyspace
    pub tables: Vec<String>,
}

impl ScopeArgs {
    /// Returns the parameters that select the tables.
    pub fn selection(&self) -> TableScope {
        let names: Vec<String> = self.keyspace.iter().chain(&self.tables).cloned().collect();
        if names.iter().any(|name| name.contains('.')) {
            TableScope { keyspace: joined(&names), table: None }
        } else {
            TableScope { keyspace: self.keyspace.clone(), table: joined(&self.tables) }
        }
    }
}

/// Arguments of a task that processes SSTables.
#[derive(clap::Args, Debug, Default)]
pub struct SstableTaskArgs {
    #[command(flatten)]
    pub scope: ScopeArgs,
    /// Upper limit on concurrent jobs; a task runs only one
    #[arg(short = 'j', long = "jobs", alias = "job-threads", hide = true)]
    _jobs: Option<u32>,
}

/// Scope and options of `nodetool repair`.
#[derive(clap::Args, Debug, Default)]
pub struct RepairArgs {
    #[command(flatten)]
    pub task: SstableTaskArgs,
    /// Limit to this keyspace
    #[arg(long = "keyspace", value_name = "KEYSPACE", conflicts_with = "keyspace")]
    pub only_keyspace: Option<String>,
    /// Limit to tables with this name
    #[arg(long = "table", value_name = "TABLE", conflicts_with = "tables")]
    pub only_table: Option<String>,
    /// Repair only against these nodes (names, addresses or host ids)
    #[arg(long, visible_alias = "hosts", value_name = "NODE,...")]
    pub in_hosts: Vec<String>,
    /// Repair only in these data centres, which must include this node's
    #[arg(long, visible_alias = "dc", value_name = "NAME,...", conflicts_with = "in_hosts")]
    pub in_dc: Vec<String>,
    /// Repair only in this node's data centre
    #[arg(long, visible_alias = "local", conflicts_with_all = ["in_hosts", "in_dc"])]
    pub in_local_dc: bool,
    /// Repair only vnodes whose first replica, among the selected nodes, is this node, so that running it on
    /// each of them repairs each vnode once
    #[arg(long, visible_alias = "pr")]
    pub partitioner_range: bool,
    /// Count the differences without transferring any data
    #[arg(long, visible_alias = "prv")]
    pub preview: bool,
    /// Cancel the repairs running on this node
    #[arg(long)]
    pub cancel: bool,
    /// Every repair is full, takes one peer at a time, and transfers only what differs
    #[arg(long = "full", aliases = ["seq", "sequential", "dcpar", "dc-parallel", "os", "optimise-streams", "iuk"])]
    #[arg(action = clap::ArgAction::Count, hide = true)]
    _full: u8,
}

/// Arguments of `nodetool snapshot`.
#[derive(clap::Args, Debug)]
pub struct SnapshotArgs {
    /// Limit to these keyspaces
    keyspaces: Vec<String>,
    /// Snapshot name: letters, digits, `-`, `_` and `.` [default: the current time in seconds]
    #[arg(short = 't', long, value_name = "NAME")]
    tag: Option<String>,
    /// Limit to this table of the keyspace
    #[arg(long, aliases = ["cf", "column-family"], requires = "keyspaces")]
    table: Option<String>,
    /// Limit to these tables
    #[arg(
        long,
        visible_alias = "kt",
        alias = "kc",
        value_name = "KEYSPACE.TABLE,...",
        conflicts_with = "keyspaces"
    )]
    kt_list: Option<String>,
    /// Take the snapshot on every node of the cluster under the same name; exit status 1 if any node fails
    #[arg(long)]
    pub cluster: bool,
}

impl SnapshotArgs {
    /// Returns the parameters of the request.
    pub fn snapshot_params(&self) -> SnapshotParams {
        let keyspace = self.kt_list.clone().or_else(|| joined(&self.keyspaces));
        SnapshotParams { name: self.tag.clone(), scope: TableScope { keyspace, table: self.table.clone() } }
    }
}
