//! Free disk space, and the sizes that depend on the size of the disk.

use super::Engine;
use crate::error::EngineError;
use crate::fs::Space;
use std::sync::atomic::Ordering;

/// An SSTable takes at most `1 / FILE_SHARE` of the disk, so that several can be rewritten when that is nearly full.
const FILE_SHARE: u64 = 256;
/// Size below which SSTables do not shrink with the disk, in bytes.
const FILE_BYTES_MIN: u64 = 1 << 20;
/// The free space margin is at most `1 / MARGIN_SHARE` of the disk.
const MARGIN_SHARE: u64 = 50;
/// Size below which the margin does not shrink with the disk, in bytes.
const MARGIN_BYTES_MIN: u64 = 4 << 20;
/// Number of SSTables for which compaction needs room to make progress.
const WORKING_FILES: u64 = 8;
/// The space that is kept for compaction is at most `1 / WORKING_SHARE` of the disk.
const WORKING_SHARE: u64 = 8;

impl Engine {
    /// Returns the free disk space that the engine needs to free more, in bytes: for flushing what it has accepted, and
    /// then for compacting. Does not wait for the disk.
    pub fn reclaiming_bytes(&self) -> u64 {
        let disk_bytes = self.disk_bytes.load(Ordering::Relaxed);
        let working = self.margin_bytes(disk_bytes) + WORKING_FILES * self.file_bytes();
        self.unflushed_bytes() + working.min(disk_bytes / WORKING_SHARE)
    }

    /// Returns the size of all memtables, in bytes.
    pub fn unflushed_bytes(&self) -> u64 {
        self.memtable_bytes.load(Ordering::Relaxed)
    }

    /// Queries the size of the disk and its free space.
    ///
    /// # Errors
    ///
    /// Fails if the file system cannot be queried.
    pub fn space(&self) -> Result<Space, EngineError> {
        let space = self.fs.space().map_err(|e| EngineError::io("query free disk space", &e))?;
        self.disk_bytes.store(space.total_bytes, Ordering::Relaxed);
        Ok(space)
    }

    /// Checks that `bytes` can be written while leaving the free space margin.
    ///
    /// # Errors
    ///
    /// Fails with [`EngineError::DiskFull`] if they cannot, or if the file system cannot be queried.
    pub fn check_space(&self, bytes: u64) -> Result<(), EngineError> {
        let room = self.room()?;
        if bytes <= room { Ok(()) } else { Err(no_room(bytes, room)) }
    }

    /// Returns the free disk space beyond the margin, in bytes.
    pub(super) fn room(&self) -> Result<u64, EngineError> {
        let space = self.space()?;
        Ok(space.free_bytes.saturating_sub(self.margin_bytes(space.total_bytes)))
    }

    fn margin_bytes(&self, disk_bytes: u64) -> u64 {
        self.options.compaction.margin_bytes.min((disk_bytes / MARGIN_SHARE).max(MARGIN_BYTES_MIN))
    }

    /// Returns the target size of an SSTable, in bytes. Does not wait for the disk.
    pub(super) fn file_bytes(&self) -> u64 {
        let file_bytes_max = (self.disk_bytes.load(Ordering::Relaxed) / FILE_SHARE).max(FILE_BYTES_MIN);
        self.options.compaction.file_bytes.min(file_bytes_max)
    }
}

/// Returns the error for SSTables of `bytes` that exceed `room`.
pub(super) fn no_room(bytes: u64, room: u64) -> EngineError {
    EngineError::DiskFull(format!("new SSTables need up to {bytes} bytes, but there is room for {room}"))
}
