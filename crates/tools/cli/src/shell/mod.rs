//! `dunlin shell`: runs statements typed at a prompt, given with `-e`, or read from a file or pipe.
//!
//! [`repl`] handles the prompt and [`statements`] reads the other inputs. Their statements go
//! to [`execute`], which runs the shell's built-in commands ([`command`]) and sends everything else through
//! [`session`]. [`response`] and [`failure`] print the results.

mod capture;
mod classify;
mod command;
mod copy;
mod execute;
mod failure;
mod repl;
mod response;
mod select;
mod session;
mod state;
mod statements;
mod watch;

use crate::output::RowFormat;
use crate::settings::{ConnectArgs, Settings};
use crate::signals::Signals;
use anyhow::{Context, ensure};
use clap::Args;
use dunlin_client::{CLIENT_PORT, NodeAddress};
use dunlin_cql::syntax::name::Quoted;
use dunlin_terminal::{StdoutError, errln};
use failure::ExecutionStatus;
use response::Style;
use session::ShellSession;
use state::ShellState;
use statements::ScriptReader;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::SignalKind;

/// Default request timeout of the shell.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Default port of Cassandra's native protocol, which cqlsh uses and the shell does not.
const NATIVE_PORT: u16 = 9042;
/// Exit status after Ctrl-C; the same as for a process killed by SIGINT.
const INTERRUPTED: u8 = 130;

/// Runs the shell, interactively or in batch mode. In batch mode the exit status is 1 if a statement failed
/// and 130 after Ctrl-C; at the prompt neither exits the shell.
///
/// # Errors
///
/// Fails if the settings are invalid, no node is reachable, the script cannot be opened, or the output cannot
/// be written.
pub async fn run(args: ShellArgs) -> anyhow::Result<ExitCode> {
    let terminal = std::io::stdout().is_terminal();
    let format = args.format.unwrap_or(if terminal { RowFormat::Table } else { RowFormat::Tsv });
    match run_as(args, format).await {
        Err(error) if format == RowFormat::Json && !error.is::<StdoutError>() => {
            execute::print_error(format, &error);
            Ok(ExitCode::FAILURE)
        }
        done => done,
    }
}

async fn run_as(mut args: ShellArgs, format: RowFormat) -> anyhow::Result<ExitCode> {
    args.connect.host.extend(args.node.map(|node| with_port(node, args.port)).transpose()?);
    if args.password.is_some() {
        errln!(
            "warning: other users of this machine can see a password on the command line: prefer --password-file"
        );
    }
    args.connect.password = args.password;
    let settings = Settings::resolve(&args.connect, None, TIMEOUT)?;

    let statements = match (&args.execute, &args.file) {
        (Some(text), _) => Some(ScriptReader::from_argument(text)),
        (None, Some(file)) if file == Path::new("-") => Some(ScriptReader::from_stdin()),
        (None, Some(file)) => Some(ScriptReader::from_file(file).await?),
        // The prompt is used only if both standard input and output are terminals.
        (None, None) if std::io::stdin().is_terminal() && std::io::stdout().is_terminal() => None,
        (None, None) => Some(ScriptReader::from_stdin()),
    };

    let mut interrupts = Signals::new([SignalKind::interrupt()])?;
    let mut session = tokio::select! {
        biased;
        () = interrupts.next() => return Ok(ExitCode::from(INTERRUPTED)),
        session = ShellSession::connect(&settings) => session?,
    };
    if let Some(keyspace) = &args.keyspace {
        let statement = format!("USE {};", Quoted(keyspace));
        session.query(&statement).await.with_context(|| format!("cannot use keyspace {keyspace}"))?;
        session.record_setting("USE", &statement);
    }

    let mut shell = ShellState {
        session,
        style: Style { format, expanded: false },
        interrupts,
        paused_select: None,
        capture: None,
        elapsed: None,
        history: Vec::new(),
        ended: false,
        names_changed: false,
        depth: 0,
    };

    let Some(statements) = statements else { return repl::run(&mut shell).await };
    Ok(match execute::run_script(&mut shell, statements).await? {
        ExecutionStatus::Done => ExitCode::SUCCESS,
        ExecutionStatus::Failed => ExitCode::FAILURE,
        ExecutionStatus::Interrupted => ExitCode::from(INTERRUPTED),
    })
}

/// Applies the `PORT` argument of cqlsh's command line to its `HOST`.
fn with_port(node: NodeAddress, port: Option<u16>) -> anyhow::Result<NodeAddress> {
    let Some(port) = port else { return Ok(node) };
    ensure!(node.port() == CLIENT_PORT, "give the port once: HOST:PORT or HOST PORT");
    if port == NATIVE_PORT {
        errln!("using port {CLIENT_PORT}, because {NATIVE_PORT} is for Cassandra's drivers and cqlsh");
        return Ok(node);
    }
    Ok(NodeAddress::new(node.host(), port))
}

#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dunlin shell\n  dunlin shell 10.0.0.5 -e \"SELECT * FROM kv WHERE key = 'alice'\"\n  dunlin shell -e \"COPY kv FROM 'rows.csv' WITH HEADER = true\"\n-e, -f and a pipe stop at the first statement that fails, with status 1; Ctrl-C stops them with status 130.\nHistory: ~/.dunlin_history, or $DUNLIN_HISTORY (empty: none)."
)]
pub struct ShellArgs {
    /// Node to connect to; same as --host
    #[arg(value_name = "HOST[:PORT]", conflicts_with = "host")]
    pub node: Option<NodeAddress>,
    /// The node's port for the text protocol; cqlsh's 9042 stands for the default, 9041
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Start in this keyspace
    #[arg(short = 'k', long)]
    pub keyspace: Option<String>,
    /// Password of --user; other users of this machine can see it, so prefer --password-file
    #[arg(short = 'p', long, conflicts_with = "password_file", allow_hyphen_values = true)]
    pub password: Option<String>,
    /// Accepted for scripts written for cqlsh; the shell uses no colours
    #[arg(long = "no-color", hide = true)]
    _no_color: bool,
    /// Run these statements and exit
    #[arg(short = 'e', long, value_name = "STATEMENTS", allow_hyphen_values = true)]
    pub execute: Option<String>,
    /// Run the statements in this file and exit; - is standard input
    #[arg(short = 'f', long, value_name = "FILE", conflicts_with = "execute")]
    pub file: Option<PathBuf>,
    /// table, tsv (the default when the output is not a terminal) or json
    #[arg(long, value_enum)]
    pub format: Option<RowFormat>,
    #[command(flatten)]
    pub connect: ConnectArgs,
}
