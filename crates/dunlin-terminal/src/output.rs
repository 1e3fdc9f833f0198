//! Writing to standard output, with a dedicated error type that distinguishes its failures from others.

use std::fmt;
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

/// Writes a line to standard output; see [`crate::outln!`].
///
/// # Errors
///
/// Fails if standard output cannot be written.
pub fn write_line(line: fmt::Arguments<'_>) -> Result<(), StdoutError> {
    writeln!(std::io::stdout(), "{line}").map_err(StdoutError)
}

/// Ignores a closed pipe, for a command that must finish its work and return its exit status without a reader.
///
/// # Errors
///
/// Returns any other error of `written`.
pub fn ignore_broken_pipe(written: Result<(), StdoutError>) -> Result<(), StdoutError> {
    written.or_else(|error| if error.is_broken_pipe() { Ok(()) } else { Err(error) })
}

/// Writes text to standard error, escaping control characters; see [`crate::errln!`].
pub fn write_error_line(text: fmt::Arguments<'_>) {
    let lines: Vec<String> = text.to_string().split('\n').map(crate::printable).collect();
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

/// Flushes the process's standard output buffer.
pub(crate) fn flush() -> Result<(), StdoutError> {
    std::io::stdout().flush().map_err(StdoutError)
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
}
