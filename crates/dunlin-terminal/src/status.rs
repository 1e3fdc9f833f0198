//! Exit status and error reporting of a command.

use crate::output::{self, StdoutError};
use crate::{errln, printable};
use std::process::ExitCode;

/// Output format of a command.
#[derive(clap::ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// Machine-readable JSON.
    Json,
}

/// Converts a subcommand's result into an exit status, reporting errors as text; see [`finish_as`].
pub fn finish(command: &str, done: anyhow::Result<ExitCode>) -> ExitCode {
    finish_as(command, Format::Text, done)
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
                Format::Text => errln!("{command}: {}", lines(&explain(&error))),
                Format::Json => errln!("{}", error_json(&explain(&error))),
            }
            ExitCode::FAILURE
        }
    }
}

/// Formats an error as the JSON object `{"error": "..."}`.
pub(crate) fn error_json(error: &str) -> String {
    serde_json::json!({ "error": error }).to_string()
}

/// Escapes control characters in multi-line text, keeping the line breaks.
fn lines(text: &str) -> String {
    text.lines().map(printable).collect::<Vec<_>>().join("\n")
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
    fn causes_are_not_repeated() {
        let error = anyhow!("no room").context("writing x: no room").context("saving");
        assert_eq!(explain(&error), "saving: writing x: no room");
        assert_eq!(explain(&Err::<(), _>(anyhow!("b")).context("a").unwrap_err()), "a: b");
    }

    #[test]
    fn an_error_is_one_object() {
        assert_eq!(error_json("no \"x\"\n\u{1b}"), r#"{"error":"no \"x\"\n\u001b"}"#);
    }

    #[test]
    fn control_characters_in_errors_are_escaped() {
        assert_eq!(lines("at 1:\n\u{1b}[2Jx"), "at 1:\n\\x1b[2Jx");
    }
}
