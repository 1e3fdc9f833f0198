//! Writing to standard output and standard error, and escaping untrusted text for a terminal.

use std::fmt::{self, Write as _};
use std::io::{ErrorKind, Write};

/// Error writing to standard output.
#[derive(Debug, thiserror::Error)]
#[error("cannot write to standard output: {0}")]
pub struct StdoutError(std::io::Error);

impl StdoutError {
    /// Returns whether the reader closed the pipe, which does not count as a failure of the command.
    pub(crate) fn is_broken_pipe(&self) -> bool {
        self.0.kind() == ErrorKind::BrokenPipe
    }
}

/// Writes to standard output and flushes it; see [`crate::outln_or_stop!`].
///
/// # Errors
///
/// Fails if standard output cannot be written.
pub fn write_or_stop(text: &[u8]) -> Result<(), StdoutError> {
    let mut out = std::io::stdout();
    out.write_all(text).and_then(|()| out.flush()).map_err(StdoutError)
}

/// Writes to standard output and flushes it; see [`crate::outln!`].
///
/// # Errors
///
/// Fails if standard output cannot be written, unless it is a closed pipe.
pub fn write_output(text: &[u8]) -> Result<(), StdoutError> {
    write_or_stop(text).or_else(|error| if error.is_broken_pipe() { Ok(()) } else { Err(error) })
}

/// Writes text to standard error, escaping control characters; see [`crate::errln!`].
pub fn write_error_line(text: fmt::Arguments<'_>) {
    // A failure to write to standard error cannot be reported anywhere.
    let _ = writeln!(std::io::stderr(), "{}", printable_lines(&text.to_string()));
}

/// Like [`printable`], but keeps the line breaks.
pub fn printable_lines(text: &str) -> String {
    text.split('\n').map(printable).collect::<Vec<_>>().join("\n")
}

/// Escapes control and bidirectional formatting characters, so that the text stays on one line and cannot
/// inject terminal escape sequences.
pub fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' => out.push('⏎'),
            '\t' => out.push('⇥'),
            c if c.is_control() => {
                let _ = write!(out, "\\x{:02x}", u32::from(c));
            }
            c if is_bidi_control(c) => {
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            }
            c => out.push(c),
        }
    }
    out
}

/// Returns whether the character is a Unicode bidirectional control or a line or paragraph separator, any of
/// which can make the surrounding text display misleadingly.
pub fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_pipe_is_distinguished_from_other_errors() {
        assert!(StdoutError(ErrorKind::BrokenPipe.into()).is_broken_pipe());
        let full = StdoutError(ErrorKind::StorageFull.into());
        assert!(!full.is_broken_pipe());
        assert_eq!(full.to_string(), "cannot write to standard output: no storage space");
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(printable("\x1b[31mred\u{9b}1m"), "\\x1b[31mred\\x9b1m");
        assert_eq!(printable_lines("at 1:\n\u{1b}[2Jx"), "at 1:\n\\x1b[2Jx");
        assert_eq!(printable("a\tb\nc\r"), "a⇥b⏎c\\x0d");
        assert_eq!(printable("\u{202e}abc\u{2069}\u{7f}"), "\\u202eabc\\u2069\\x7f");
    }
}
