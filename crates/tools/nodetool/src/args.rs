//! Command-line arguments of `nodetool`.

mod controls;
mod data;
mod help;

pub use controls::{ControlCommand, StreamUnitArgs};
pub use data::{RepairArgs, ScopeArgs, SnapshotArgs, SstableTaskArgs, joined};

use clap::{ArgAction, Parser, Subcommand, ValueEnum};
use dunlin_admin::{KeyParams, KeyspaceParams, QueryParams, SettingChange, SettingKey};
use dunlin_admin_client::{AdminCredentials, NodeAddress, admin_address};
use dunlin_terminal::{DocumentationCommand, Format, parse_seconds};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Parser, Debug)]
#[command(
    name = "nodetool",
    version,
    about = "Inspect and manage a Dunlin cluster",
    disable_help_flag = true,
    help_template = help::template::<NodetoolCommand>()
)]
#[command(
    after_help = "Examples:\n  nodetool status\n  nodetool -h 10.0.0.5 repair -pr shop\n  nodetool --format json info | jq .load_bytes\n\
    As in Cassandra, a long option may have a single dash.\n\
    Exit status: 0 success, 1 operation failed, 2 usage error. With --format json, errors are printed as an object, {\"error\": \"...\"}, on standard error."
)]
pub struct NodetoolCli {
    /// Address of the node's admin HTTP API [default: 127.0.0.1, or the variable DUNLIN_ADMIN_HOST]
    #[arg(short = 'h', long, value_name = "HOST[:PORT]", global = true)]
    pub host: Option<String>,
    /// Port of the node's admin HTTP API [default: 7199, or the variable DUNLIN_ADMIN_PORT]
    #[arg(short = 'p', long, global = true)]
    pub port: Option<u16>,
    /// Timeout for the whole subcommand, in seconds [default: 5 for simple queries; operations such as flush,
    /// repair or compact are awaited as long as the node is up]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, global = true)]
    pub timeout: Option<Duration>,
    #[command(flatten)]
    pub credentials: AdminCredentials,
    /// Run on every node, through each node's admin port. Supported by read-only subcommands, flush, reloadssl
    /// and those for settings, hints and automatic compaction. Exit status 1 if any node fails
    #[arg(long, global = true)]
    pub all: bool,
    /// Output format
    #[arg(short = 'F', long, value_enum, default_value_t = Format::Text, global = true)]
    pub format: Format,
    /// Sizes always have units
    #[arg(short = 'H', long = "human-readable", global = true, hide = true)]
    _human_readable: bool,
    /// Print help
    #[arg(long = "help", action = ArgAction::Help, global = true)]
    _help: Option<bool>,
    #[command(subcommand)]
    pub subcommand: NodetoolCommand,
}

#[derive(Subcommand, Debug)]
pub enum NodetoolCommand {
    /// Show the cluster's nodes with their state, load and ownership, followed by any warnings
    Status(KeyspaceParams),
    /// Show a live dashboard of all nodes: rates, latencies, hints, repair and compaction. Press q to quit.
    /// Without a terminal, print one sample
    Top {
        /// Refresh interval
        #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "1")]
        every: Duration,
    },
    /// Show this node's identity, uptime, load and counters
    Info,
    /// Print this node's effective configuration, including environment overrides, in configuration file
    /// syntax
    Config {
        #[command(subcommand)]
        subcommand: Option<ConfigCommand>,
    },
    /// Check that this node serves clients and accepts writes; otherwise print the reason and exit with
    /// status 1
    Ready,
    /// List the vnodes and their owners
    Ring(KeyspaceParams),
    /// List a keyspace's token ranges with their replicas, in Cassandra's format
    Describering {
        /// Keyspace name
        keyspace: String,
    },
    /// Show the cluster's name, id, partitioner, and schema and layout versions
    Describecluster,
    /// Show the gossip state of every node
    Gossipinfo,
    /// Show which nodes can reach each other, and any links that are broken in one or both directions
    Failuredetector,
    /// Show the active layouts, staged changes and each member's progress
    Layout,
    /// Show a key's replicas and why they were chosen, what each stores (versions, tombstones, whether it is
    /// behind), pending hints, and when the key's range was last repaired
    Explain(KeyParams),
    /// List the replicas of a key
    Getendpoints(KeyParams),
    /// List this node's SSTables that may contain a key
    Getsstables(KeyParams),
    /// Show internode message statistics
    Netstats,
    /// Show the node's async tasks with their longest polls, and its queues
    Tpstats {
        /// Reset the longest-poll measurements
        #[arg(long)]
        reset: bool,
    },
    /// Show running and pending flushes and compactions, write amplification, and operator tasks
    Compactionstats,
    /// List the last 100 compactions since this node started
    Compactionhistory,
    /// List operator tasks on this node (repair, compact, verify, scrub, cleanup, restore) with id, progress,
    /// time left and outcome
    Tasks {
        /// Cancel the task with this id; completed work is kept
        #[arg(long, value_name = "ID")]
        cancel: Option<u64>,
    },
    /// Show table statistics (size, SSTables, memtables, corruption) and block cache and filter efficiency
    #[command(alias = "cfstats")]
    Tablestats(ScopeArgs),
    /// List open client connections with address, protocol, user, driver and statement count
    Clientstats,
    /// List the statements that this node is coordinating, with their senders and the time spent in each stage
    Queries,
    /// Cancel a statement that is still queued, or a read of many rows; its client gets the error CANCELLED
    Cancelquery(QueryParams),
    /// Show the keys most often read and written on this node in the last minute or two
    Toppartitions {
        /// Limit to this keyspace
        keyspace: Option<String>,
        /// Limit to this table of the keyspace
        table: Option<String>,
        /// Milliseconds to wait first, so that the result includes them
        #[arg(default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=60_000))]
        duration: u64,
        /// Number of keys to show for reads and for writes
        #[arg(short = 'k', long, default_value_t = 10)]
        top: usize,
    },
    /// Show client statement latencies on this node over the last minute or two
    Proxyhistograms,
    /// Show outcomes, contention and unfinished changes of conditional statements and counters on this node
    Paxosstats,
    /// Show the size and build progress of each secondary index on every node
    Indexes {
        /// Wait until all indexes are built
        #[arg(long)]
        wait: bool,
    },
    /// Show a table's read and write latencies on this node over the last minute or two, its row sizes, and
    /// the number of SSTables searched per row
    #[command(alias = "cfhistograms")]
    Tablehistograms {
        /// Keyspace name, or KEYSPACE.TABLE
        keyspace: String,
        /// Table name
        table: Option<String>,
    },
    /// Write memtables to SSTables
    Flush(ScopeArgs),
    /// Merge SSTables into as few as possible, without the deleted data that may be purged
    #[command(visible_alias = "garbagecollect")]
    Compact {
        #[command(flatten)]
        task: SstableTaskArgs,
        /// Deleted rows and cells are both removed
        #[arg(short = 'g', long = "granularity", value_parser = ["ROW", "CELL"], hide = true)]
        _granularity: Option<String>,
    },
    /// Read and verify every SSTable; exit status 1 if any is corrupt
    Verify {
        #[command(flatten)]
        scope: ScopeArgs,
        /// Every entry is read in any case
        #[arg(short = 'e', long = "extended-verify", short_alias = 'f', alias = "force")]
        #[arg(action = ArgAction::Count, hide = true)]
        _extended: u8,
    },
    /// Rewrite corrupt SSTables without their unreadable parts, and fetch the lost data from the other
    /// replicas. With --data-dir, recover a stopped node whose SSTables, manifests, catalog or commit log are
    /// missing or corrupt
    Scrub {
        #[command(flatten)]
        task: SstableTaskArgs,
        /// Corrupt parts are always skipped, and no snapshot is taken
        #[arg(short = 's', long = "skip-corrupted", aliases = ["ns", "no-snapshot"])]
        #[arg(action = ArgAction::Count, hide = true)]
        _skip: u8,
        /// The data directory of a stopped node (node.data_dir)
        #[arg(long, conflicts_with = "keyspace")]
        data_dir: Option<PathBuf>,
    },
    /// Remove data that this node no longer owns after other nodes have joined
    Cleanup(SstableTaskArgs),
    /// Accept writes again after the clocks were set back, by lowering the purge horizons of all nodes
    ///
    /// Run it once, on any node, when all clocks are right and all nodes are up. It waits for hints and repairs the
    /// cluster. It deletes no data, but snapshots and disk copies from before it can no longer roll a node back.
    Resethorizons,
    /// Take a named snapshot of this node's tables
    Snapshot(SnapshotArgs),
    /// List this node's snapshots with their age, size and tables
    Listsnapshots,
    /// Remove a snapshot
    Clearsnapshot {
        /// Name of the snapshot to remove
        #[arg(short = 't', long, value_name = "NAME", conflicts_with = "all")]
        tag: Option<String>,
        /// With -t, the only keyspaces that the snapshot may contain; otherwise its name
        #[arg(required_unless_present_any = ["all", "tag"], conflicts_with = "all")]
        names: Vec<String>,
        /// Remove all snapshots of this node
        #[arg(long)]
        all: bool,
    },
    /// Restore a table's rows (--table), or all data of a stopped node (--data-dir), from a snapshot
    Restore {
        /// Name of the snapshot to restore from
        name: String,
        /// Table (KEYSPACE.TABLE) that was dropped or truncated, or has lost rows. Run this once, on any
        /// running node; later writes are kept
        #[arg(long, required_unless_present = "data_dir", conflicts_with = "data_dir")]
        table: Option<String>,
        /// Data directory of the stopped node (node.data_dir); writes made after the snapshot are fetched
        /// from the other replicas
        #[arg(long)]
        data_dir: Option<PathBuf>,
        /// Restore even if some rows lack the snapshots of a majority of their replicas
        #[arg(long, conflicts_with = "data_dir")]
        allow_missing_nodes: bool,
        /// Use stale snapshots where there is no other; rows that were deleted long ago may come back
        #[arg(long, requires = "allow_missing_nodes")]
        include_stale: bool,
        /// Restore even if rows that were deleted after the snapshot may come back
        #[arg(long, conflicts_with = "data_dir")]
        merge: bool,
    },
    /// Compare this node's vnodes with every other replica now, and repair the differences
    Repair(RepairArgs),
    /// Show tombstones that have not been purged yet, and what prevents the purge
    Tombstones(ScopeArgs),
    /// Manage hints stored for nodes that were down; defaults to `hints list`
    Hints {
        #[command(subcommand)]
        subcommand: Option<HintsCommand>,
    },
    /// Alias of `hints list`
    Listpendinghints,
    /// Stop accepting client requests and write all data to disk
    Drain,
    /// Drain this node and stop its process; returns once it has stopped
    Stopdaemon,
    /// Change the log level until SIGHUP or a restart restores the configured log.level; prints the previous
    /// level
    Setlogginglevel {
        /// A level (off, error, warn, info, debug or trace), optionally with levels of modules, as in
        /// info,dunlin_gossip=debug; or a module, or a component or package of Cassandra, followed by its level
        /// [default: the level that the node started with]
        #[arg(num_args = 1..=2, value_name = "[LOGGER] LEVEL")]
        words: Vec<String>,
    },
    /// Reload this node's certificates without a restart; new connections use them
    #[command(alias = "reloadcerts")]
    Reloadssl,
    #[command(flatten)]
    Control(ControlCommand),
    /// Let clients use the whole cluster without a login. First remove client.superuser_file from every node
    Disablelogins,
    /// Preview a topology change without applying it: which data moves to which node, and the resulting
    /// replica placement. Without a subcommand, show the changes that are staged or in progress
    Plan {
        #[command(subcommand)]
        subcommand: Option<PlanCommand>,
    },
    /// Follow this new node's join until it is a member. A node requests to join at startup; this repeats the
    /// request after `abort`
    Join(ChangeArgs),
    /// Make this new node replace the dead member of the same name, as `dunlin server --replace` does
    Replace {
        /// Name of the dead member, which must also be this node's name
        node: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Remove this node from the cluster after streaming its data to the other nodes
    Decommission {
        /// Proceed even if fewer nodes remain than a keyspace's replication factor
        #[arg(short = 'f', long)]
        force: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Remove a permanently dead node from the cluster
    Removenode {
        /// Host id or name of the node to remove, or `status` to show the changes in progress
        host_id: String,
        /// Proceed even if fewer nodes remain than a keyspace's replication factor, or no majority of the
        /// members remains. You must ensure that the removed nodes never return
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Cancel a topology change at any time before it completes
    Abort {
        /// Host id or name of the node that is joining, leaving or changing, or the keyspace whose
        /// replication is changing
        #[arg(value_name = "NODE|KEYSPACE")]
        host_id: String,
    },
    /// Change the number of vnodes in the ring
    Vnodes {
        /// The change to make
        action: VnodesAction,
    },
    /// Wait until no topology change is staged or in progress, or until this node reaches the given state;
    /// exit status 1 if --timeout expires
    Wait {
        /// State to wait for; the node does not need to be running yet
        goal: Option<WaitGoal>,
    },
    /// Write, delete and read through every node in a dedicated keyspace, and check that the responses meet
    /// the guarantees of their consistency levels; exit status 1 if not
    Selftest(SelftestArgs),
    /// Show the node's software version
    Version {
        /// Show the last announced version and internode protocol revision of every node
        #[arg(long)]
        all: bool,
    },
    #[command(flatten)]
    Documentation(DocumentationCommand),
}

#[derive(Subcommand, Debug)]
pub enum ConfigCommand {
    /// Show the effective value of one key, and whether changing it requires a restart
    Get(SettingKey),
    /// Change a key immediately, until SIGHUP or a restart; the file is not modified. Keys that require a
    /// restart are rejected
    Set(SettingChange),
}

/// Node state that `nodetool wait` waits for.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitGoal {
    /// The node serves clients and accepts writes
    Ready,
    /// The node is a member and has its share of the data
    Joined,
    /// No topology change is in progress, and the node has resynchronised all data it lost
    Synced,
}

/// Arguments of `nodetool selftest`: duration and client connection settings.
#[derive(clap::Args, Debug)]
pub struct SelftestArgs {
    /// Duration of the workload in seconds; five idle seconds follow
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub seconds: u64,
    /// Connect to the client ports with TLS, trusting this CA certificate (PEM)
    #[arg(long, value_name = "FILE")]
    pub client_tls_ca: Option<PathBuf>,
    /// Log in as this user, who must be allowed to create keyspaces, with the password in DUNLIN_PASSWORD
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
}

/// Change to the number of vnodes.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum VnodesAction {
    /// Split every vnode in two, without moving data; cannot be undone
    Double,
}

/// Arguments of every topology change.
#[derive(clap::Args, Debug, Default)]
pub struct ChangeArgs {
    /// Proceed even though the last replica of some ranges of these keyspaces is dropped; --force does not
    /// allow this
    #[arg(long = "accept-data-loss", value_name = "KEYSPACE,...", value_delimiter = ',')]
    pub keyspaces: Vec<String>,
    /// Return once the change has completed; the default for decommission and removenode, and for other changes
    /// if standard output is a terminal
    #[arg(long, conflicts_with = "no_wait")]
    pub wait: bool,
    /// Return as soon as the change has started
    #[arg(long)]
    pub no_wait: bool,
}

#[derive(Subcommand, Debug)]
pub enum PlanCommand {
    /// Preview adding new nodes; unspecified settings default to those of the queried node
    Join {
        /// Number of new nodes
        #[arg(default_value_t = 1)]
        nodes: u8,
        /// node.data_center of the new nodes
        #[arg(long)]
        data_center: Option<String>,
        /// node.rack of the new nodes
        #[arg(long)]
        rack: Option<String>,
        /// node.weight of the new nodes
        #[arg(long)]
        weight: Option<u32>,
    },
    /// Preview decommissioning a node
    Decommission {
        /// Host id or name of the node [default: the queried node]
        node: Option<String>,
    },
    /// Preview removing a dead node
    Removenode {
        /// Host id or name of the dead node
        node: String,
    },
    /// Preview replacing a dead node with a new one (dunlin server --replace NODE)
    Replace {
        /// Host id or name of the dead node
        node: String,
    },
    /// Preview changing a node's share of the ring (node.weight in its configuration)
    Weight {
        /// Host id or name of the node
        node: String,
        /// New weight, relative to the weights of the other nodes
        weight: u32,
    },
    /// Preview ALTER KEYSPACE ... WITH replication
    Replication {
        /// Keyspace name
        keyspace: String,
        /// Replication factor, or DATA_CENTER=NUMBER for each data center
        #[arg(required = true)]
        replicas: Vec<String>,
    },
}

#[derive(Subcommand, Debug)]
pub enum HintsCommand {
    /// List hints per target node: count, bytes, oldest age, delivery rate, time left, and drops by rule
    List,
    /// Wait until all currently stored hints are delivered or dropped by a rule; exit status 1 if --timeout
    /// expires
    Wait(HintTargetArgs),
    /// Pause hint delivery until `resume` or a restart of this node; hints are still stored
    Pause(HintTargetArgs),
    /// Resume hint delivery
    Resume(HintTargetArgs),
    /// Delete stored hints; repair must then deliver the missed writes
    ///
    /// An acknowledged write that exists only as hints (sloppy quorum, ANY) is lost with the last of them.
    Truncate(HintTargetArgs),
}

/// Arguments that select hints.
#[derive(clap::Args, Debug)]
pub struct HintTargetArgs {
    /// Limit to hints for this target node (name or host id)
    #[arg(long)]
    pub target: Option<String>,
}

impl NodetoolCli {
    /// Returns the address of the node to ask, from the options or the environment.
    ///
    /// # Errors
    ///
    /// Fails if the host or port is malformed.
    pub fn address(&self) -> anyhow::Result<NodeAddress> {
        admin_address(self.host.as_deref(), self.port)
    }
}

impl NodetoolCommand {
    /// Returns the subcommand's name for messages. Like clap, it takes that of the variant.
    pub fn name(&self) -> String {
        let variant = match self {
            NodetoolCommand::Listpendinghints => "hints".to_owned(),
            NodetoolCommand::Control(command) => format!("{command:?}"),
            NodetoolCommand::Documentation(command) => format!("{command:?}"),
            _ => format!("{self:?}"),
        };
        variant.chars().take_while(char::is_ascii_alphabetic).collect::<String>().to_lowercase()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        NodetoolCli::command().debug_assert();
        let cli = NodetoolCli::parse_from(["nodetool", "status", "--format", "json", "--port", "1"]);
        assert_eq!((cli.format, cli.port, &*cli.subcommand.name()), (Format::Json, Some(1), "status"));
        let cli = NodetoolCli::parse_from(["nodetool", "removenode", "h", "--force"]);
        assert!(matches!(cli.subcommand, NodetoolCommand::Removenode { force: true, .. }));
        let cli = NodetoolCli::parse_from(["nodetool", "hints", "wait", "--target", "n2", "--timeout", "5"]);
        assert!(matches!(cli.subcommand, NodetoolCommand::Hints { subcommand: Some(HintsCommand::Wait(_)) }));
        assert_eq!(cli.timeout, Some(Duration::from_secs(5)));
        assert!(matches!(
            NodetoolCli::parse_from(["nodetool", "hints"]).subcommand,
            NodetoolCommand::Hints { subcommand: None }
        ));
        let wrong = |args: &[&str]| NodetoolCli::try_parse_from([&["nodetool"], args].concat()).is_err();
        assert!(
            wrong(&["--timeout", "0", "status"])
                && wrong(&["--timeout", "-1", "status"])
                && wrong(&["clearsnapshot"])
                && wrong(&["clearsnapshot", "a", "--all"])
                && wrong(&["restore", "a"])
        );
        assert!(wrong(&["restore", "a", "--data-dir", "d", "--table", "ks.t"]));
        let cli = NodetoolCli::parse_from(["nodetool", "restore", "a", "--data-dir", "d"]);
        assert_eq!(cli.subcommand.name(), "restore");
    }
}
