//! Terminal output, command-line parsing and environment handling shared by `dunlin` and `nodetool`.
//!
//! Standard output may be a closed pipe or a full disk, so every line is written with [`outln!`], whose error
//! propagates to [`finish`]: a broken pipe ends the command quietly, and any other failure prints one line
//! and exits with status 1. If standard error is unusable, [`errln!`] prints nothing. Neither macro panics,
//! unlike `println!`, which clippy therefore forbids in both commands. The parser's help, version and usage
//! output is handled the same way ([`parse`]). The conformance suite in `dunlin-testkit` tests every
//! subcommand for this behaviour.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod command_line;
mod environment;
mod manual;
mod output;
mod printable;
mod progress;
mod status;

pub use command_line::parse;
pub use environment::{InvalidVariable, variable};
pub use manual::write_manpages;
pub use output::{BufferedStdout, StdoutError, ignore_broken_pipe, write_error_line, write_line};
pub use printable::{is_bidi_control, printable};
pub use progress::ProgressReporter;
pub use status::{Format, explain, finish, finish_as};

/// Writes a line to standard output. Evaluates to a `Result`, which should be propagated with `?`.
#[macro_export]
macro_rules! outln {
    ($($arg:tt)*) => { $crate::write_line(::std::format_args!($($arg)*)) };
}

/// Writes one or more lines to standard error, escaping control characters and ignoring write errors.
#[macro_export]
macro_rules! errln {
    ($($arg:tt)*) => { $crate::write_error_line(::std::format_args!($($arg)*)) };
}
