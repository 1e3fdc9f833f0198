//! The `dunlin` command: server, local cluster, shell and other client tools.
//!
//! Each subcommand has its own module, with its arguments. Exit status: 0 on success, 1 if the operation failed, 2 on a usage
//! error.

// A closed pipe or a full disk must not cause a panic: print with `dunlin_terminal::outln!` instead.
#![deny(clippy::print_stdout, clippy::print_stderr)]
#![allow(clippy::disallowed_methods, reason = "outside the deterministic core: it uses real time and files")]

mod backup;
mod bench;
mod certs;
mod copy;
mod load;
mod local;
mod oneshot;
mod output;
mod progress;
mod server;
mod settings;
mod shell;
mod signals;
mod sort_directory;
mod table_client;
mod verify;
mod watch;

use clap::{CommandFactory, Parser, Subcommand};
use dunlin_terminal::{DocumentationCommand, Format};
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    // The container image has one executable and a `nodetool` link to it, since the two commands share most
    // of their libraries.
    if arguments.first().is_some_and(|name| Path::new(name).ends_with("nodetool")) {
        return dunlin_nodetool::main(arguments);
    }
    let cli: DunlinCli = match dunlin_terminal::parse(&arguments, |_| None) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    let format = cli.command.format();
    let done = match cli.command {
        DunlinCommand::Server(args) => Ok(server::run(&args)),
        DunlinCommand::CheckConfig(args) => server::check(&args),
        DunlinCommand::Local(args) => block_on(local::run(args)),
        DunlinCommand::Shell(args) => block_on(shell::run(args)),
        DunlinCommand::Nodetool { arguments } => {
            return dunlin_nodetool::main(std::iter::once("nodetool".into()).chain(arguments).collect());
        }
        DunlinCommand::Get(args) => block_on(oneshot::get(args)),
        DunlinCommand::Put(args) => block_on(oneshot::put(args)),
        DunlinCommand::Delete(args) => block_on(oneshot::delete(args)),
        DunlinCommand::Scan(args) => block_on(oneshot::scan(args)),
        DunlinCommand::Watch(args) => block_on(watch::run(args)),
        DunlinCommand::Load(args) => block_on(load::run(args)),
        DunlinCommand::Verify(args) => block_on(verify::run(args)),
        DunlinCommand::Backup(args) => block_on(backup::run(args)),
        #[cfg(feature = "migrate")]
        DunlinCommand::Migrate(args) => block_on(dunlin_migrate::run(args)),
        #[cfg(not(feature = "migrate"))]
        DunlinCommand::Migrate { .. } => Err(anyhow::anyhow!(
            "this binary was built without the migrate subcommand: build it with `--features migrate`"
        )),
        DunlinCommand::Bench(args) => block_on(bench::run(args)),
        DunlinCommand::Certs(args) => certs::run(args),
        DunlinCommand::Documentation(command) => {
            command.run(DunlinCli::command()).map(|()| ExitCode::SUCCESS)
        }
    };
    dunlin_terminal::finish_as("dunlin", format, done)
}

fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(future);
    // Do not wait for background tasks: the terminal's line reader may still be blocked in a read.
    runtime.shutdown_background();
    done
}

#[derive(Parser, Debug)]
#[command(
    name = "dunlin",
    version,
    about = "A leaderless key-value store: server, local cluster, CQL shell and load generator"
)]
#[command(
    after_help = "Start a cluster on this machine:  dunlin local\nThen, in another terminal:        dunlin shell"
)]
struct DunlinCli {
    #[command(subcommand)]
    command: DunlinCommand,
}

#[derive(Subcommand, Debug)]
enum DunlinCommand {
    /// Run one node in the foreground; logs to stderr; SIGTERM drains and exits
    Server(server::ConfigArgs),
    /// Run a cluster of node processes on this machine
    Local(local::LocalArgs),
    /// Interactive CQL shell with history, multi-line input, completion, and COPY from and to CSV
    Shell(shell::ShellArgs),
    /// Run nodetool, which inspects and operates a cluster
    #[command(disable_help_flag = true)]
    Nodetool {
        /// The arguments of nodetool; `dunlin nodetool --help` lists them
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Read one key
    Get(oneshot::GetArgs),
    /// Write one key
    Put(oneshot::PutArgs),
    /// Delete one key
    Delete(oneshot::DeleteArgs),
    /// Print every key and value, tab-separated
    Scan(oneshot::ScanArgs),
    /// Print a table's rows, and then its changes as they happen, as JSON lines
    Watch(watch::WatchArgs),
    /// Load a large CSV or JSON lines file into a table, as SSTables; faster than COPY
    Load(load::LoadArgs),
    /// Check that the cluster holds every key and value of a CSV or JSON lines file
    Verify(verify::VerifyArgs),
    /// Create the cluster's certificate authority (CA) and node certificates
    Certs(certs::CertsArgs),
    /// Back up nodes to a directory or S3, and restore backups into a running cluster
    Backup(backup::BackupArgs),
    /// Move from Apache Cassandra: check a schema, copy the data, and verify it
    #[cfg(feature = "migrate")]
    Migrate(dunlin_migrate::MigrateArgs),
    /// Move from Apache Cassandra (not in this build)
    #[cfg(not(feature = "migrate"))]
    Migrate {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
        _arguments: Vec<OsString>,
    },
    /// Generate load on a cluster and measure throughput and latency
    Bench(bench::BenchArgs),
    /// Validate a configuration file, including the files, host names and ports it refers to
    CheckConfig(server::CheckConfigArgs),
    #[command(flatten)]
    Documentation(DocumentationCommand),
}

impl DunlinCommand {
    /// Returns the format (text or JSON) in which this subcommand reports errors.
    fn format(&self) -> Format {
        match self {
            DunlinCommand::Get(args) => args.format,
            DunlinCommand::Put(args) => args.format,
            DunlinCommand::Delete(args) => args.format,
            DunlinCommand::Scan(args) => args.format,
            DunlinCommand::Bench(args) => args.format,
            _ => Format::Text,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn clap_definition_is_valid() {
        DunlinCli::command().debug_assert();
    }
}
