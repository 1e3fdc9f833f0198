//! Arguments of `dunlin bench`.

use crate::settings::{ConnectArgs, Settings};
use clap::{Args, ValueEnum};
use dunlin_check::oracle::TableMode;
use dunlin_client::NodeAddress;
use dunlin_cql::syntax::name::TableName;
use dunlin_terminal::{Format, ProgressReporter, parse_seconds};
use dunlin_types::Consistency;
use std::path::PathBuf;
use std::time::Duration;

/// Default request timeout of `dunlin bench`.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Number of writes after each read of [`Mix::Context`]. A read merges the siblings that other clients add.
pub const WRITES_PER_READ: u8 = 4;

#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dunlin bench\n  dunlin bench --clients 64 --seconds 10 --mix a,b 10.0.0.1 10.0.0.2 \
         10.0.0.3\n  dunlin bench --rate 5000 --pipeline 8 --format json\nCreates its own keyspace and table \
         and drops them on exit, including on Ctrl-C. With --table it uses your table, with keys \
         prefixed\ndunlin_bench_, and deletes the keys it wrote. Keys are written once before reads are \
         measured.\nClosed loop: each client sends its next request after the previous response arrives. \
         Exit status is 1 if any request failed; with --rate,\nOVERLOADED rejections do not count as \
         failures."
)]
pub struct BenchArgs {
    /// Nodes to connect to; same as --host
    #[arg(value_name = "HOST[:PORT]", conflicts_with = "host")]
    pub nodes: Vec<NodeAddress>,
    /// Number of concurrent clients, each with its own connection, distributed over the hosts
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// How long to measure each mix
    #[arg(long, default_value = "10", value_parser = parse_seconds)]
    pub seconds: Duration,
    /// Value size in bytes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_048_576))]
    pub value_size: u32,
    /// Number of distinct keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub keys: u64,
    /// Workload mixes to measure
    #[arg(long, value_enum, default_values_t = [Mix::Put, Mix::Get], value_delimiter = ',')]
    pub mix: Vec<Mix>,
    /// Total statements per second across all clients, regardless of response times (open loop); latency is
    /// measured from each statement's scheduled time. Without --rate each client waits for its responses
    /// (closed loop)
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: Option<u32>,
    /// Statements in flight per connection; with --rate, the maximum
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub pipeline: u32,
    /// Acknowledge writes after fsync (`synced`) or before it (`buffered`)
    #[arg(long, default_value = "synced", value_parser = ["synced", "buffered"])]
    pub durability: String,
    /// Random seed for keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Use this existing table (table or keyspace.table, with two text columns) instead of creating one
    #[arg(long)]
    pub table: Option<TableName>,
    /// Conflict resolution mode of the table that the benchmark creates
    #[arg(long, value_enum, default_value_t = TableMode::Siblings, conflicts_with = "table")]
    pub conflicts: TableMode,
    /// Do not drop the benchmark table (or, with --table, delete the written keys) on exit
    #[arg(long)]
    pub keep: bool,
    /// Check correctness instead of measuring: clients write, delete and read a few keys at ONE, QUORUM and
    /// ALL, and the simulator's checker validates the history. Faults may be injected into nodes meanwhile.
    /// Exit status 1 if a guarantee was violated
    #[arg(long, conflicts_with_all = ["table", "keep", "mix", "rate", "pipeline", "keys", "value_size", "durability", "consistency", "timeline"])]
    pub check: bool,
    /// With --check: write the history to this file as JSON lines
    #[arg(long, value_name = "FILE", requires = "check")]
    pub history: Option<PathBuf>,
    /// Append one line per second to this file: time, completed and failed statements, and p50, p99 and
    /// maximum latency; errors are written as comments
    #[arg(long, value_name = "FILE")]
    pub timeline: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub format: Format,
    /// Consistency level: ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE, LOCAL_QUORUM, EACH_QUORUM, ANY [env: DUNLIN_CONSISTENCY] [default: QUORUM]
    #[arg(long, value_name = "LEVEL")]
    pub consistency: Option<Consistency>,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

impl BenchArgs {
    /// Resolves the client settings from the flags, the environment and the client configuration file.
    ///
    /// # Errors
    ///
    /// Fails if a setting is invalid or a file it refers to cannot be read.
    pub fn settings(&self) -> anyhow::Result<Settings> {
        let mut connect = self.connect.clone();
        connect.host.extend(self.nodes.iter().cloned());
        Settings::resolve(&connect, self.consistency, TIMEOUT)
    }

    /// Starts a display of progress, which shows nothing with JSON output.
    pub fn progress(&self) -> ProgressReporter {
        ProgressReporter::for_format(self.format)
    }
}

#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mix {
    /// Writes only
    Put,
    /// Reads only
    Get,
    /// Half reads, half writes (YCSB A)
    A,
    /// 95 % reads (YCSB B)
    B,
    /// 95 % scans of 50 keys from a random start key (YCSB E)
    E,
    /// A read of a key, then four writes, each with the context of the previous response
    Context,
}

impl Mix {
    /// Returns the name of the mix as used on the command line and in reports.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the fraction of operations that are reads, from 0 to 1.
    pub fn read_fraction(self) -> f64 {
        match self {
            Mix::Put => 0.0,
            Mix::Get => 1.0,
            Mix::A => 0.5,
            Mix::B | Mix::E => 0.95,
            Mix::Context => 1.0 / f64::from(WRITES_PER_READ + 1),
        }
    }
}
