//! `dunlin lock`: runs a command while it holds a lease.

pub mod launcher;
mod status;
mod supervisor;

pub use status::FAILED;

use crate::settings::{ConnectArgs, Settings};
use crate::table_client::TIMEOUT;
use anyhow::Context as _;
use clap::Args;
use dunlin_client::{Client, ClientError, Lease, LeaseError, TableName};
use dunlin_terminal::{errln, parse_seconds};
use status::STILL_HELD;
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;
use supervisor::CommandSupervisor;

/// The default table of locks.
const LOCKS_TABLE: &str = "dunlin.locks";
/// The columns that a table of locks needs.
const LOCK_COLUMNS: &str = "(name text PRIMARY KEY, holder text, id uuid)";

/// Acquires the lock, runs the command, and releases the lock. Returns the command's exit status.
///
/// # Errors
///
/// Fails if the settings or the table are invalid, the cluster is unavailable, or the lock is lost.
pub async fn run(args: LockArgs) -> anyhow::Result<ExitCode> {
    let client = Settings::resolve(&args.connect, None, TIMEOUT)?.client(true)?;
    ensure_table(&client, &args.table).await?;

    let lease = match acquire(&client, &args).await {
        Err(LeaseError::Held { holder }) => {
            errln!("dunlin: lock {} is held by {holder}", args.name);
            return Ok(ExitCode::from(STILL_HELD));
        }
        outcome => outcome.with_context(|| format!("cannot acquire lock {}", args.name))?,
    };

    let status = run_command(&lease, &args).await;
    let released = lease.release().await;
    let status = status?;
    match released {
        Err(LeaseError::Client(error)) => errln!("dunlin: lock {} is left to expire: {error}", args.name),
        outcome => outcome.context("the command may have ended without the lock")?,
    }
    Ok(ExitCode::from(status))
}

/// Creates the default table at its first use. Any other must exist, because a mistyped name would exclude nobody.
async fn ensure_table(client: &Client, table: &TableName) -> anyhow::Result<()> {
    match client.schema(table).await {
        Err(ClientError::NoTable { .. }) => {}
        found => return Ok(found.map(drop)?),
    }

    let create = format!("CREATE TABLE IF NOT EXISTS {table} {LOCK_COLUMNS}");
    anyhow::ensure!(table.to_string() == LOCKS_TABLE, "table {table} does not exist: run `{create}`");
    client.execute(&create).await.with_context(|| format!("cannot run `{create}`"))?;
    Ok(())
}

/// Acquires the lease, and says why if it has to wait.
async fn acquire(client: &Client, args: &LockArgs) -> Result<Lease, LeaseError> {
    let system = rustix::system::uname();
    let holder = format!("process {} on {}", std::process::id(), system.nodename().to_string_lossy());
    let lease = client.lease(&args.table, args.name.as_str(), Duration::from_secs(args.ttl)).holder(holder);

    let wait = args.wait.unwrap_or(Duration::MAX);
    match lease.try_acquire().await {
        Err(error) if error.is_temporary() && !wait.is_zero() => {
            errln!("waiting for lock {}: {error}", args.name);
            lease.acquire_within(wait).await
        }
        outcome => outcome,
    }
}

/// Runs the command until it exits or the lease is lost, and returns its exit status.
async fn run_command(lease: &Lease, args: &LockArgs) -> anyhow::Result<u8> {
    let supervisor = CommandSupervisor::new(args.foreground).await.context("cannot start /bin/sh")?;
    let token = ("DUNLIN_FENCING_TOKEN", lease.fencing_token().to_string());
    let mut running =
        supervisor.spawn(&args.command, token).await.context("cannot start the command's launcher")?;

    let outcome = lease.hold(running.wait()).await;
    running.stop().await;
    Ok(shell_status(outcome.context("the command was stopped")??))
}

/// Returns a status as a shell reports it: 128 plus the number of the signal, if one ended the process.
fn shell_status(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(FAILED)
}

fn parse_wait(text: &str) -> Result<Duration, String> {
    if text == "0" { Ok(Duration::ZERO) } else { parse_seconds(text) }
}

#[derive(Args, Debug)]
#[command(after_help = "Example: dunlin lock backup --wait 60 -- ./backup.sh\n\
    The command gets DUNLIN_FENCING_TOKEN, a number that is higher for each holder. It is stopped if the lock is lost.\n\
    Exit status: that of the command; 124 if the lock stayed held; 125 if it was lost, or on any other failure; \
    126 or 127 if the command cannot be run or found.")]
pub struct LockArgs {
    /// Name of the lock
    name: String,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Give up after waiting this long for the lock; 0 tries once [default: no limit]
    #[arg(long, value_name = "SECONDS", value_parser = parse_wait)]
    wait: Option<Duration>,
    /// Time after which the lock of a crashed holder expires; it is renewed while the command runs
    #[arg(long, value_name = "SECONDS", default_value_t = 15, value_parser = clap::value_parser!(u64).range(4..=86_400))]
    ttl: u64,
    /// Let the command read from the terminal; processes that it starts are then not stopped with it
    #[arg(long)]
    foreground: bool,
    /// Table of the locks; the default one is created at its first use
    #[arg(long, default_value = LOCKS_TABLE)]
    table: TableName,
    #[command(flatten)]
    connect: ConnectArgs,
}
