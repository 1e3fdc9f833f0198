//! The lock that keeps two loads or restores from using one checkpoint.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: the CLI locks a real file")]

use anyhow::ensure;
use std::fs::{File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// A lock on `CHECKPOINT.lock`, which is removed when dropped. A lock on the checkpoint itself would not survive its
/// replacement.
pub struct CheckpointLock {
    path: PathBuf,
    _file: File,
}

impl CheckpointLock {
    /// Locks a checkpoint. Returns `None` if its directory cannot be written, so that it cannot be saved either.
    ///
    /// # Errors
    ///
    /// Fails if another process holds the lock. On a file system without locks, none does.
    pub fn take(checkpoint: &Path) -> anyhow::Result<Option<CheckpointLock>> {
        let path = checkpoint.with_added_extension("lock");
        let Ok(file) = File::options().create(true).append(true).open(&path) else { return Ok(None) };
        let is_held = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        // Its holder may have removed the file since it was opened.
        ensure!(
            !is_held && file.metadata()?.nlink() > 0,
            "another load or restore is running and has locked {}: wait until it ends, or stop it",
            path.display()
        );
        Ok(Some(CheckpointLock { path, _file: file }))
    }
}

impl Drop for CheckpointLock {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}
