//! Creation and removal of secondary indexes.
//!
//! There is no build state to save. Every flush and compaction writes the table's current indexes, and the memtables
//! and SSTables that have others are rewritten in the background, one at a time.

use super::Engine;
use super::table::LsmTable;
use crate::compaction::{CompactionCandidate, CompactionPlan, CompactionReason, choose_overlapping};
use crate::error::EngineError;
use crate::terms::TermExtractor;
use dunlin_types::TableId;
use dunlin_types::schema::IndexId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Size and build progress of a secondary index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct IndexStats {
    /// Size of the table's memtables and SSTables, in bytes.
    pub data_bytes: u64,
    /// Size of those that have the index, in bytes. Lookups scan the others.
    pub indexed_bytes: u64,
    /// Size of the index in the SSTables, in bytes.
    pub disk_bytes: u64,
    /// Number of postings in the SSTables.
    pub entries: u64,
}

impl IndexStats {
    /// Returns whether all memtables and SSTables have the index.
    pub fn is_built(&self) -> bool {
        self.indexed_bytes == self.data_bytes
    }
}

impl LsmTable {
    /// Returns `false` only if [`Engine::choose_for_indexes`] would pick nothing.
    pub(super) fn needs_index_compaction(&self) -> bool {
        self.stale_postings.compaction_due.load(Ordering::Relaxed)
            || self.state().to_reindex().next().is_some()
    }
}

impl Engine {
    /// Sets the secondary indexes of a table, which must have distinct ids. They can be used at once;
    /// [`Engine::maintenance`] builds the new ones and removes all others from the files.
    ///
    /// The engine does not store the extractors, so call this after every start. Until then, existing files keep
    /// their indexes, and new ones get none.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn set_indexes(
        &self,
        table: TableId,
        mut indexes: Vec<Arc<dyn TermExtractor>>,
    ) -> Result<(), EngineError> {
        indexes.sort_by_key(|index| index.id());
        self.table(table)?.set_indexes(indexes.into());
        Ok(())
    }

    /// Returns the statistics of an index, or `None` if it or the table is unknown. Does not wait for the disk.
    pub fn index_stats(&self, table: TableId, index: IndexId) -> Option<IndexStats> {
        let state = self.tables.load().get(&table)?.peek_state();
        state.extractor(index)?;
        let mut stats = IndexStats::default();
        for memtable in state.memtables() {
            let bytes = memtable.bytes();
            stats.data_bytes += bytes;
            stats.indexed_bytes += if memtable.index_ids().any(|id| id == index) { bytes } else { 0 };
        }
        for (_, sstable) in state.sstables.iter() {
            stats.data_bytes += sstable.file_bytes;
            if let Some(stored) = sstable.secondary_index(index) {
                stats.indexed_bytes += sstable.file_bytes;
                stats.disk_bytes += stored.file_bytes();
                stats.entries += stored.postings();
            }
        }
        Some(stats)
    }

    /// Freezes a memtable that has other indexes than its table, or that may make postings stale. Waits for earlier
    /// flushes, so that a series of schema changes cannot stall writes.
    pub(super) fn freeze_for_indexes(&self, table: &LsmTable) {
        let state = table.state();
        if !state.frozen.is_empty() {
            return;
        }
        let in_sstables = state.sstables.all().map(|s| s.statistics.entries);
        let entries = || in_sstables.fold(state.active.entries(), u64::saturating_add);
        if table.stale_postings.take_trigger(entries) {
            table.freeze(&self.log);
            table.stale_postings.compaction_due.store(true, Ordering::Release);
        } else if !state.active.index_ids().eq(state.index_ids()) {
            table.freeze(&self.log);
        }
    }

    /// Picks a compaction that builds or removes indexes, or else one that removes stale postings. No other
    /// compaction of the table may be running.
    pub(super) fn choose_for_indexes(
        &self,
        table: &LsmTable,
        candidates: &[CompactionCandidate],
    ) -> Option<CompactionPlan> {
        let state = table.state();
        let intact = state.to_reindex().filter(|(_, s)| !s.is_corrupt());
        // An SSTable for which the disk has no room must not hold up the others.
        if let Some((output_level, sstable)) = intact.min_by_key(|(_, s)| s.file_bytes) {
            let inputs = [sstable.sequence];
            return Some(CompactionPlan::rewrite(inputs, output_level, CompactionReason::Reindex));
        }

        let due = &table.stale_postings.compaction_due;
        if !due.load(Ordering::Acquire) {
            return None;
        }
        // The compaction needs the SSTable of the memtable that was frozen for it. That flush may still be running,
        // or have ended after the candidates were listed.
        let state = table.state();
        let listed: u64 = candidates.iter().map(|c| c.bytes).sum();
        if !state.frozen.is_empty() || state.sstables.all().map(|s| s.file_bytes).sum::<u64>() != listed {
            return None;
        }

        due.store(false, Ordering::Relaxed);
        choose_overlapping(candidates, table.strategy(), &self.options.compaction)
    }
}
