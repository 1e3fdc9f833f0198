//! Options of the engine, of a table and of a read.

use crate::observer::TableObserver;
use crate::parallel::Threads;
use dunlin_types::schema::{ColumnId, Compaction, Compression};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A function that returns the time on a monotonic clock, in nanoseconds.
pub type Stopwatch = fn() -> u64;

/// Sizes and limits of the storage engine. The defaults suit a node with a few GiB of memory.
#[derive(Debug, Clone)]
pub struct EngineOptions {
    /// Size at which a commit log segment is closed. The last frame may exceed it.
    pub log_segment_bytes: u64,
    /// Commit log size above which the table that pins the oldest segment is flushed.
    pub log_bytes_max: u64,
    /// Size of the records that wait to be written to the commit log, in bytes, from which writes are rejected as
    /// overloaded. At most 128 MiB are used.
    pub log_buffer_bytes: usize,
    /// Alignment of commit log writes, rounded to a power of two from 512 bytes to 64 KiB. Disks and page
    /// caches write 4 KiB at a time; direct I/O is not used on a disk that needs a larger alignment.
    pub log_block_bytes: u64,
    /// Maximum number of spare segments kept for reuse. Overwriting existing blocks syncs faster than
    /// extending a file.
    pub log_spares_max: usize,
    /// Approximate size of the latest [notes](crate::Engine::log_note) that are kept, in bytes.
    pub notes_bytes_max: u64,
    /// Maximum total size of the [`crate::archive`] chunks awaiting upload, in bytes; 0 disables archiving.
    pub archive_bytes_max: u64,
    /// Size at which a table's memtable is flushed, in bytes.
    pub memtable_bytes: u64,
    /// Total size of all memtables at which writes are rejected as overloaded, in bytes.
    pub memtables_bytes_max: u64,
    /// Uncompressed size of an SSTable block, in bytes.
    pub block_bytes: usize,
    /// Size of the cache of decompressed blocks, indexes and Bloom filters.
    pub block_cache_bytes: u64,
    /// Maximum number of file descriptors that stay open for reading SSTables. Reads in progress may hold more.
    pub open_files_max: u64,
    /// Whether to read single blocks with direct I/O, where supported, while the SSTables are larger than the
    /// block cache. Useful if the block cache has most of the memory, because data that only the page cache
    /// would hold is then read from disk every time. Uses one extra file descriptor per SSTable.
    pub direct_reads: bool,
    /// Secret with which the Bloom filters of new SSTables hash tokens and keys. It should be random, so that clients
    /// cannot choose keys that pass them. Each filter stores its own, so it may change at every start.
    pub filter_secret: [u8; 16],
    /// Size of the range tombstones within its ranges after which a slice is cut, in bytes.
    pub slice_tombstone_bytes: usize,
    /// Compaction settings.
    pub compaction: CompactionOptions,
    /// Approximate maximum number of bytes written by one [`crate::Engine::maintenance`] step.
    pub step_bytes: u64,
    /// Worker threads for commit log replay.
    pub parallel: Threads,
    /// Clock for [`LogStatistics::append_lock_ns`](crate::LogStatistics::append_lock_ns) and the history of compactions. No
    /// decision depends on it.
    pub stopwatch: Option<Stopwatch>,
    /// Observer of all changes to the tables' records, whose state the engine saves and restores.
    pub observer: Option<Arc<dyn TableObserver>>,
}

impl Default for EngineOptions {
    fn default() -> EngineOptions {
        EngineOptions {
            log_segment_bytes: 64 << 20,
            log_bytes_max: 512 << 20,
            log_buffer_bytes: 128 << 20,
            log_block_bytes: 4096,
            log_spares_max: 2,
            notes_bytes_max: 92 << 20,
            archive_bytes_max: 0,
            memtable_bytes: 64 << 20,
            memtables_bytes_max: 512 << 20,
            block_bytes: 4096,
            block_cache_bytes: 256 << 20,
            open_files_max: 16_384,
            direct_reads: false,
            filter_secret: [0; 16],
            slice_tombstone_bytes: 16 << 10,
            compaction: CompactionOptions::default(),
            step_bytes: 4 << 20,
            parallel: Threads::default(),
            stopwatch: None,
            observer: None,
        }
    }
}

#[cfg(any(test, feature = "testing"))]
impl EngineOptions {
    /// Returns options for tests and simulation, with small sizes that cause frequent flushes, compactions
    /// and segment switches.
    pub fn small() -> EngineOptions {
        EngineOptions {
            log_segment_bytes: 64 << 10,
            log_bytes_max: 512 << 10,
            log_block_bytes: 512,
            log_spares_max: 1,
            notes_bytes_max: 1 << 20,
            memtable_bytes: 64 << 10,
            memtables_bytes_max: 4 << 20,
            block_bytes: 1024,
            block_cache_bytes: 1 << 20,
            compaction: CompactionOptions {
                level0_min: 4,
                level_base_bytes: 128 << 10,
                level_factor: 4,
                file_bytes: 48 << 10,
                small_bytes: 16 << 10,
                margin_bytes: 16 << 10,
                ..CompactionOptions::default()
            },
            step_bytes: 32 << 10,
            ..EngineOptions::default()
        }
    }
}

/// Sizes and thresholds for compaction. The SSTables of a sorted run in level 0, which one flush or compaction has
/// written, count as one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionOptions {
    /// Leveled: minimum number of level 0 SSTables that triggers a compaction.
    pub level0_min: usize,
    /// Number of non-corrupt level 0 SSTables (tiered: all SSTables; time windows: those of one window) at which
    /// writes to the table are rejected as overloaded.
    pub level0_max: usize,
    /// Leveled: level 0 is compacted into the base level once its size reaches this percentage of the data it
    /// overlaps there. Until then it is compacted within level 0.
    pub level0_percent: u64,
    /// Leveled: approximate size of level 0 when it is compacted. A single level suffices for `level_factor`
    /// times this size.
    pub level_base_bytes: u64,
    /// Leveled: maximum size ratio between adjacent levels.
    pub level_factor: u64,
    /// Target SSTable size, in bytes. It is at most 1/256 of the disk, unless that is less than 1 MiB.
    pub file_bytes: u64,
    /// Tiered: minimum number of similarly sized SSTables that triggers a compaction.
    pub inputs_min: usize,
    /// Tiered: maximum number of SSTables per compaction.
    pub inputs_max: usize,
    /// Tiered: size below which all SSTables belong to the same tier.
    pub small_bytes: u64,
    /// Percentage of purgeable entries at which an SSTable is compacted just to purge them.
    pub purge_percent: u64,
    /// Number of a table's immutable memtables awaiting a flush at which writes to it are rejected as
    /// overloaded.
    pub frozen_max: usize,
    /// Disk space that must remain free after a compaction has written its output, in bytes. It is at most 2 % of
    /// the disk, unless that is less than 4 MiB.
    pub margin_bytes: u64,
}

impl Default for CompactionOptions {
    fn default() -> CompactionOptions {
        CompactionOptions {
            level0_min: 8,
            level0_max: 48,
            level0_percent: 25,
            level_base_bytes: 256 << 20,
            level_factor: 10,
            file_bytes: 64 << 20,
            inputs_min: 4,
            inputs_max: 32,
            small_bytes: 4 << 20,
            purge_percent: 20,
            frozen_max: 6,
            margin_bytes: 64 << 20,
        }
    }
}

/// Storage options of one table.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TableOptions {
    /// Directory of the table's SSTables, relative to the data directory: `tables/<keyspace>/<table>`.
    pub dir: String,
    /// Compression of SSTable blocks. Each block records its own codec, so this can be changed at any time.
    pub compression: Compression,
    /// Compaction strategy, which can be changed at any time.
    pub compaction: Compaction,
    /// Table definition supplied by the caller, which the engine does not interpret. It is stored in
    /// snapshots, for tools that have only the files, and can be changed at any time.
    pub definition: String,
    /// Ids of the dropped columns, in ascending order. Flushes, compactions and [`crate::Engine::scan`]
    /// [remove their data](dunlin_types::record::trim::trim_dropped).
    pub dropped_columns: Vec<ColumnId>,
}

/// Sources that a read may use, like RocksDB's `read_tier` and `fill_cache`. The mode never changes the
/// result of a read that succeeds.
///
/// A read that fails with [`crate::EngineError::WouldBlock`] must be repeated as a whole in a mode that
/// [waits](ReadMode::waits). Loading the block and repeating the read in the same mode may never succeed,
/// because the block cache does not accept every block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadMode {
    /// Uses the memtables, the block cache, and top-level indexes that are loaded. Makes no system call.
    Memory,
    /// Like [`ReadMode::Memory`], but also reads from open files what is in the page cache, and adds it to the
    /// block cache. The kernel may sleep briefly during such a read, so the caller must hold no lock.
    PageCache,
    /// Waits for the disk, and adds the blocks that it reads to the block cache.
    Blocking,
    /// Waits for the disk, adds only index partitions to the block cache, and does not count as a use of anything in it.
    Background,
}

impl ReadMode {
    /// Returns whether a read in this mode may wait for the disk, and so never fails with
    /// [`crate::EngineError::WouldBlock`].
    pub fn waits(self) -> bool {
        matches!(self, ReadMode::Blocking | ReadMode::Background)
    }
}
