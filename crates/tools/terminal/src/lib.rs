//! Terminal output, command-line parsing, environment variables and checkpoint files, shared by `dunlin` and `nodetool`.
//!
//! Standard output may be a closed pipe or a full disk, so every line is written with [`outln!`]. It ignores a
//! closed pipe, so that the command finishes its work and returns its real exit status. Any other error propagates
//! to [`finish_as`], which prints one line and exits with status 1. A command that has no purpose without a reader uses
//! [`outln_or_stop!`] or [`write_or_stop`]; a closed pipe then ends it quietly.
//!
//! If standard error is unusable, [`errln!`] prints nothing. None of these macros panics,
//! unlike `println!`, which clippy therefore forbids in both commands. The parser's help, version and usage
//! output is handled the same way ([`parse`]). The conformance suite in `dunlin-testkit` tests every
//! subcommand for this behaviour.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod atomic_file;
mod checkpoint;
mod command_line;
mod environment;
mod output;
mod progress;

pub use atomic_file::AtomicFile;
pub use checkpoint::{CheckpointFile, CheckpointLock};
pub use command_line::{DocumentationCommand, Format, explain, finish_as, parse, parse_seconds};
pub use environment::{or_variable, variable};
pub use output::{
    StdoutError, is_bidi_control, printable, printable_lines, write_error_line, write_or_stop, write_output,
};
pub use progress::ProgressReporter;

/// Writes a line to standard output, ignoring a closed pipe. Evaluates to a `Result`, to be propagated with `?`.
#[macro_export]
macro_rules! outln {
    ($($arg:tt)*) => { $crate::write_output(::std::format!("{}\n", ::std::format_args!($($arg)*)).as_bytes()) };
}

/// Like [`outln!`], but a closed pipe is an error too, which stops the command.
#[macro_export]
macro_rules! outln_or_stop {
    ($($arg:tt)*) => { $crate::write_or_stop(::std::format!("{}\n", ::std::format_args!($($arg)*)).as_bytes()) };
}

/// Writes one or more lines to standard error, escaping control characters and ignoring write errors.
#[macro_export]
macro_rules! errln {
    ($($arg:tt)*) => { $crate::write_error_line(::std::format_args!($($arg)*)) };
}
