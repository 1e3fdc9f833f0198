//! An open file of a simulated disk.

use super::content::SECTOR_BYTES;
use super::faults::{CrashRng, FsOperationKind};
use super::names::Inode;
use super::{MemFs, MemFsState, power_is_off};
use dunlin_storage::fs::FsFile;
use std::io;

pub(super) struct MemFile {
    pub(super) fs: MemFs,
    pub(super) path: String,
    pub(super) inode: Inode,
    pub(super) writable: bool,
    pub(super) direct: bool,
    pub(super) epoch: u64,
}

impl MemFile {
    fn check(&self, state: &MemFsState, writes: bool) -> io::Result<()> {
        if self.epoch != state.epoch {
            return Err(io::Error::other("stale file handle: its simulated process has exited"));
        }
        if writes && !self.writable {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("{:?} is open read-only", self.path),
            ));
        }
        Ok(())
    }

    fn check_aligned(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let values = [offset as usize, bytes.len(), bytes.as_ptr().addr()];
        if self.direct && !bytes.is_empty() && values.iter().any(|value| value % SECTOR_BYTES != 0) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "unaligned direct I/O"));
        }
        Ok(())
    }

    fn write(&self, state: &mut MemFsState, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.check(state, true)?;
        self.check_aligned(offset, bytes)?;
        let injected = state.begin(FsOperationKind::Write, &self.path, bytes.len() as u64)?;
        let length = self.inode.lock().bytes().len() as u64;
        let wanted = offset + bytes.len() as u64;
        let fits = state.allowed_length(length, wanted).max(offset) - offset;
        // An injected error leaves a partial write.
        let part = if injected.is_some() { fits / 2 } else { fits };
        if part > 0 {
            self.inode.lock().write(offset as usize, &bytes[..part as usize]);
            state.statistics.bytes_written += part;
        }
        match injected {
            Some(error) => Err(self.failed(error, FsOperationKind::Write)),
            None if fits < bytes.len() as u64 => Err(io::Error::from(io::ErrorKind::StorageFull)),
            None => Ok(()),
        }
    }

    fn failed(&self, error: io::ErrorKind, kind: FsOperationKind) -> io::Error {
        io::Error::new(error, format!("injected fault: {kind:?} of {:?}", self.path))
    }
}

impl FsFile for MemFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.fs.state.lock();
        self.check(&state, false)?;
        self.check_aligned(offset, buffer)?;
        if let Some(error) = state.begin(FsOperationKind::Read, &self.path, buffer.len() as u64)? {
            return Err(self.failed(error, FsOperationKind::Read));
        }
        let inode = self.inode.lock();
        let from = (offset as usize).min(inode.bytes().len());
        let to = from.saturating_add(buffer.len()).min(inode.bytes().len());
        buffer[..to - from].copy_from_slice(&inode.bytes()[from..to]);
        state.statistics.bytes_read += (to - from) as u64;
        Ok(to - from)
    }

    /// Does not call the fault hook: data that is in the page cache is read without the disk.
    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> bool {
        let mut state = self.fs.state.lock();
        if self.direct || state.stopped || self.check(&state, false).is_err() {
            return false;
        }
        let misses = state.page_cache_misses.as_mut().is_some_and(|(percent, rng)| rng.below(100) < *percent);
        let inode = self.inode.lock();
        let stored = inode.bytes().get(offset as usize..).and_then(|rest| rest.get(..buffer.len()));
        let Some(stored) = stored.filter(|_| !misses) else {
            // The content of the buffer is undefined after a miss.
            buffer.fill(0xa5);
            return false;
        };
        buffer.copy_from_slice(stored);
        state.statistics.bytes_read += stored.len() as u64;
        true
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(&mut self.fs.state.lock(), offset, bytes)
    }

    fn write_synced_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if !self.direct {
            self.write_at(offset, bytes)?;
            return self.sync();
        }
        let mut state = self.fs.state.lock();
        self.write(&mut state, offset, bytes)?;
        if let Some(error) = state.begin(FsOperationKind::Sync, &self.path, bytes.len() as u64)? {
            let mut rng = CrashRng::new(state.operation_count);
            state.statistics.changes_lost += self.inode.lock().fail_last(&mut rng);
            return Err(self.failed(error, FsOperationKind::Sync));
        }
        self.inode.lock().sync_last();
        Ok(())
    }

    fn block_bytes(&self) -> usize {
        if self.direct { SECTOR_BYTES } else { 0 }
    }

    fn length(&self) -> io::Result<u64> {
        let state = self.fs.state.lock();
        self.check(&state, false)?;
        if state.stopped {
            return Err(power_is_off());
        }
        Ok(self.inode.lock().bytes().len() as u64)
    }

    fn set_length(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.fs.state.lock();
        self.check(&state, true)?;
        if let Some(error) = state.begin(FsOperationKind::SetLength, &self.path, bytes)? {
            return Err(self.failed(error, FsOperationKind::SetLength));
        }
        let length = self.inode.lock().bytes().len() as u64;
        if state.allowed_length(length, bytes) < bytes {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        self.inode.lock().set_length(bytes as usize);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.fs.state.lock();
        self.check(&state, false)?;
        if let Some(error) = state.begin(FsOperationKind::Sync, &self.path, 0)? {
            let mut rng = CrashRng::new(state.operation_count);
            state.statistics.changes_lost += self.inode.lock().fail_sync(&mut rng);
            return Err(self.failed(error, FsOperationKind::Sync));
        }
        self.inode.lock().sync();
        Ok(())
    }
}
