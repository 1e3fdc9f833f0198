//! Cassandra's subcommands that show or change how a node runs until its next restart.

use super::data::ScopeArgs;

#[derive(clap::Subcommand, Debug)]
pub enum ControlCommand {
    /// Close the port of the native protocol and its connections; the node remains a replica
    Disablebinary {
        /// The port is closed in any case
        #[arg(short = 'f', long = "force", hide = true)]
        _force: bool,
    },
    /// Reopen the port of the native protocol
    Enablebinary,
    /// Print `running` if this node serves the native protocol, and otherwise `not running`
    Statusbinary,
    /// Start no more automatic compactions, except to build an index or to prevent a write stall
    Disableautocompaction(ScopeArgs),
    /// Resume automatic compaction
    Enableautocompaction(ScopeArgs),
    /// Print whether automatic compaction is `running`, `partially running` or `not running`
    Statusautocompaction(ScopeArgs),
    /// Set storage.compaction_bytes_per_second
    Setcompactionthroughput {
        /// MiB per second; 0 for no limit
        rate: u32,
    },
    /// Show storage.compaction_bytes_per_second in MiB per second
    Getcompactionthroughput(PrecisionArgs),
    /// Set repair.stream_rate, which limits the streaming of topology changes
    Setstreamthroughput {
        /// Megabits per second; 0 for no limit
        rate: u32,
        #[command(flatten)]
        unit: StreamUnitArgs,
    },
    /// Show repair.stream_rate in megabits per second
    Getstreamthroughput {
        #[command(flatten)]
        unit: StreamUnitArgs,
        #[command(flatten)]
        _precision: PrecisionArgs,
    },
    /// Show the log levels in effect
    Getlogginglevels,
    /// Pause hint delivery until `resumehandoff` or a restart of this node; hints are still stored
    Pausehandoff,
    /// Resume hint delivery
    Resumehandoff,
    /// Delete stored hints; repair must then deliver the missed writes
    ///
    /// An acknowledged write that exists only as hints (sloppy quorum, ANY) is lost with the last of them.
    Truncatehints {
        /// Limit to hints for these nodes (names, addresses or host ids)
        nodes: Vec<String>,
    },
}

/// The unit of the streaming rate.
#[derive(clap::Args, Debug)]
pub struct StreamUnitArgs {
    /// Use MiB per second
    #[arg(short = 'm', long, short_alias = 'e', alias = "entire-sstable-throughput")]
    pub mib: bool,
}

/// Cassandra's flag for decimals, which are always shown.
#[derive(clap::Args, Debug)]
pub struct PrecisionArgs {
    #[arg(short = 'd', long = "precise-mib", alias = "precise-mbit", hide = true)]
    _precise: bool,
}
