//! What a read sees of a table: its memtables, and its SSTables by level.

use super::redundant::RedundantVersions;
use crate::LogPosition;
use crate::compaction::{CompactionPlan, LEVEL_MAX};
use crate::cursor::{ConcatCursor, Cursor};
use crate::error::EngineError;
use crate::manifest::Removals;
use crate::memtable::{Memtable, TokenEntries};
use crate::options::{CompactionOptions, ReadMode};
use crate::sstable::SsTable;
use crate::terms::{TermExtractor, TermExtractors};
use dunlin_types::schema::{ColumnId, IndexId, TimeWindow};
use dunlin_types::{Token, TokenRange};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of time windows that count like one SSTable towards a write stall.
const WINDOWS_PER_SSTABLE: usize = 8;

/// Immutable memtable awaiting a flush.
#[derive(Clone)]
pub(crate) struct FrozenMemtable {
    pub(crate) memtable: Arc<Memtable>,
    /// Upper bound of the log positions of the memtable's writes.
    pub(crate) end: LogPosition,
}

/// Immutable view of a table's memtables and SSTables (RocksDB's SuperVersion). Invariant: every accepted
/// write that is not in `sstables` is in a memtable.
#[derive(Clone)]
pub(crate) struct LsmState {
    pub(crate) active: Arc<Memtable>,
    /// Immutable memtables, oldest first.
    pub(crate) frozen: Vec<FrozenMemtable>,
    pub(crate) sstables: SstLevels,
    pub(crate) removals: Removals,
    /// The table's secondary indexes; `None` until they are set after a start.
    pub(crate) indexes: Option<TermExtractors>,
    /// Ids of the dropped columns, in ascending order.
    pub(crate) dropped_columns: Arc<[ColumnId]>,
    /// Present if the table has time windows. It must be recounted when `sstables` changes.
    pub(crate) windows: Option<WindowCounts>,
    pub(crate) redundant: RedundantVersions,
}

/// Distribution of the intact sorted runs of level 0 over time windows.
#[derive(Clone, Copy)]
pub(crate) struct WindowCounts {
    pub(crate) window: TimeWindow,
    /// Number of windows that have an SSTable.
    pub(crate) used: usize,
    /// Highest number of sorted runs in one window.
    fullest: usize,
}

impl WindowCounts {
    pub(crate) fn new(window: TimeWindow, sstables: &SstLevels) -> WindowCounts {
        let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
        for run in sstables.intact_level0() {
            let intact = run.iter().filter(|s| !s.is_corrupt());
            let written_max = intact.map(|s| s.statistics.written_max).max().unwrap_or_default();
            *counts.entry(window.index(written_max)).or_default() += 1;
        }
        WindowCounts { window, used: counts.len(), fullest: counts.into_values().max().unwrap_or(0) }
    }
}

impl LsmState {
    /// Returns the number of sorted runs that await compaction, which `level0_max` limits.
    pub(crate) fn level0_backlog(&self) -> usize {
        match self.windows {
            Some(counts) => counts.fullest.max(counts.used / WINDOWS_PER_SSTABLE),
            None => self.sstables.level0().len(),
        }
    }

    /// Rejects writes (write stall) while too many memtables await a flush or too many SSTables await
    /// compaction.
    #[inline]
    pub(crate) fn admit(&self, options: &CompactionOptions) -> Result<(), EngineError> {
        if self.frozen.len() >= options.frozen_max {
            return Err(EngineError::Overloaded {
                bytes: self.frozen.iter().map(|f| f.memtable.bytes()).sum(),
            });
        }
        // Corrupt SSTables do not count: they need a scrub, and compaction cannot remove them.
        let intact = || self.sstables.intact_level0();
        if self.level0_backlog() < options.level0_max || intact().count() < options.level0_max {
            return Ok(());
        }
        Err(EngineError::Overloaded { bytes: intact().flatten().map(|s| s.file_bytes).sum() })
    }

    pub(crate) fn extractors(&self) -> &[Arc<dyn TermExtractor>] {
        self.indexes.as_deref().unwrap_or_default()
    }

    pub(crate) fn extractor(&self, id: IndexId) -> Option<&dyn TermExtractor> {
        self.extractors().iter().find(|index| index.id() == id).map(Arc::as_ref)
    }

    pub(crate) fn index_ids(&self) -> impl Iterator<Item = IndexId> {
        self.extractors().iter().map(|index| index.id())
    }

    /// Returns the SSTables whose secondary indexes differ from the table's, with their levels.
    pub(crate) fn to_reindex(&self) -> impl Iterator<Item = (u8, &Arc<SsTable>)> {
        self.sstables.iter().filter(|(_, s)| self.indexes.is_some() && !s.has_exactly(self.index_ids()))
    }

    /// Returns the table with only the SSTables that `keep` accepts.
    pub(super) fn with_sstables(&self, keep: impl Fn(&SsTable) -> bool) -> LsmState {
        let mut state = self.clone();
        let SstLevels { level0, deeper } = &mut state.sstables;
        for run in level0.iter_mut().chain(deeper) {
            run.retain(|sstable| keep(sstable));
        }
        state
    }

    /// Returns whether any memtable holds a version of a key.
    pub(crate) fn memtables_contain(&self, token: Token, key: &[u8]) -> bool {
        self.memtables().any(|m| m.get(token, key, |_, _| ()).is_some())
    }

    /// Returns the memtables, newest first.
    pub(crate) fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(self.frozen.iter().rev().map(|f| &f.memtable))
    }

    /// Calls `read` with a token's entries in each memtable that has any. Writers wait meanwhile, so `read` must
    /// not read a file.
    pub(crate) fn with_memtable_entries<R>(
        &self,
        token: Token,
        read: impl FnOnce(&[TokenEntries<'_>]) -> R,
    ) -> R {
        let shards: SmallVec<_, 4> = self.memtables().filter_map(|memtable| memtable.lock(token)).collect();
        let entries: SmallVec<_, 4> = shards.iter().filter_map(|shard| shard.entries(token)).collect();
        read(&entries)
    }
}

/// SSTables that are disjoint and sorted by token.
pub(crate) type SortedRun = Vec<Arc<SsTable>>;

/// SSTables of a table, grouped into sorted runs.
#[derive(Clone, Default)]
pub(crate) struct SstLevels {
    /// The runs of level 0, oldest first.
    level0: Vec<SortedRun>,
    /// Levels 1 and deeper, each of which is one run.
    deeper: [SortedRun; LEVEL_MAX as usize],
}

impl SstLevels {
    /// Groups SSTables by level and sorted run. An SSTable that overlaps another in its level goes to level 0, where it
    /// may have a run of its own. So does one with an unknown token range, which would otherwise displace all others.
    pub(crate) fn new(sstables: impl IntoIterator<Item = (u8, Arc<SsTable>)>) -> SstLevels {
        let mut sorted = Vec::from_iter(sstables);
        sorted.sort_by_key(|(_, s)| (s.statistics.first, s.sequence));

        let mut deeper: [SortedRun; LEVEL_MAX as usize] = Default::default();
        let mut level0 = Vec::new();
        for (level, sstable) in sorted {
            let index = level.min(LEVEL_MAX).checked_sub(1).filter(|_| sstable.has_known_range());
            match index.map(|index| &mut deeper[usize::from(index)]) {
                Some(run) if run.last().is_none_or(|last| precedes(last, &sstable)) => run.push(sstable),
                Some(_) => {
                    tracing::warn!(
                        file = sstable.path,
                        "SSTable overlaps another in its level; treating it as level 0"
                    );
                    level0.push(sstable);
                }
                None => level0.push(sstable),
            }
        }

        // The sort is stable, so each run stays in token order.
        level0.sort_by_key(|s| s.run);
        let level0 = level0.chunk_by(|a, b| a.run == b.run && precedes(a, b)).map(<[_]>::to_vec).collect();
        SstLevels { level0, deeper }
    }

    /// Iterates over the sorted runs with their levels. Those of the levels above 0 may be empty.
    pub(crate) fn runs(&self) -> impl Iterator<Item = (u8, &SortedRun)> {
        self.level0.iter().map(|run| (0, run)).chain((1..).zip(&self.deeper))
    }

    /// Iterates over all SSTables with their levels.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u8, &Arc<SsTable>)> {
        self.runs().flat_map(|(level, run)| run.iter().map(move |s| (level, s)))
    }

    /// Iterates over all SSTables.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<SsTable>> {
        self.level0.iter().chain(&self.deeper).flatten()
    }

    pub(crate) fn len(&self) -> usize {
        self.runs().map(|(_, run)| run.len()).sum()
    }

    pub(crate) fn level0(&self) -> &[SortedRun] {
        &self.level0
    }

    /// Returns the sorted runs of level 0 that have an SSTable which is not corrupt.
    pub(crate) fn intact_level0(&self) -> impl Iterator<Item = &SortedRun> {
        self.level0.iter().filter(|run| run.iter().any(|s| !s.is_corrupt()))
    }

    /// Returns the SSTables that a plan compacts, with their levels.
    pub(crate) fn inputs_of(&self, plan: &CompactionPlan) -> Vec<(u8, Arc<SsTable>)> {
        let is_named = |sstable: &Arc<SsTable>| plan.inputs.binary_search(&sstable.sequence).is_ok();
        let mut inputs = Vec::new();
        for (level, run) in self.runs() {
            let is_whole = level == 0 && !plan.reason.takes_one_sstable() && run.iter().any(is_named);
            let taken = run.iter().filter(|s| is_named(s) || (is_whole && !s.is_corrupt()));
            inputs.extend(taken.map(|s| (level, s.clone())));
        }
        debug_assert_eq!(
            inputs.iter().filter(|(_, s)| is_named(s)).count(),
            plan.inputs.len(),
            "only running jobs remove SSTables"
        );
        inputs
    }

    /// Returns the SSTables whose token range contains `token`, at most one of each sorted run: level 0 newest first,
    /// then the deeper levels.
    pub(crate) fn covering(&self, token: Token) -> impl Iterator<Item = &Arc<SsTable>> {
        let runs = self.level0.iter().rev().chain(&self.deeper);
        let next = runs.filter_map(move |run| run.get(run.partition_point(|s| s.statistics.last < token)));
        next.filter(move |s| s.statistics.first <= token)
    }

    /// Returns those of [`SstLevels::covering`] whose Bloom filter does not rule out `token`, or the partition of
    /// `key` if that is given.
    #[inline]
    pub(crate) fn to_search(
        &self,
        token: Token,
        key: Option<&[u8]>,
        mode: ReadMode,
    ) -> impl Iterator<Item = &Arc<SsTable>> {
        self.covering(token).filter(move |sstable| sstable.may_contain(token, key, mode))
    }
}

/// Returns whether all tokens of `a` are lower than those of `b`.
pub(super) fn precedes(a: &SsTable, b: &SsTable) -> bool {
    a.statistics.last < b.statistics.first
}

/// Returns cursors that together read all SSTables with tokens in `range`, each through the cursor that `create`
/// returns for it.
pub(super) fn sstable_cursors<'a, C: Cursor + 'a>(
    sstables: &'a SstLevels,
    range: TokenRange,
    mode: ReadMode,
    create: impl Fn(&'a Arc<SsTable>) -> C + Copy + Send + 'a,
) -> Vec<Box<dyn Cursor + 'a>> {
    let mut cursors = Vec::with_capacity(8);
    let boxed = |sstable| -> Box<dyn Cursor + 'a> { Box::new(create(sstable)) };
    let TokenRange { first, last } = range;

    if first == last {
        // The Bloom filters have every token, so they apply to a scan of one token.
        cursors.extend(sstables.to_search(last, None, mode).map(boxed));
        return cursors;
    }

    for (_, run) in sstables.runs() {
        let run = &run[run.partition_point(|s| s.statistics.last < first)..];
        match &run[..run.partition_point(|s| s.statistics.first <= last)] {
            [] => {}
            [only] => cursors.push(boxed(only)),
            several => cursors.push(Box::new(ConcatCursor::new(several.iter().map(create)))),
        }
    }
    cursors
}
