//! `dunlin shell`: runs statements typed at a prompt, given with `-e`, or read from a file or pipe.
//!
//! [`repl`] handles the prompt and [`statements`] reads the other inputs. Their statements go
//! to [`execute`], which runs the shell's built-in commands ([`command`]) and sends everything else through
//! [`session`]. [`response`] and [`failure`] print the results.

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
use clap::Args;
use dunlin_client::NodeAddress;
use dunlin_terminal::StdoutError;
use failure::ExecutionStatus;
use response::Style;
use session::ShellSession;
use state::{Interrupts, ShellState};
use statements::ScriptReader;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

/// Default request timeout of the shell.
const TIMEOUT: Duration = Duration::from_secs(30);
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
    args.connect.host.extend(args.node);
    let settings = Settings::resolve(&args.connect, None, TIMEOUT)?;
    let statements = match (&args.execute, &args.file) {
        (Some(text), _) => Some(ScriptReader::from_argument(text)),
        (None, Some(file)) if file == Path::new("-") => Some(ScriptReader::from_stdin()),
        (None, Some(file)) => Some(ScriptReader::from_file(file).await?),
        // The prompt is used only if both standard input and output are terminals.
        (None, None) if std::io::stdin().is_terminal() && std::io::stdout().is_terminal() => None,
        (None, None) => Some(ScriptReader::from_stdin()),
    };
    let mut interrupts = Interrupts::new()?;
    let connected = ShellSession::connect(&settings, &mut pin!(interrupts.next())).await?;
    let Some(session) = connected else { return Ok(ExitCode::from(INTERRUPTED)) };
    let mut shell = ShellState {
        session,
        style: Style { format, expanded: false },
        interrupts,
        paused_select: None,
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

#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dunlin shell\n  dunlin shell 10.0.0.5 -e \"SELECT * FROM kv WHERE key = 'alice'\"\n  dunlin shell -e \"COPY kv FROM 'rows.csv' WITH HEADER = true\"\n-e, -f and a pipe stop at the first statement that fails, with status 1; Ctrl-C stops them with status 130.\nHistory: ~/.dunlin_history, or $DUNLIN_HISTORY (empty: none)."
)]
pub struct ShellArgs {
    /// Node to connect to; same as --host
    #[arg(value_name = "HOST[:PORT]", conflicts_with = "host")]
    pub node: Option<NodeAddress>,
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
