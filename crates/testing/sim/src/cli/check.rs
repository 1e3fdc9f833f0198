//! The `check` and `export` subcommands: verify a real cluster, or a history saved from one.

#![allow(clippy::disallowed_methods, reason = "reads and writes history files")]

use crate::real::{JepsenFormat, SavedRun, create_serial_tables, run_and_check};
use anyhow::Context;
use clap::Args;
use dunlin_check::oracle::TableMode;
use dunlin_check::real::{CheckOptions, CheckReport, CheckRun, ClusterUnderTest, Note, connector};
use dunlin_client::NodeAddress;
use dunlin_types::time::{Nanos, SECOND};
use parking_lot::Mutex;
use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

/// Target cluster and workload settings of the `check` subcommand.
#[derive(Args, Debug)]
pub struct SimCheckArgs {
    /// Nodes to contact first; the rest of the cluster is discovered from them.
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', required_unless_present = "from")]
    host: Vec<NodeAddress>,
    /// Duration of the read and write workload, in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Number of concurrent clients. Each waits for its response, so with few clients one slow node can block
    /// them all.
    #[arg(long, default_value_t = 48)]
    clients: u32,
    /// Number of further clients that use registers, locks and counters. Their history is checked for
    /// linearizability.
    #[arg(long, default_value_t = 0)]
    serial_clients: u32,
    /// Random seed. It determines the requests that clients send, but not their outcomes.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Replication factor of the test keyspace.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Conflict resolution mode of the test table.
    #[arg(long, value_enum, default_value = "siblings")]
    conflicts: TableMode,
    /// Number of nodes whose disks will be lost or rolled back during the check; data stored only on them may
    /// be lost.
    #[arg(long, default_value_t = 0)]
    disks_lost: usize,
    /// Time limit, in seconds, for every key to become readable at ALL after the workload ends.
    #[arg(long, default_value_t = 120)]
    recovery_timeout: u64,
    /// Record each line of standard input in the history with its time, to annotate the faults being
    /// injected.
    #[arg(long)]
    notes: bool,
    /// Connect with TLS and trust node certificates issued by this CA (PEM file).
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Log in as this user, with the password in DUNLIN_PASSWORD.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Save the history to this file as JSON lines.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Verify this saved history instead of a running cluster.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["host", "history"])]
    from: Option<PathBuf>,
}

/// Verifies a running cluster or a saved history, and prints the report.
///
/// # Errors
///
/// Fails if the history file cannot be read or written, or if the run against the cluster cannot be set up or
/// completed.
pub fn check(args: &SimCheckArgs) -> anyhow::Result<ExitCode> {
    let Some(file) = &args.from else {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        return runtime.block_on(check_nodes(args));
    };
    let run = load(file)?;
    if run.record.end.is_none() {
        println!("the history has no final state: only its reads are verified");
    }
    Ok(print_report(&run.report()))
}

/// Writes a saved history to standard output in Jepsen's format.
///
/// # Errors
///
/// Fails if the history cannot be loaded or exported.
pub fn export(file: &Path, dialect: JepsenFormat) -> anyhow::Result<ExitCode> {
    load(file)?.export(dialect, &mut BufWriter::new(std::io::stdout().lock()))?;
    Ok(ExitCode::SUCCESS)
}

fn load(file: &Path) -> anyhow::Result<SavedRun> {
    let opened = File::open(file).with_context(|| format!("cannot open {}", file.display()))?;
    SavedRun::load(BufReader::new(opened)).with_context(|| file.display().to_string())
}

async fn check_nodes(args: &SimCheckArgs) -> anyhow::Result<ExitCode> {
    let hosts: Vec<String> = args.host.iter().map(ToString::to_string).collect();
    let nodes = ClusterUnderTest::new(&hosts, connector(args.tls_ca.as_deref(), args.user.as_deref())?)?;
    let notes = if args.notes { note_input(nodes.started)? } else { Arc::default() };
    let trial = CheckRun::create(nodes, options(args)).await?;
    if args.serial_clients > 0 {
        create_serial_tables(&trial).await?;
    }
    println!("running {} read/write clients on table {} for {} s", args.clients, trial.table, args.seconds);
    Ok(print_report(&run_and_check(&trial, args.serial_clients, &notes, args.history.as_deref()).await?))
}

/// Starts a thread that records each line of standard input as a note, with its time since `started`, for the
/// lifetime of the process.
fn note_input(started: Instant) -> std::io::Result<Arc<Mutex<Vec<Note>>>> {
    let notes = Arc::new(Mutex::new(Vec::new()));
    let noted = notes.clone();
    std::thread::Builder::new().name("notes".to_owned()).spawn(move || {
        for text in std::io::stdin().lines().map_while(Result::ok) {
            noted.lock().push(Note { at: started.elapsed().as_nanos() as Nanos, text });
        }
    })?;
    Ok(notes)
}

fn options(args: &SimCheckArgs) -> CheckOptions {
    CheckOptions {
        seed: args.seed,
        mode: args.conflicts,
        replicas: args.replicas,
        disks_lost: args.disks_lost,
        clients: args.clients,
        duration: args.seconds * SECOND,
        recovery_timeout: args.recovery_timeout * SECOND,
    }
}

fn print_report(report: &CheckReport) -> ExitCode {
    println!("{report}");
    if report.passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
