//! The `dunlin` command: server, local cluster, shell and other client tools.
//!
//! Each subcommand has its own module, with its arguments. Exit status: 0 on success, 1 if the operation failed, 2 on a usage
//! error, 3 if the condition of a write did not hold. [`DunlinCommand::failure_status`] has the exceptions.

// A closed pipe or a full disk must not cause a panic: print with `dunlin_terminal::outln!` instead.
#![deny(clippy::print_stdout, clippy::print_stderr)]
#![allow(clippy::disallowed_methods, reason = "outside the deterministic core: it uses real time and files")]

mod backup;
mod bench;
mod certs;
mod copy;
mod create_tables;
mod document;
mod get;
mod increment;
mod load;
mod local;
mod lock;
mod oneshot;
mod output;
mod progress;
mod scan;
mod server;
mod settings;
mod shell;
mod signals;
mod sort_directory;
mod table_client;
mod tour;
mod verify;
mod watch;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};
use dunlin_terminal::{DocumentationCommand, Format, explain};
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
    if arguments.first().is_some_and(|name| name == lock::launcher::NAME) {
        return lock::launcher::main(&arguments);
    }

    let cli: DunlinCli = match dunlin_terminal::parse(&arguments, |error| advice(error, &arguments)) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    let format = cli.command.format();
    let failure = cli.command.failure_status();
    if cli.command.stores_rows() {
        rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    }

    let done = match cli.command {
        DunlinCommand::Server(args) => Ok(server::run(&args)),
        DunlinCommand::CheckConfig(args) => server::check(&args),
        DunlinCommand::Local(args) => block_on(local::run(args)),
        DunlinCommand::Tour(args) => block_on(tour::run(args)),
        DunlinCommand::Shell(args) => run_client(shell::run(args)),
        DunlinCommand::Nodetool { arguments } => {
            return dunlin_nodetool::main(std::iter::once("nodetool".into()).chain(arguments).collect());
        }
        DunlinCommand::Get(args) => run_client(get::run(args)),
        DunlinCommand::Put(args) => run_client(oneshot::put(args)),
        DunlinCommand::Patch(args) => run_client(oneshot::patch(args)),
        DunlinCommand::Increment(args) => run_client(increment::run(args)),
        DunlinCommand::Delete(args) => run_client(oneshot::delete(args)),
        DunlinCommand::Renew(args) => run_client(oneshot::renew(args)),
        DunlinCommand::Scan(args) => run_client(scan::run(args)),
        DunlinCommand::Watch(args) => run_client(watch::run(args)),
        DunlinCommand::Lock(args) => run_client(lock::run(args)),
        DunlinCommand::CreateTables(args) => run_client(create_tables::run(args)),
        DunlinCommand::Load(args) => block_on(load::run(args)),
        DunlinCommand::Verify(args) => run_client(verify::run(args)),
        DunlinCommand::Backup(args) => block_on(backup::run(args)),
        #[cfg(feature = "migrate")]
        DunlinCommand::Migrate(args) => block_on(dunlin_migrate::run(args)),
        #[cfg(not(feature = "migrate"))]
        DunlinCommand::Migrate { .. } => Err(anyhow::anyhow!(
            "this binary was built without the migrate subcommand: build it with `--features migrate`"
        )),
        DunlinCommand::Bench(args) => run_client(bench::run(args)),
        DunlinCommand::Certs(args) => certs::run(args),
        DunlinCommand::Documentation(command) => {
            command.run(DunlinCli::command()).map(|()| ExitCode::SUCCESS)
        }
    };

    let is_error = done.is_err();
    let status = dunlin_terminal::finish_as("dunlin", format, done);
    if is_error && status == ExitCode::FAILURE { failure } else { status }
}

/// Returns the message for `--port`, for help in place of a value, and for an unknown subcommand that `nodetool` has, such as `status`.
fn advice(error: &clap::Error, arguments: &[OsString]) -> Option<String> {
    // A script whose value happens to be `--help` must not take it for stored.
    let write =
        arguments.get(1).filter(|name| ["put", "patch", "increment"].iter().any(|write| name == write));
    if let Some(name) = write.filter(|_| error.kind() == ErrorKind::DisplayHelp && arguments.len() > 3) {
        return Some(format!(
            "nothing was stored: put -- before a key or value that looks like an option, or run \
             `dunlin {} --help` without other arguments",
            name.display()
        ));
    }
    if error.kind() == ErrorKind::MissingRequiredArgument && arguments[1] == "server" {
        return Some(server::without_configuration());
    }
    // A key or value may start with a hyphen, so the error may be about that, or the argument after it.
    let mut options = arguments.iter().filter_map(|one| one.to_str()).take_while(|one| *one != "--");
    let has_port = options.any(|one| one == "--port" || one.starts_with("--port="));
    let program = DunlinCli::command();
    let command = arguments.iter().fold(&program, |outer, name| outer.find_subcommand(name).unwrap_or(outer));
    let has_host = command.get_arguments().any(|argument| argument.get_long() == Some("host"));
    if matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::ValueValidation) && has_port && has_host
    {
        return Some("there is no --port option: give the port as --host HOST:PORT".to_owned());
    }
    let name = arguments.get(1).filter(|_| error.kind() == ErrorKind::InvalidSubcommand)?;
    dunlin_nodetool::has_subcommand(name)
        .then(|| format!("{0} is a subcommand of nodetool: run `dunlin nodetool {0}`", name.display()))
}

/// Runs a subcommand that connects to a client port, and says what to do if nothing listens there.
fn run_client(future: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    block_on(future).map_err(|error| match explain(&error) {
        text if text.contains("Connection refused") => {
            anyhow::anyhow!("{text}; name a running node with --host, or start a cluster with `dunlin local`")
        }
        _ => error,
    })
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
    /// Run a cluster of node processes on this machine; stop, start, add or isolate its nodes
    Local(local::LocalArgs),
    /// See the ring, quorums, hints, vector clocks and repair at work, on a temporary cluster
    Tour(tour::TourArgs),
    /// Interactive CQL shell with history, multi-line input, completion, and COPY from and to CSV
    Shell(shell::ShellArgs),
    /// Run nodetool, which inspects and operates a cluster
    #[command(disable_help_flag = true)]
    Nodetool {
        /// The arguments of nodetool; `dunlin nodetool --help` lists them
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Read one or several keys
    Get(get::GetArgs),
    /// Write one key
    Put(oneshot::PutArgs),
    /// Add, change or remove members of a JSON document
    Patch(oneshot::PatchArgs),
    /// Add to a counter
    Increment(increment::IncrementArgs),
    /// Delete one key
    Delete(oneshot::DeleteArgs),
    /// Give one key a new time to live, without sending its value
    Renew(oneshot::RenewArgs),
    /// Print every key and value, tab-separated
    Scan(scan::ScanArgs),
    /// Print a table's rows, and then its changes as they happen, as JSON lines
    Watch(watch::WatchArgs),
    /// Run a command while holding a cluster-wide lock
    Lock(lock::LockArgs),
    /// Create the default tables that an upgraded cluster lacks: kv, blobs, docs and counts
    CreateTables(create_tables::CreateTablesArgs),
    /// Load a large CSV or JSON lines file into a table, as SSTables; faster than COPY
    Load(load::LoadArgs),
    /// Check that the cluster holds every key and value of a CSV or JSON lines file
    Verify(verify::VerifyArgs),
    /// Create the cluster's certificate authority (CA) and node certificates
    Certs(certs::CertsArgs),
    /// Back up nodes to a directory or S3, and restore backups into a running cluster
    Backup(backup::BackupArgs),
    /// Move from Cassandra or another Dunlin cluster: check a schema, copy the data, and verify it
    #[cfg(feature = "migrate")]
    Migrate(dunlin_migrate::MigrateArgs),
    /// Move from Cassandra or another Dunlin cluster (not in this build)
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
    /// Returns whether this subcommand creates data directories, logs or backups, which only their owner may read.
    fn stores_rows(&self) -> bool {
        use DunlinCommand::{Backup, Local, Server, Tour};
        matches!(self, Server(_) | Local(_) | Tour(_) | Backup(_))
    }

    /// Returns the exit status of a failure. It is 1, unless that has another meaning for this subcommand.
    fn failure_status(&self) -> ExitCode {
        match self {
            DunlinCommand::Get(_) => get::FAILED.into(),
            DunlinCommand::Lock(_) => lock::FAILED.into(),
            _ => ExitCode::FAILURE,
        }
    }

    /// Returns the format (text or JSON) in which this subcommand reports errors.
    fn format(&self) -> Format {
        match self {
            DunlinCommand::Local(args) => args.format,
            DunlinCommand::Get(args) => args.format,
            DunlinCommand::Put(args) => args.format,
            DunlinCommand::Patch(args) => args.format,
            DunlinCommand::Increment(args) => args.format,
            DunlinCommand::Delete(args) => args.format,
            DunlinCommand::Renew(args) => args.format,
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

    #[test]
    fn only_connection_options_are_listed_under_their_heading() {
        let connection = <settings::ConnectArgs as clap::Args>::augment_args(clap::Command::new("connect"));
        let heading = connection.get_arguments().next().and_then(clap::Arg::get_help_heading);
        assert!(heading.is_some());
        for subcommand in DunlinCli::command().get_subcommands() {
            for argument in subcommand.get_arguments().filter(|one| one.get_help_heading() == heading) {
                let is_known = connection.get_arguments().any(|known| known.get_id() == argument.get_id());
                assert!(is_known, "{} of {}", argument.get_id(), subcommand.get_name());
            }
        }
    }

    #[test]
    fn subcommand_of_nodetool_gets_advice() {
        let advice_on = |line: &str| {
            let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            advice(&DunlinCli::try_parse_from(&arguments).unwrap_err(), &arguments)
        };
        assert!(advice_on("dunlin status").unwrap().ends_with("`dunlin nodetool status`"));
        for line in ["dunlin frobnicate", "dunlin backup status", "dunlin verify"] {
            assert_eq!(advice_on(line), None, "{line}");
        }
    }

    #[test]
    fn refused_connection_gets_advice() {
        let error = anyhow::anyhow!("cannot connect to 127.0.0.1:9041: Connection refused (os error 111)");
        let error = run_client(std::future::ready(Err(error))).unwrap_err().to_string();
        assert!(error.starts_with("cannot connect") && error.ends_with("`dunlin local`"), "{error}");
    }
}
