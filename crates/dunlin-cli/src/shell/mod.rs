//! `dunlin shell`: runs statements typed at a prompt, given with `-e`, or read from a file or pipe.
//!
//! [`repl`] handles the prompt and [`batch`] the other inputs. Both split text into statements and pass them
//! to [`execute`], which runs the shell's built-in commands ([`command`]) and sends everything else through
//! [`session`]. [`response`] and [`failure`] print the results.

mod batch;
mod classify;
mod command;
mod context;
mod copy;
mod execute;
mod failure;
mod help;
mod history;
mod input;
mod interrupts;
mod origin;
mod repl;
mod response;
mod result_types;
mod select;
mod session;
mod state;
mod statements;
mod terminal;
mod watch;

use crate::args::{RowFormat, ShellArgs};
use context::ExecutionStatus;
use dunlin_terminal::StdoutError;
use interrupts::Interrupts;
use response::Style;
use session::ShellSession;
use state::ShellState;
use statements::ScriptReader;
use std::io::IsTerminal;
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;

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
            batch::print_error(format, &error);
            Ok(ExitCode::FAILURE)
        }
        done => done,
    }
}

async fn run_as(args: ShellArgs, format: RowFormat) -> anyhow::Result<ExitCode> {
    let settings = args.settings()?;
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
    Ok(match batch::run(&mut shell, statements).await? {
        ExecutionStatus::Done => ExitCode::SUCCESS,
        ExecutionStatus::Failed => ExitCode::FAILURE,
        ExecutionStatus::Interrupted => ExitCode::from(INTERRUPTED),
    })
}
