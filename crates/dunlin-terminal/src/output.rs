//! Writing to standard output and standard error, and escaping untrusted text for a terminal.

use std::fmt::{self, Write as _};
use std::io::{ErrorKind, Write};

/// Error writing to standard output.
#[derive(Debug)]
pub struct StdoutError(std::io::Error);

impl StdoutError {
    /// Returns whether the reader closed the pipe, which does not count as a failure of the command.
    pub(crate) fn is_broken_pipe(&self) -> bool {
        self.0.kind() == ErrorKind::BrokenPipe
    }
}

impl fmt::Display for StdoutError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot write to standard output: {}", self.0)
    }
}

impl std::error::Error for StdoutError {}

/// Writes a line to standard output; see [`crate::outln_or_stop!`].
///
/// # Errors
///
/// Fails if standard output cannot be written.
pub fn write_line(line: fmt::Arguments<'_>) -> Result<(), StdoutError> {
    writeln!(std::io::stdout(), "{line}").map_err(StdoutError)
}

/// Writes to standard output and flushes it; see [`crate::outln!`].
///
/// # Errors
///
/// Fails if standard output cannot be written, unless it is a closed pipe.
pub fn write_output(text: &[u8]) -> Result<(), StdoutError> {
    let mut out = std::io::stdout();
    let written = out.write_all(text).and_then(|()| out.flush()).map_err(StdoutError);
    written.or_else(|error| if error.is_broken_pipe() { Ok(()) } else { Err(error) })
}

/// Writes text to standard error, escaping control characters; see [`crate::errln!`].
pub fn write_error_line(text: fmt::Arguments<'_>) {
    let lines: Vec<String> = text.to_string().split('\n').map(printable).collect();
    // A failure to write to standard error cannot be reported anywhere.
    let _ = writeln!(std::io::stderr(), "{}", lines.join("\n"));
}

/// Buffered standard output for text written in many pieces. Call [`BufferedStdout::flush`] to finish it.
pub struct BufferedStdout(std::io::BufWriter<std::io::Stdout>);

impl BufferedStdout {
    /// Creates a writer with an empty buffer.
    #[expect(clippy::new_without_default, reason = "two instances at once would interleave their output")]
    pub fn new() -> BufferedStdout {
        BufferedStdout(std::io::BufWriter::new(std::io::stdout()))
    }

    /// Appends bytes to the buffer.
    ///
    /// # Errors
    ///
    /// Fails if the buffer fills and standard output cannot be written.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StdoutError> {
        self.0.write_all(bytes).map_err(StdoutError)
    }

    /// Writes all buffered bytes to standard output.
    ///
    /// # Errors
    ///
    /// Fails if standard output cannot be written.
    pub fn flush(&mut self) -> Result<(), StdoutError> {
        self.0.flush().map_err(StdoutError)
    }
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
        assert_eq!(printable("a\tb\nc\r"), "a⇥b⏎c\\x0d");
        assert_eq!(printable("\u{202e}abc\u{2069}\u{7f}"), "\\u202eabc\\u2069\\x7f");
    }
}
