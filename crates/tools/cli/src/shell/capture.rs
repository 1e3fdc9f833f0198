//! `CAPTURE`: appends the output of statements to a file instead of printing it.

use anyhow::Context;
use rustix::stdio::dup2_stdout;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;

/// The file that receives the output of statements.
pub struct CaptureFile {
    /// The file's path, as it was typed.
    pub path: String,
    file: File,
}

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

    /// Makes the file the standard output until the result is dropped, so that results are formatted as for any file.
    ///
    /// # Errors
    ///
    /// Fails if standard output cannot be flushed or duplicated.
    pub fn redirect(&self) -> io::Result<impl Drop + use<>> {
        io::stdout().flush()?;
        let original = io::stdout().as_fd().try_clone_to_owned()?;
        dup2_stdout(&self.file)?;
        Ok(scopeguard::guard(original, |original| {
            // Results end with a line break, so they have been written and any error has been reported.
            let _ = io::stdout().flush();
            let _ = dup2_stdout(original);
        }))
    }
}
