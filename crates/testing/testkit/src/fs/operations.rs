//! The [`Fs`] operations of a simulated disk.

use super::faults::FsOperationKind;
use super::file::MemFile;
use super::{DEFAULT_CAPACITY_BYTES, MemFs};
use dunlin_storage::fs::{DirEntry, Fs, FsFile, LockGuard, OpenMode, Space, check_path};
use std::io;
use std::sync::Arc;

impl Fs for MemFs {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn FsFile>> {
        check_path(path)?;
        let mut state = self.state.lock();
        let creates = match mode {
            OpenMode::Read | OpenMode::Write | OpenMode::Direct | OpenMode::ReadDirect => false,
            OpenMode::CreateNew | OpenMode::Truncate => true,
        };
        state.begin_atomic(if creates { FsOperationKind::Create } else { FsOperationKind::Open }, path)?;
        let inode = match mode {
            OpenMode::Read | OpenMode::Write | OpenMode::Direct | OpenMode::ReadDirect => {
                state.names.file(path)?.clone()
            }
            OpenMode::CreateNew => state.names.create(path)?,
            OpenMode::Truncate => match state.names.file(path) {
                Ok(inode) => {
                    inode.lock().set_length(0);
                    inode.clone()
                }
                Err(e) if e.kind() == io::ErrorKind::NotFound => state.names.create(path)?,
                Err(e) => return Err(e),
            },
        };
        Ok(Arc::new(MemFile {
            fs: self.clone(),
            path: path.to_owned(),
            inode,
            writable: !matches!(mode, OpenMode::Read | OpenMode::ReadDirect),
            direct: matches!(mode, OpenMode::Direct | OpenMode::ReadDirect) && !state.cached_only,
            epoch: state.epoch,
        }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_path(from)?;
        check_path(to)?;
        let mut state = self.state.lock();
        state.begin_atomic(FsOperationKind::Rename, to)?;
        state.names.rename(from, to)
    }

    fn hard_link(&self, from: &str, to: &str) -> io::Result<()> {
        check_path(from)?;
        check_path(to)?;
        let mut state = self.state.lock();
        state.begin_atomic(FsOperationKind::HardLink, to)?;
        state.names.hard_link(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        let mut state = self.state.lock();
        state.begin_atomic(FsOperationKind::Remove, path)?;
        state.names.remove(path)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        let mut state = self.state.lock();
        state.begin_atomic(FsOperationKind::RemoveDir, path)?;
        state.names.remove_dir(path)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        let mut state = self.state.lock();
        state.begin_atomic(FsOperationKind::CreateDir, path)?;
        state.names.create_dir(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        check_path(path)?;
        let mut state = self.state.lock();
        state.begin_atomic(FsOperationKind::List, path)?;
        state.names.list(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        let mut state = self.state.lock();
        state.begin_atomic(FsOperationKind::SyncDir, path)?;
        state.names.sync_dir(path)
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn LockGuard>> {
        check_path(path)?;
        let mut state = self.state.lock();
        state.begin_atomic(FsOperationKind::Lock, path)?;
        match state.names.file(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => drop(state.names.create(path)?),
            other => drop(other?),
        }
        if state.locks.contains_key(path) {
            return Err(io::Error::from(io::ErrorKind::WouldBlock));
        }
        state.lock_next += 1;
        let id = state.lock_next;
        state.locks.insert(path.to_owned(), id);
        Ok(Box::new(MemLock { fs: self.clone(), path: path.to_owned(), id }))
    }

    fn space(&self) -> io::Result<Space> {
        let mut state = self.state.lock();
        state.begin_atomic(FsOperationKind::Space, "")?;
        let total_bytes = state.capacity_bytes.unwrap_or(DEFAULT_CAPACITY_BYTES);
        Ok(Space { total_bytes, free_bytes: total_bytes.saturating_sub(state.used_bytes()) })
    }
}

struct MemLock {
    fs: MemFs,
    path: String,
    id: u64,
}

impl LockGuard for MemLock {}

impl Drop for MemLock {
    fn drop(&mut self) {
        let mut state = self.fs.state.lock();
        // After a simulated crash the path may have been locked again by a new owner.
        if state.locks.get(&self.path) == Some(&self.id) {
            state.locks.remove(&self.path);
        }
    }
}
