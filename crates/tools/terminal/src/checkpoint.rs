//! The files in which a command saves its progress, and the lock that keeps two processes from using one of them.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: the commands write real files")]

use crate::atomic_file::AtomicFile;
use anyhow::{Context as _, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{File, TryLockError};
use std::io::{self, BufReader, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Maximum number of bytes read from a checkpoint, far above the size of any that is written.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// A file with one line of JSON, which this process has locked.
pub struct CheckpointFile {
    /// The path of the file, which need not exist.
    pub path: PathBuf,
    _lock: CheckpointLock,
}

impl CheckpointFile {
    /// Locks and reads the checkpoint of `command`. It has no contents if the file is absent or empty.
    ///
    /// # Errors
    ///
    /// Fails if another process has the lock, or the file is unreadable or has other contents than a `T`.
    pub fn open<T: DeserializeOwned>(
        path: &Path,
        command: &str,
    ) -> anyhow::Result<(CheckpointFile, Option<T>)> {
        let open = || -> anyhow::Result<(CheckpointFile, Option<T>)> {
            // Saving would replace a device or a symbolic link by a file.
            let is_special = path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file());
            ensure!(!is_special, "it is not a regular file");
            let lock =
                CheckpointLock::take(path)?.context("its directory is missing or cannot be written")?;
            let checkpoint = CheckpointFile { path: path.to_owned(), _lock: lock };
            let file = match File::open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((checkpoint, None)),
                opened => opened?,
            };
            if file.metadata()?.len() == 0 {
                return Ok((checkpoint, None));
            }
            let saved: T = serde_json::from_reader(BufReader::new(file.take(FILE_BYTES_MAX)))
                .with_context(|| format!("it is corrupt, or was not written by {command}"))?;
            Ok((checkpoint, Some(saved)))
        };
        open().with_context(|| format!("cannot use {} as the --checkpoint", path.display()))
    }

    /// Replaces the file atomically and durably.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written. It then has either the old contents or the new ones.
    pub fn save(&self, contents: &impl Serialize) -> anyhow::Result<()> {
        let write = || -> io::Result<()> {
            let mut file = AtomicFile::create(self.path.clone())?;
            file.write_all((serde_json::to_string(contents)? + "\n").as_bytes())?;
            file.commit()
        };
        write().with_context(|| format!("cannot save the --checkpoint {}", self.path.display()))
    }
}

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
            "another process is using the checkpoint and has locked {}: wait until it ends, or stop it",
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
