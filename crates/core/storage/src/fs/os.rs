//! [`Fs`] implementation for the operating system's file system.
// This file implements the I/O trait that the lint against std::fs refers to.
#![allow(clippy::disallowed_methods)]

use super::os_file::OsFile;
use super::{DirEntry, Fs, FsFile, LockGuard, OpenMode, Space, check_path, if_found};
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

/// The real file system, rooted at a data directory.
#[derive(Debug, Clone)]
pub struct OsFs {
    root: PathBuf,
}

impl OsFs {
    /// Uses `root` as the data directory, creating it if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created.
    pub fn new(root: impl Into<PathBuf>) -> io::Result<OsFs> {
        let root = root.into();
        fs::create_dir_all(&root)?;
        Ok(OsFs { root })
    }

    fn path(&self, path: &str) -> io::Result<PathBuf> {
        check_path(path)?;
        Ok(if path.is_empty() { self.root.clone() } else { self.root.join(path) })
    }
}

impl Fs for OsFs {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn FsFile>> {
        #[cfg(target_os = "linux")]
        if matches!(mode, OpenMode::Direct | OpenMode::ReadDirect)
            && let Some((file, block_bytes)) =
                super::direct::open(&self.path(path)?, mode == OpenMode::Direct)?
        {
            return Ok(Arc::new(OsFile::new(file, block_bytes)));
        }
        let mut options = fs::OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read | OpenMode::ReadDirect => &mut options,
            OpenMode::Write | OpenMode::Direct => options.write(true),
            OpenMode::CreateNew => options.write(true).create_new(true),
            OpenMode::Truncate => options.write(true).create(true).truncate(true),
        };
        Ok(Arc::new(OsFile::new(options.open(self.path(path)?)?, 0)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from)?, self.path(to)?)
    }

    fn hard_link(&self, from: &str, to: &str) -> io::Result<()> {
        fs::hard_link(self.path(from)?, self.path(to)?)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.path(path)?)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        fs::remove_dir(self.path(path)?)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        let full = self.path(path)?;
        match fs::create_dir(&full) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists && full.is_dir() => Ok(()),
            other => other,
        }
    }

    fn list(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(self.path(path)?)? {
            let entry = entry?;
            let name = entry.file_name().into_string().map_err(|name| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("file name is not valid UTF-8: {}", name.display()),
                )
            })?;
            // The entry may have been removed or renamed since the directory was read.
            let Some(metadata) = if_found(entry.metadata())? else { continue };
            let is_dir = metadata.is_dir();
            entries.push(DirEntry { name, is_dir, bytes: if is_dir { 0 } else { metadata.len() } });
        }
        // The operating system's order is arbitrary, but callers such as log recovery rely on name order.
        entries.sort();
        Ok(entries)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        fs::File::open(self.path(path)?)?.sync_all()
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn LockGuard>> {
        let file = fs::OpenOptions::new().create(true).truncate(false).write(true).open(self.path(path)?)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(file)),
            Err(fs::TryLockError::WouldBlock) => Err(io::Error::from(io::ErrorKind::WouldBlock)),
            Err(fs::TryLockError::Error(e)) => Err(e),
        }
    }

    fn space(&self) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(&self.root)?;
        Ok(Space {
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            // Not `f_bfree`, which includes the blocks reserved for root.
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }
}

/// A file lock is released when its descriptor is closed.
impl LockGuard for fs::File {}
