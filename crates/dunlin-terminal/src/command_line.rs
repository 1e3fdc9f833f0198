//! Command-line parsing that prints help and usage errors through this crate's non-panicking output, and man pages.

use crate::{Format, errln, finish_as, outln};
use anyhow::Context;
use clap::Parser;
use std::ffi::{OsStr, OsString};
use std::io::IsTerminal as _;
use std::path::Path;
use std::process::ExitCode;

/// Parses a command line, whose first element is the program's name.
///
/// # Errors
///
/// Returns the exit status after printing the parser's message: 0 for `--help` and `--version` (1 if the
/// output could not be written), and 2 for a usage error.
pub fn parse<C: Parser>(arguments: impl IntoIterator<Item = OsString>) -> Result<C, ExitCode> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    C::try_parse_from(&arguments).map_err(|error| {
        let command = C::command();
        report_parse_error(command.get_name(), &error, requests_json(arguments.into_iter()))
    })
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
        errln!("{}", crate::status::error_json(text.to_string().trim_end()));
    } else {
        // Without colours, whose control characters `errln!` would escape.
        errln!("{}", text.to_string().trim_end());
    }
    status
}

/// Returns whether the raw arguments contain `--format json`, so that even usage errors use the requested
/// format.
fn requests_json(arguments: impl Iterator<Item = OsString>) -> bool {
    let mut before = OsString::new();
    for argument in arguments {
        if argument == "--format=json" || (before == OsStr::new("--format") && argument == "json") {
            return true;
        }
        before = argument;
    }
    false
}

/// Writes `COMMAND.1`, and `COMMAND-SUBCOMMAND.1` for every subcommand, into `dir`, creating the directory if
/// needed.
///
/// # Errors
///
/// Fails if the directory, a page or standard output cannot be written.
pub fn write_manpages(command: clap::Command, dir: &Path) -> anyhow::Result<()> {
    let name = command.get_name().to_owned();
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(command, dir))
        .with_context(|| format!("cannot write to {}", dir.display()))?;
    Ok(crate::outln!("wrote {} and a page for each subcommand", dir.join(name + ".1").display())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_format_is_detected_in_any_position() {
        let asked = |line: &str| requests_json(line.split(' ').map(OsString::from));
        assert!(asked("nodetool --format json frobnicate") && asked("nodetool x --format=json"));
        assert!(!asked("nodetool json --format") && !asked("nodetool --format text json"));
    }
}
