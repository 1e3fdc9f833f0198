//! Encryption of a backup store, as a file system that encrypts every file of another one.
//!
//! Names and directories are unchanged, and listings give the sizes of the contents, so the rest of this crate works
//! the same with and without it.

mod file;
#[cfg(test)]
mod tests;

use anyhow::Context;
use data_encoding::HEXLOWER_PERMISSIVE;
use dunlin_storage::fs::{DirEntry, Fs, FsFile, LockGuard, OpenMode, Space};
use file::{DecryptingReader, EncryptingWriter, KEY_BYTES, plain_bytes};
use std::io::{self, ErrorKind};
use std::str::FromStr;
use std::sync::Arc;

/// The secret 256-bit key of an encrypted backup store. It is parsed from 64 hexadecimal digits.
#[derive(Clone)]
pub struct BackupKey([u8; KEY_BYTES]);

impl BackupKey {
    /// Returns 16 hexadecimal digits that identify the key without revealing it.
    pub(crate) fn id(&self) -> String {
        HEXLOWER_PERMISSIVE.encode(&blake3::derive_key("dunlin backup key id", &self.0)[..8])
    }
}

impl FromStr for BackupKey {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<BackupKey> {
        let bytes = HEXLOWER_PERMISSIVE.decode(text.trim().as_bytes()).ok();
        let key = bytes.and_then(|bytes| bytes.try_into().ok()).map(BackupKey);
        key.context("a backup key is 64 hexadecimal digits: generate one with `openssl rand -hex 32`")
    }
}

/// A file system whose files are stored encrypted in `inner`. Like object storage, it supports only files that are
/// written once and in order. Reading a file that fails authentication gives the error `InvalidData`.
pub struct EncryptedFs {
    pub inner: Arc<dyn Fs>,
    pub key: BackupKey,
}

/// Returns the name that a file has once it is complete. Its key depends on that name.
fn final_path(path: &str) -> &str {
    path.strip_suffix(".tmp").unwrap_or(path)
}

impl Fs for EncryptedFs {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn FsFile>> {
        let (key, name) = (&self.key.0, final_path(path));
        match mode {
            OpenMode::Read => Ok(Arc::new(DecryptingReader::open(self.inner.open(path, mode)?, key, name)?)),
            OpenMode::Truncate => {
                Ok(Arc::new(EncryptingWriter::create(self.inner.open(path, mode)?, key, name)?))
            }
            _ => Err(ErrorKind::Unsupported.into()),
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if final_path(from) == to { self.inner.rename(from, to) } else { Err(ErrorKind::Unsupported.into()) }
    }

    fn hard_link(&self, _: &str, _: &str) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.inner.remove_dir(path)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        let entries = self.inner.list(path)?.into_iter();
        Ok(entries.map(|entry| DirEntry { bytes: plain_bytes(entry.bytes), ..entry }).collect())
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.inner.sync_dir(path)
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn LockGuard>> {
        self.inner.lock(path)
    }

    fn space(&self) -> io::Result<Space> {
        self.inner.space()
    }
}
