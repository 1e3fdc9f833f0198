//! Standard output of `dunlin watch`, which may be a file that successive runs append to, or a pipe.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: inspects and syncs standard output")]

use anyhow::Context as _;
use dunlin_terminal::{BufferedStdout, StdoutError};
use rustix::event::{PollFd, PollFlags, poll};
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;

/// Writes pages of lines to standard output.
pub struct ChangeSink {
    out: BufferedStdout,
    /// Standard output, if it is a regular file.
    file: Option<File>,
}

impl ChangeSink {
    /// Opens standard output. If an earlier run left an incomplete line in it, ends that line, which would
    /// otherwise make the next one unreadable too.
    ///
    /// # Errors
    ///
    /// Fails if standard output cannot be inspected or written.
    pub fn open() -> anyhow::Result<ChangeSink> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let metadata = file.metadata()?;
        let mut sink = ChangeSink { out: BufferedStdout::new(), file: metadata.is_file().then_some(file) };
        if metadata.is_file() && last_byte(metadata.len()).is_some_and(|byte| byte != b'\n') {
            sink.write("\n")?;
        }
        Ok(sink)
    }

    /// Writes and flushes `lines`.
    ///
    /// # Errors
    ///
    /// Fails if standard output cannot be written.
    pub fn write(&mut self, lines: &str) -> Result<(), StdoutError> {
        self.out.write(lines.as_bytes())?;
        self.out.flush()
    }

    /// Makes the written lines durable if standard output is a file.
    ///
    /// # Errors
    ///
    /// Fails if fsync fails.
    pub fn sync(&self) -> anyhow::Result<()> {
        self.file.iter().try_for_each(File::sync_data).context("cannot sync standard output")
    }
}

/// Returns the last byte of standard output, a file of `length` bytes, if it can be reopened for reading.
fn last_byte(length: u64) -> Option<u8> {
    let mut byte = [0];
    File::open("/dev/stdout").ok()?.read_exact_at(&mut byte, length.checked_sub(1)?).ok()?;
    Some(byte[0])
}

/// Completes when standard output is a pipe whose reader has exited. A write would reveal that too, but on an idle
/// table there is none.
pub async fn closed() {
    let is_closed = tokio::task::spawn_blocking(|| {
        let out = io::stdout();
        // Errors are reported even if no event is requested.
        let mut polled = [PollFd::new(&out, PollFlags::empty())];
        poll(&mut polled, None).is_ok() && polled[0].revents().contains(PollFlags::ERR)
    });
    if !is_closed.await.unwrap_or(false) {
        std::future::pending().await
    }
}
