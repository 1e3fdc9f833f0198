//! What a read sees of a table: its memtables, and its SSTables by level.

use crate::LogPosition;
use crate::compaction::LEVEL_MAX;
use crate::cursor::{ConcatCursor, Cursor};
use crate::manifest::Removals;
use crate::memtable::{Memtable, TokenEntries};
use crate::options::ReadMode;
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
}

/// Distribution of the intact SSTables of level 0 over time windows.
#[derive(Clone, Copy)]
pub(crate) struct WindowCounts {
    pub(crate) window: TimeWindow,
    /// Number of windows that have an SSTable.
    pub(crate) used: usize,
    /// Highest number of SSTables in one window.
    fullest: usize,
}

impl WindowCounts {
    pub(crate) fn new(window: TimeWindow, sstables: &SstLevels) -> WindowCounts {
        let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
        for sstable in sstables.intact_level0() {
            *counts.entry(window.index(sstable.statistics.written_max)).or_default() += 1;
        }
        WindowCounts { window, used: counts.len(), fullest: counts.into_values().max().unwrap_or(0) }
    }
}

impl LsmState {
    /// Returns the number of SSTables that await compaction, which `level0_max` limits.
    pub(crate) fn level0_backlog(&self) -> usize {
        match self.windows {
            Some(counts) => counts.fullest.max(counts.used / WINDOWS_PER_SSTABLE),
            None => self.sstables.level0().len(),
        }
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
        for level in &mut state.sstables.levels {
            level.retain(|sstable| keep(sstable));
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
        let shards: SmallVec<[_; 4]> = self.memtables().filter_map(|memtable| memtable.lock(token)).collect();
        let entries: SmallVec<[_; 4]> = shards.iter().filter_map(|shard| shard.entries(token)).collect();
        read(&entries)
    }
}

/// SSTables of a table, grouped by level. Invariant: in levels 1 and deeper they are disjoint and sorted by
/// token; level 0 is sorted by sequence number, oldest first.
#[derive(Clone, Default)]
pub(crate) struct SstLevels {
    levels: [Vec<Arc<SsTable>>; LEVEL_MAX as usize + 1],
}

impl SstLevels {
    /// Groups SSTables by level. An SSTable that overlaps another in its level goes to level 0, where overlap
    /// is allowed. So does one with an unknown token range, which would otherwise displace all others.
    pub(crate) fn new(sstables: impl IntoIterator<Item = (u8, Arc<SsTable>)>) -> SstLevels {
        let mut levels = SstLevels::default();
        for (level, sstable) in sstables {
            let level = if sstable.has_known_range() { level } else { 0 };
            levels.levels[usize::from(level.min(LEVEL_MAX))].push(sstable);
        }

        let (level0, deeper) = levels.levels.split_at_mut(1);
        for level in deeper {
            level.sort_by_key(|s| (s.statistics.first, s.sequence));
            let mut last: Option<Token> = None;
            level.retain(|sstable| {
                let disjoint = last.is_none_or(|last| last < sstable.statistics.first);
                if disjoint {
                    last = Some(sstable.statistics.last);
                } else {
                    tracing::warn!(
                        file = sstable.path,
                        "SSTable overlaps another in its level; treating it as level 0"
                    );
                    level0[0].push(sstable.clone());
                }
                disjoint
            });
        }

        level0[0].sort_by_key(|s| s.sequence);
        levels
    }

    /// Iterates over all SSTables with their levels.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u8, &Arc<SsTable>)> {
        (0u8..).zip(&self.levels).flat_map(|(level, all)| all.iter().map(move |s| (level, s)))
    }

    /// Iterates over all SSTables.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<SsTable>> {
        self.levels.iter().flatten()
    }

    pub(crate) fn len(&self) -> usize {
        self.levels.iter().map(Vec::len).sum()
    }

    pub(crate) fn level0(&self) -> &[Arc<SsTable>] {
        &self.levels[0]
    }

    pub(crate) fn intact_level0(&self) -> impl Iterator<Item = &Arc<SsTable>> {
        self.level0().iter().filter(|s| !s.is_corrupt())
    }

    /// Returns the SSTables whose token range contains `token`: level 0 newest first, then at most one per
    /// deeper level.
    pub(crate) fn covering(&self, token: Token) -> impl Iterator<Item = &Arc<SsTable>> {
        let (level0, deeper) = self.levels.split_at(1);
        let at = move |level: &'_ [Arc<SsTable>]| level.partition_point(|s| s.statistics.last < token);
        let holds = move |s: &&Arc<SsTable>| s.tokens().contains(token);
        let deeper = deeper.iter().filter_map(move |level| level.get(at(level)));
        level0[0].iter().rev().chain(deeper).filter(holds)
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

    // Level 0 SSTables may overlap, so each needs its own cursor. Deeper levels need only one each.
    cursors.extend(sstables.level0().iter().filter(|s| s.tokens().overlaps(range)).map(boxed));
    for level in &sstables.levels[1..] {
        let level = &level[level.partition_point(|s| s.statistics.last < first)..];
        let level = &level[..level.partition_point(|s| s.statistics.first <= last)];
        if !level.is_empty() {
            cursors.push(Box::new(ConcatCursor::new(level.iter().map(create))));
        }
    }
    cursors
}
