//! The file in which `dunlin watch` saves its position.

use crate::atomic_file::AtomicFile;
use anyhow::{Context as _, bail, ensure};
use dunlin_client::ResumeToken;
use serde::{Deserialize, Serialize};
use std::fs::{File, TryLockError};
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};

/// Maximum number of bytes read from a checkpoint, far above the size of any token.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The contents of a checkpoint, as one line of JSON.
#[derive(Serialize, Deserialize)]
struct SavedWatch {
    /// The table, and the options that select its rows.
    watch: String,
    token: String,
}

/// A checkpoint file that this process has locked.
pub struct WatchCheckpoint {
    pub path: PathBuf,
    scope: String,
    /// The token that the file holds, if any.
    pub token: Option<ResumeToken>,
    _lock: File,
}

impl WatchCheckpoint {
    /// Locks and reads the checkpoint of the rows that `scope` describes. The file may be absent or empty.
    ///
    /// # Errors
    ///
    /// Fails if another process has the lock, or the file is unreadable or is not a checkpoint of `scope`.
    pub fn open(path: &Path, scope: String) -> anyhow::Result<WatchCheckpoint> {
        let open = || {
            // Saving would replace a device or a symbolic link by a file.
            let is_special = path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file());
            ensure!(!is_special, "it is not a regular file");
            let lock = lock(path)?;
            let token = read(path, &scope)?;
            Ok(WatchCheckpoint { path: path.to_owned(), scope, token, _lock: lock })
        };
        open().with_context(|| format!("cannot use {} as the checkpoint", path.display()))
    }

    /// Replaces the file atomically and durably.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written. It then holds either the old token or the new one.
    pub fn save(&mut self, token: ResumeToken) -> anyhow::Result<()> {
        let saved = SavedWatch { watch: self.scope.clone(), token: token.to_string() };
        let write = || {
            let mut file = AtomicFile::create(self.path.clone())?;
            file.write_all((serde_json::to_string(&saved)? + "\n").as_bytes())?;
            file.commit()?;
            File::open(self.path.with_file_name("."))?.sync_all()
        };
        write().with_context(|| format!("cannot save the checkpoint {}", self.path.display()))?;
        self.token = Some(token);
        Ok(())
    }
}

/// Locks `PATH.lock` until the returned file is closed. A lock on the checkpoint itself would not survive its
/// replacement.
fn lock(path: &Path) -> anyhow::Result<File> {
    let path = path.with_added_extension("lock");
    let failed = || format!("cannot lock {}", path.display());
    let file = File::options().create(true).append(true).open(&path).with_context(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => bail!("another process is using it; give each process its own file"),
        Err(TryLockError::Error(error)) => Err(error).with_context(failed),
    }
}

fn read(path: &Path, scope: &str) -> anyhow::Result<Option<ResumeToken>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    if file.metadata()?.len() == 0 {
        return Ok(None);
    }
    let SavedWatch { watch, token } = serde_json::from_reader(BufReader::new(file.take(FILE_BYTES_MAX)))
        .context("it is corrupt, or was not written by dunlin watch")?;
    ensure!(watch == scope, "it belongs to a watch of {watch}, not of {scope}; use another file");
    Ok(Some(ResumeToken::new(token)))
}
