//! Command-line parsing that prints help and usage errors through this crate's non-panicking output, man pages,
//! and the exit status and error report of a command.

use crate::output::{self, StdoutError};
use crate::{errln, outln};
use anyhow::Context;
use clap::Parser;
use clap::error::ErrorKind;
use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Parses a command line, whose first element is the program's name. `advice` may replace the message of a
/// usage error.
///
/// # Errors
///
/// Returns the exit status after printing the parser's message: 0 for `--help` and `--version` (1 if the
/// output could not be written), and 2 for a usage error.
pub fn parse<C: Parser>(
    arguments: &[OsString],
    advice: impl FnOnce(&clap::Error) -> Option<String>,
) -> Result<C, ExitCode> {
    C::try_parse_from(arguments).map_err(|error| {
        let message =
            misplaced_request(error.kind(), arguments).map(str::to_owned).or_else(|| advice(&error));
        let error = message.map_or(error, |message| clap::Error::raw(ErrorKind::UnknownArgument, message));
        report_parse_error(C::command().get_name(), &error, requests_json(arguments))
    })
}

/// Returns an error if `-h` or the request for the version is followed by arguments. The parser would ignore them, and
/// a script that meant `-h HOST` would succeed without doing anything.
fn misplaced_request(kind: ErrorKind, arguments: &[OsString]) -> Option<&'static str> {
    let is_last = |flag: &str| arguments.last().is_some_and(|last| last == flag);
    let names_help = arguments.iter().any(|argument| argument == "--help" || argument == "help");
    match kind {
        ErrorKind::DisplayHelp if !names_help && !is_last("-h") => {
            Some("-h requests help and takes no value, so nothing was done: name a node with --host")
        }
        ErrorKind::DisplayVersion if !is_last("-V") && !is_last("--version") => {
            Some("--version cannot be followed by other arguments, so nothing was done")
        }
        _ => None,
    }
}

fn report_parse_error(command: &str, error: &clap::Error, json: bool) -> ExitCode {
    let text = error.render();
    if !error.use_stderr() {
        let text = if std::io::stdout().is_terminal() { text.ansi().to_string() } else { text.to_string() };
        let done = outln!("{}", text.trim_end()).map(|()| ExitCode::SUCCESS);
        return finish_as(command, Format::Text, done.map_err(Into::into));
    }
    let status = ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
    if json {
        errln!("{}", error_json(text.to_string().trim_end()));
    } else {
        // Without colours, whose control characters `errln!` would escape.
        errln!("{}", text.to_string().trim_end());
    }
    status
}

/// Returns whether the raw arguments contain `--format json`, so that even usage errors use the requested
/// format.
fn requests_json(arguments: &[OsString]) -> bool {
    arguments.iter().any(|argument| argument == "--format=json")
        || arguments.windows(2).any(|pair| pair[0] == "--format" && pair[1] == "json")
}

/// Parses an argument that is a duration in seconds.
///
/// # Errors
///
/// Fails unless it is a number greater than 0 and at most one year.
pub fn parse_seconds(text: &str) -> Result<Duration, String> {
    let longest = Duration::from_secs(365 * 24 * 3600);
    let time = text.parse().ok().and_then(|seconds: f64| Duration::try_from_secs_f64(seconds).ok());
    time.filter(|time| !time.is_zero() && *time <= longest)
        .ok_or_else(|| format!("{text:?} is not a number of seconds greater than 0 and at most one year"))
}

/// The subcommands that describe a program to other tools.
#[derive(clap::Subcommand, Debug)]
pub enum DocumentationCommand {
    /// Print completions for a shell
    Completions {
        /// Shell to generate completions for
        shell: clap_complete::Shell,
    },
    /// Write man pages
    Manpages {
        /// Output directory, such as /usr/local/share/man/man1
        dir: PathBuf,
    },
}

impl DocumentationCommand {
    /// Describes `program`. Its man pages are `PROGRAM.1`, and `PROGRAM-SUBCOMMAND.1` for every subcommand; their
    /// directory is created if needed.
    ///
    /// # Errors
    ///
    /// Fails if the directory, a page or standard output cannot be written.
    pub fn run(&self, mut program: clap::Command) -> anyhow::Result<()> {
        let name = program.get_name().to_owned();
        match self {
            DocumentationCommand::Completions { shell } => {
                let mut text = Vec::new();
                clap_complete::generate(*shell, &mut program, name, &mut text);
                Ok(output::write_output(&text)?)
            }
            DocumentationCommand::Manpages { dir } => {
                std::fs::create_dir_all(dir)
                    .and_then(|()| clap_mangen::generate_to(program, dir))
                    .with_context(|| format!("cannot write to {}", dir.display()))?;
                Ok(outln!("wrote {} and a page for each subcommand", dir.join(name + ".1").display())?)
            }
        }
    }
}

/// Output format of a command.
#[derive(clap::ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// Machine-readable JSON.
    Json,
}

/// Flushes standard output and converts a subcommand's result into an exit status. A failure to write the
/// output also fails the command, unless it is a broken pipe. Errors are printed on standard error, as a line
/// or as an object `{"error": "..."}`.
pub fn finish_as(command: &str, format: Format, done: anyhow::Result<ExitCode>) -> ExitCode {
    match done.and_then(|status| Ok(output::write_output(&[]).map(|()| status)?)) {
        Ok(status) => status,
        Err(error) if error.downcast_ref().is_some_and(StdoutError::is_broken_pipe) => ExitCode::SUCCESS,
        Err(error) => {
            match format {
                Format::Text => errln!("{command}: {}", explain(&error).replace("\r\n", "\n").trim_end()),
                Format::Json => errln!("{}", error_json(&explain(&error))),
            }
            ExitCode::FAILURE
        }
    }
}

/// Formats an error as the JSON object `{"error": "..."}`.
fn error_json(error: &str) -> String {
    serde_json::json!({ "error": error }).to_string()
}

/// Formats an error and its causes on one line, skipping a cause that the text already ends with.
pub fn explain(error: &anyhow::Error) -> String {
    error.chain().skip(1).map(ToString::to_string).fold(error.to_string(), |text, cause| {
        if text.ends_with(&cause) { text } else { format!("{text}: {cause}") }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::{Context, anyhow};

    #[test]
    fn json_format_is_detected_in_any_position() {
        let asked = |line: &str| requests_json(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(asked("nodetool --format json frobnicate") && asked("nodetool x --format=json"));
        assert!(!asked("nodetool json --format") && !asked("nodetool --format text json"));
    }

    #[test]
    fn help_or_version_followed_by_arguments_is_a_usage_error() {
        let is_error = |kind, line: &str| {
            misplaced_request(kind, &line.split(' ').map(OsString::from).collect::<Vec<_>>()).is_some()
        };
        for line in ["dunlin shell -h n1 -f x", "dunlin shell -hn1", "dunlin -h n1 backup"] {
            assert!(is_error(ErrorKind::DisplayHelp, line), "{line}");
        }
        for line in ["dunlin shell -h", "dunlin --help shell", "nodetool -h n1 help repair"] {
            assert!(!is_error(ErrorKind::DisplayHelp, line), "{line}");
        }
        assert!(is_error(ErrorKind::DisplayVersion, "nodetool -V drain"));
        assert!(!is_error(ErrorKind::DisplayVersion, "nodetool --version"));
    }

    #[test]
    fn causes_are_not_repeated() {
        let error = anyhow!("no room").context("writing x: no room").context("saving");
        assert_eq!(explain(&error), "saving: writing x: no room");
        assert_eq!(explain(&Err::<(), _>(anyhow!("b")).context("a").unwrap_err()), "a: b");
    }

    #[test]
    fn an_error_is_one_object() {
        assert_eq!(error_json("no \"x\"\n\u{1b}"), r#"{"error":"no \"x\"\n\u001b"}"#);
    }
}
