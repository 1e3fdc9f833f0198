//! `CAPTURE`: appends the output of statements to a file instead of printing it.

use anyhow::Context;
use rustix::stdio::dup2_stdout;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};

/// The file that receives the output of statements.
pub struct CaptureFile {
    /// The file's path, as it was typed.
    pub path: String,
    file: File,
}

/// Restores standard output when it is dropped.
pub struct RedirectedStdout(OwnedFd);

impl CaptureFile {
    /// Opens a file for appending, creating it if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened.
    pub fn open(path: String) -> anyhow::Result<CaptureFile> {
        let file = OpenOptions::new().append(true).create(true).open(&path);
        Ok(CaptureFile { file: file.with_context(|| format!("cannot write to {path}"))?, path })
    }

    /// Makes the file the standard output, so that results are formatted as for any file.
    ///
    /// # Errors
    ///
    /// Fails if standard output cannot be flushed or duplicated.
    pub fn redirect(&self) -> io::Result<RedirectedStdout> {
        io::stdout().flush()?;
        let original = RedirectedStdout(io::stdout().as_fd().try_clone_to_owned()?);
        dup2_stdout(&self.file)?;
        Ok(original)
    }
}

impl Drop for RedirectedStdout {
    fn drop(&mut self) {
        // Results end with a line break, so they have been written and any error has been reported.
        let _ = io::stdout().flush();
        let _ = dup2_stdout(&self.0);
    }
}
