//! Read modes: whether a read may wait for the disk, and whether it fills the block cache.

/// Sources that a read may use, like RocksDB's `read_tier` and `fill_cache`. The mode never changes the
/// result of a read that succeeds.
///
/// A read that fails with [`crate::EngineError::WouldBlock`] must be repeated as a whole in a mode that
/// [waits](ReadMode::waits). Loading the block and repeating the read in the same mode may never succeed,
/// because the block cache does not accept every block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadMode {
    /// Uses the memtables, the block cache, and indexes and filters that are loaded. Makes no system call.
    Memory,
    /// Like [`ReadMode::Memory`], but also reads blocks that are in the page cache, and adds them to the
    /// block cache. The kernel may sleep briefly during such a read, so the caller must hold no lock.
    PageCache,
    /// Waits for the disk, and adds the blocks that it reads to the block cache.
    Blocking,
    /// Waits for the disk, and changes neither the content nor the eviction order of the block cache.
    Background,
}

impl ReadMode {
    /// Returns whether a read in this mode may wait for the disk, and so never fails with
    /// [`crate::EngineError::WouldBlock`].
    pub fn waits(self) -> bool {
        matches!(self, ReadMode::Blocking | ReadMode::Background)
    }
}
