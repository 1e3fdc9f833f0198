//! Parsing of command lines written for Cassandra's nodetool: long options with one dash, and advice on the subcommands
//! and options that Dunlin lacks.

use crate::args::NodetoolCli;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsString;
use std::process::ExitCode;

/// The rows of a Markdown table: Cassandra's subcommands and options, and the advice for them. The documentation has
/// the same rows.
const UNAVAILABLE: &str = include_str!("unavailable.md");

/// Parses a command line.
///
/// # Errors
///
/// As for [`dunlin_terminal::parse`].
pub fn parse(arguments: &[OsString]) -> Result<NodetoolCli, ExitCode> {
    dunlin_terminal::parse(&with_long_options(arguments), |error| advice(error, arguments))
}

/// Adds a second dash to options of several letters, such as `-pr`, which would be read as `-p r`.
fn with_long_options(arguments: &[OsString]) -> Vec<OsString> {
    let is_long = |name: &&str| {
        name.len() > 1 && !name.starts_with('-') && name.bytes().all(|c| c.is_ascii_lowercase() || c == b'-')
    };
    let mut all = arguments.to_vec();
    for argument in all.iter_mut().take_while(|argument| *argument != "--") {
        if let Some(name) = argument.to_str().and_then(|text| text.strip_prefix('-')).filter(is_long) {
            *argument = format!("--{name}").into();
        }
    }
    all
}

/// Returns each form in [`UNAVAILABLE`], such as `rebuild` or `repair -st`, with its advice.
fn unavailable() -> impl Iterator<Item = (&'static str, &'static str)> {
    let rows =
        UNAVAILABLE.lines().filter_map(|row| row.strip_prefix("| ")?.strip_suffix(" |")?.split_once(" | "));
    rows.flat_map(|(forms, advice)| forms.split(", ").map(move |form| (form.trim_matches('`'), advice)))
}

/// Returns the message for a usage error that is about a subcommand or option which only Cassandra has.
fn advice(error: &clap::Error, arguments: &[OsString]) -> Option<String> {
    let context = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        _ => return None,
    };
    let ContextValue::String(unknown) = error.get(context)? else { return None };
    let found = unavailable().find(|(form, _)| {
        let (subcommand, last) = form.split_once(' ').unwrap_or(("", *form));
        last.trim_start_matches('-') == unknown.trim_start_matches('-')
            && (subcommand.is_empty() || arguments.iter().any(|argument| argument == subcommand))
    });
    match found {
        Some((form, advice)) => Some(format!("Dunlin has no `{form}`, so nothing was done. {advice}")),
        // The parser would suggest passing the option as a value.
        None if context == ContextKind::InvalidArg && unknown.starts_with('-') => Some(format!(
            "unknown option {unknown}, so nothing was done: `nodetool help SUBCOMMAND` lists the options, which follow the subcommand"
        )),
        None => None,
    }
}

#[cfg(test)]
mod tests;
