//! Holds a command back until the watchdog knows its process id.
//!
//! Safe Rust can run no code between `fork` and `exec`, and a shell would alter the environment. So the new process first
//! runs this executable, as the launcher. That waits for a byte from a pipe, and then replaces itself with the command.

use super::status::{FAILED, NOT_FOUND, NOT_STARTED};
use dunlin_terminal::errln;
use rustix::io::{FdFlags, fcntl_setfd};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// The program name under which this executable is the launcher.
pub const NAME: &str = "dunlin-lock-launcher";

/// The pipe on which a launcher waits. If it is closed without a release, the command never runs.
pub(super) struct StartBarrier {
    reader: PipeReader,
    writer: PipeWriter,
}

impl StartBarrier {
    /// Creates the pipe. Every process that is started while it exists inherits its reading end.
    pub fn new() -> io::Result<StartBarrier> {
        let (reader, writer) = io::pipe()?;
        fcntl_setfd(&reader, FdFlags::empty())?;
        Ok(StartBarrier { reader, writer })
    }

    /// Returns the launcher of a command, given as a program and its arguments.
    pub fn launcher(&self, command: &[OsString]) -> io::Result<Command> {
        // This link also works if an upgrade has replaced the file during the wait for the lock.
        let executable =
            if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
        let mut launcher = Command::new(executable);
        launcher.arg0(NAME).arg(format!("/dev/fd/{}", self.reader.as_raw_fd())).args(command);
        Ok(launcher)
    }

    /// Lets the command run.
    pub fn release(mut self) -> io::Result<()> {
        self.writer.write_all(&[0])
    }
}

/// Runs the launcher, whose arguments are its name, the pipe's path and the command. Returns only if that was not run.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let [_, pipe, program, arguments @ ..] = arguments else { return FAILED.into() };
    match File::open(pipe).and_then(|mut pipe| pipe.read_exact(&mut [0])) {
        Ok(()) => {
            let error = Command::new(program).args(arguments).exec();
            errln!("dunlin: cannot run {}: {error}", program.display());
            ExitCode::from(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_STARTED })
        }
        // The holder of the lock has gone.
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => FAILED.into(),
        Err(error) => {
            errln!("dunlin: cannot read {}: {error}", pipe.display());
            FAILED.into()
        }
    }
}
