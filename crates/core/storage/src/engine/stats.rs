//! Engine and table statistics.

use super::Engine;
use super::jobs::{BackgroundJobs, RunningJob};
use super::table::LsmTable;
use crate::commit_log::LogStatistics;
use crate::error::EngineError;
use crate::options::ReadMode;
use crate::sstable::PartitionSize;
use dunlin_types::{Hlc, TableId, Token};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Point-in-time statistics of the engine. Event counters start at zero when the engine is opened.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EngineStats {
    /// Commit log statistics.
    pub log: LogStatistics,
    /// Size of all memtables, including immutable ones, in bytes.
    pub memtable_bytes: u64,
    /// Number of completed flushes.
    pub flushes: u64,
    /// SSTable bytes written by flushes.
    pub bytes_flushed: u64,
    /// Number of completed compactions.
    pub compactions: u64,
    /// SSTable bytes written by compactions.
    pub bytes_compacted: u64,
    /// Number of compactions deferred for lack of disk space.
    pub compactions_deferred: u64,
    /// Number of checkpoints of the observer's state that could not be written.
    pub checkpoints_failed: u64,
    /// Running flushes and compactions.
    pub running: Vec<RunningJob>,
    /// Bytes in the block cache, including the top-level indexes.
    pub cache_bytes: u64,
    /// Number of block cache hits.
    pub cache_hits: u64,
    /// Number of blocks read from a file into the block cache.
    pub cache_misses: u64,
    /// Partitions of indexes and Bloom filters that were read from a file into the block cache.
    pub index_cache_misses: u64,
    /// Number of descriptors of SSTables that are kept open.
    pub open_files: u64,
    /// Number of SSTable lookups avoided by the Bloom filter or token range.
    pub filtered: u64,
    /// Number of SSTable lookups that passed the Bloom filter and searched a block.
    pub unfiltered: u64,
    /// Number of blocks that failed verification.
    pub corrupt_blocks: u64,
    /// Reason why writes are rejected, if they are; see [`Engine::failure`].
    pub failure: Option<String>,
    /// Per-table statistics, sorted by table id.
    pub tables: Vec<TableStats>,
}

/// Storage statistics of one table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TableStats {
    /// Table id.
    pub table: TableId,
    /// Bytes in memtables.
    pub memtable_bytes: u64,
    /// Entries in memtables.
    pub memtable_entries: u64,
    /// Number of immutable memtables awaiting a flush.
    pub flushes_pending: u64,
    /// Number of SSTables.
    pub sstables: u64,
    /// Number of sorted runs in level 0, which may overlap. Writes are rejected when there are too many.
    pub sstables_level0: u64,
    /// Estimated pending compaction bytes.
    pub bytes_pending: u64,
    /// SSTable bytes written by flushes since startup.
    pub bytes_flushed: u64,
    /// SSTable bytes written by compactions since startup. The table's write amplification, excluding the
    /// commit log, is `(bytes_compacted + bytes_flushed) / bytes_flushed`.
    pub bytes_compacted: u64,
    /// Number of SSTables with a block that failed verification.
    pub sstables_corrupt: u64,
    /// Number of SSTables that lack a secondary index, or have one that is dropped or corrupt.
    pub sstables_to_reindex: u64,
    /// Total size of the table's SSTables, in bytes.
    pub sstable_bytes: u64,
    /// Number of entries in SSTables. A key counts once per SSTable that contains it.
    pub sstable_entries: u64,
    /// Number of SSTable entries that consist only of tombstones.
    pub tombstones: u64,
    /// Number of SSTable entries that are tombstones or will be dead once their values expire.
    pub dead_or_expiring: u64,
    /// Write timestamp of the oldest tombstone in the SSTables; `None` if there is none.
    pub tombstone_oldest: Option<Hlc>,
    /// Memory of the SSTables' top-level indexes, which the block cache cannot evict, in bytes.
    pub pinned_bytes: u64,
}

impl Engine {
    /// Returns the highest level 0 SSTable count of any table, or of any of its time windows. Much cheaper than
    /// [`Engine::stats`].
    pub fn max_level0_sstables(&self) -> usize {
        self.tables.load().values().map(|t| t.state().level0_backlog()).max().unwrap_or(0)
    }

    /// Returns the current statistics. Waits for the disk for at most a second, and then omits the running jobs.
    pub fn stats(&self) -> EngineStats {
        self.report_on_jobs(|jobs| self.stats_with(jobs))
    }

    /// Calls `report` with the background jobs, or with none if they stay locked. A table drop or a scrub holds that
    /// lock across an fsync, and a node must still report its status when that never ends.
    pub(super) fn report_on_jobs<T>(&self, report: impl FnOnce(&BackgroundJobs) -> T) -> T {
        match self.jobs.try_lock_for(Duration::from_secs(1)) {
            Some(jobs) => report(&jobs),
            None => report(&BackgroundJobs::default()),
        }
    }

    fn stats_with(&self, jobs: &BackgroundJobs) -> EngineStats {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        EngineStats {
            log: self.log.statistics(),
            memtable_bytes: count(&self.memtable_bytes),
            flushes: count(&self.counters.flushes),
            bytes_flushed: count(&self.counters.bytes_flushed),
            compactions: count(&self.counters.compactions),
            bytes_compacted: count(&self.counters.bytes_compacted),
            compactions_deferred: count(&self.counters.compactions_deferred),
            checkpoints_failed: count(&self.counters.checkpoints_failed),
            running: jobs.report(),
            cache_bytes: self.shared.cache.weight(),
            cache_hits: self.shared.cache.hits.get(),
            cache_misses: self.shared.cache.misses.get(),
            index_cache_misses: self.shared.index_cache.misses.get(),
            open_files: self.shared.files.as_ref().map_or(0, |files| files.cache.weight()),
            filtered: self.shared.filtered.get(),
            unfiltered: self.shared.passed.get(),
            corrupt_blocks: count(&self.shared.corrupt),
            failure: self.log.failure().map(|reason| reason.to_string()),
            tables: self
                .tables
                .load()
                .values()
                .map(|t| table_stats(t, self.pending_bytes(t, jobs)))
                .collect(),
        }
    }

    /// Returns the paths, relative to the data directory, of the SSTables whose token range contains `token`,
    /// newest first.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn sstables_covering(&self, table: TableId, token: Token) -> Result<Vec<String>, EngineError> {
        let state = self.table(table)?.state();
        Ok(state.sstables.covering(token).map(|s| s.path.clone()).collect())
    }

    /// Returns how many SSTables a read of `token` must search, after token range and Bloom filter checks.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn sstables_to_read(&self, table: TableId, token: Token) -> Result<usize, EngineError> {
        Ok(self.table(table)?.state().sstables.to_search(token, None, ReadMode::Background).count())
    }

    /// Estimates the number of partitions of a table and their uncompressed size in bytes, without disk access. A
    /// partition, even a deleted one, counts once for each memtable and SSTable that has a part of it.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn table_size(&self, table: TableId) -> Result<(u64, u64), EngineError> {
        let state = self.table(table)?.state();
        let memtables = state.memtables().map(|m| (m.token_count(), m.bytes()));
        let sstables = state.sstables.all().map(|s| &s.statistics);
        let sstables = sstables.map(|s| (u64::from(s.tokens), s.key_bytes.saturating_add(s.record_bytes)));
        Ok(memtables.chain(sstables).fold((0, 0), |sum, part| (sum.0 + part.0, part.1.saturating_add(sum.1))))
    }

    /// Returns up to `limit` of the largest partitions in a table's SSTables, largest first.
    ///
    /// The sizes are lower bounds: each SSTable contributes its 16 largest partitions of more than one record,
    /// and nothing if its index cannot be read in `mode`.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn largest_partitions(
        &self,
        table: TableId,
        limit: usize,
        mode: ReadMode,
    ) -> Result<Vec<PartitionSize>, EngineError> {
        let state = self.table(table)?.state();
        let mut sums = BTreeMap::new();
        for part in state.sstables.all().flat_map(|s| s.largest_partitions(mode).unwrap_or_default()) {
            let add = |sum: &mut PartitionSize| {
                sum.records = sum.records.saturating_add(part.records);
                sum.bytes = sum.bytes.saturating_add(part.bytes);
            };
            sums.entry(&part.key).and_modify(add).or_insert_with(|| part.clone());
        }
        let mut largest: Vec<_> = sums.into_values().collect();
        largest.sort_by_key(|partition| std::cmp::Reverse(partition.bytes));
        largest.truncate(limit);
        Ok(largest)
    }

    /// Returns the table and path, relative to the data directory, of each SSTable with a block that failed
    /// verification.
    pub fn corrupt_sstables(&self) -> Vec<(TableId, String)> {
        let of = |table: &Arc<LsmTable>| -> Vec<(TableId, String)> {
            let state = table.state();
            let corrupt = state.sstables.all().filter(|s| s.is_corrupt());
            corrupt.map(|s| (table.id, s.path.clone())).collect()
        };
        self.tables.load().values().flat_map(of).collect()
    }
}

fn table_stats(table: &LsmTable, bytes_pending: u64) -> TableStats {
    let state = table.state();
    let sstables = || state.sstables.all();
    TableStats {
        table: table.id,
        memtable_bytes: state.memtables().map(|m| m.bytes()).sum(),
        memtable_entries: state.memtables().map(|m| m.entries()).sum(),
        flushes_pending: state.frozen.len() as u64,
        sstables: state.sstables.len() as u64,
        sstables_level0: state.sstables.level0().len() as u64,
        bytes_pending,
        bytes_flushed: table.bytes_flushed.load(Ordering::Relaxed),
        bytes_compacted: table.bytes_compacted.load(Ordering::Relaxed),
        sstables_corrupt: sstables().filter(|s| s.is_corrupt()).count() as u64,
        sstables_to_reindex: state.to_reindex().count() as u64,
        sstable_bytes: sstables().map(|s| s.file_bytes).sum(),
        sstable_entries: sstables().map(|s| s.statistics.entries).sum(),
        tombstones: sstables().map(|s| s.statistics.tombstones).sum(),
        dead_or_expiring: sstables().map(|s| s.statistics.dead_or_expiring).sum(),
        tombstone_oldest: sstables()
            .filter(|s| s.statistics.tombstones > 0)
            .map(|s| s.statistics.tombstone_written_min)
            .min(),
        pinned_bytes: sstables().map(|s| s.pinned_bytes()).sum(),
    }
}
