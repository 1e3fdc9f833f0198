//! Memtable: writes that are not in an SSTable yet, in token order.
//!
//! It is sharded by the token's top bits, so iterating over the shards in order gives token order. Each shard
//! is a B-tree keyed only by the integer token, with keys and records in a separate arena: a skip list would
//! cost one cache miss per level. A token with several keys has an ordered index of its own. Records are
//! merged in place; one that outgrows its slot moves to the end of the arena. [`large`] records are
//! kept outside it, and may be merged lazily.

mod arena;
mod code_source;
mod cursor;
mod key_index;
mod large;
mod posting_scan;
mod postings;
mod shard;
mod token_cursor;
mod token_map;

pub(crate) use arena::{ChunkPool, EntryPositions};
pub(crate) use cursor::{BatchCursor, EntryBatch, MemtableCursor};
pub(crate) use large::LARGE_FROM_BYTES;
pub(crate) use posting_scan::MemtablePostingScan;
pub(crate) use token_cursor::{StoredRecord, TokenEntries};

use super::RwLock;
use super::atomic::{AtomicU64, Ordering};
use crate::LogPosition;
use crate::error::EngineError;
use crate::members::for_each_entry;
use crate::terms::TermExtractor;
use dunlin_types::record::CheckedEntry;
use dunlin_types::record::raw::floor_max;
use dunlin_types::schema::IndexId;
use dunlin_types::{CheckedRecord, Hlc, Micros, Token};
use postings::{MemtableIndex, RecordTerms, comparable_record};
use shard::{MergeEffect, Shard};
use smallvec::SmallVec;
use std::ops::Deref;
use std::sync::Arc;

const SHARD_BITS: u32 = 6;
const SHARDS: usize = 1 << SHARD_BITS;

pub(crate) struct Memtable {
    shards: Box<[RwLock<Shard>]>,
    /// Secondary indexes, sorted by id.
    indexes: Box<[MemtableIndex]>,
    pool: Arc<ChunkPool>,
    bytes: AtomicU64,
    entries: AtomicU64,
    /// Lower bound of the log positions of the memtable's writes; `u64::MAX` while it is empty.
    start: AtomicU64,
    /// Highest floor of a folded collection, in microseconds.
    floor_max: AtomicU64,
}

fn shard_of(token: Token) -> usize {
    (token.0 >> (u64::BITS - SHARD_BITS)) as usize
}

impl Memtable {
    /// Creates an empty memtable that allocates its memory from `pool` and returns it there when dropped.
    pub(crate) fn new(pool: &Arc<ChunkPool>) -> Memtable {
        Memtable {
            shards: (0..SHARDS).map(|_| RwLock::default()).collect(),
            indexes: Box::default(),
            pool: pool.clone(),
            bytes: AtomicU64::new(0),
            entries: AtomicU64::new(0),
            start: AtomicU64::new(u64::MAX),
            floor_max: AtomicU64::new(0),
        }
    }

    /// Creates an empty memtable with these secondary indexes that uses the same chunk pool.
    pub(crate) fn successor(&self, indexes: &[Arc<dyn TermExtractor>]) -> Memtable {
        let mut successor = Memtable::new(&self.pool);
        successor.indexes = indexes.iter().cloned().map(MemtableIndex::new).collect();
        successor
    }

    pub(crate) fn index_ids(&self) -> impl Iterator<Item = IndexId> {
        self.indexes.iter().map(|index| index.extractor.id())
    }

    /// Returns the memory used in bytes, including overhead.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn entries(&self) -> u64 {
        self.entries.load(Ordering::Relaxed)
    }

    /// Returns the number of distinct tokens.
    pub(crate) fn token_count(&self) -> u64 {
        self.shards.iter().map(|shard| shard.read().token_count()).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries() == 0
    }

    /// Returns a lower bound of the log positions of the memtable's writes, or `None` while it is empty.
    pub(crate) fn start(&self) -> Option<LogPosition> {
        let start = self.start.load(Ordering::Acquire);
        (start != u64::MAX).then_some(LogPosition(start))
    }

    /// Returns the highest floor of a folded collection; zero if there is none.
    pub(crate) fn floor_max(&self) -> Hlc {
        Micros(self.floor_max.load(Ordering::Acquire))
    }

    /// Merges a record into the memtable and returns the growth of [`Memtable::bytes`].
    /// The key and record must be within the engine's size limits. `logged` is the log position of the record's
    /// last byte; `visible` is the position that readers must wait for. `on_change` is called, under the lock, with
    /// each key and written record that may have changed an entry.
    ///
    /// The members of a bundle are merged under one acquisition of the lock, so readers see all or none
    /// (invariant R5).
    ///
    /// Fails if a bundle's key is no prefix, the stored record is corrupt, or the shard is full. Part of a bundle may
    /// then have been merged.
    pub(crate) fn merge(
        &self,
        token: Token,
        key: &[u8],
        record: &CheckedRecord<'_>,
        logged: LogPosition,
        visible: LogPosition,
        mut on_change: impl FnMut(&[u8], &[u8]),
    ) -> Result<u64, EngineError> {
        // An upper bound, so it may rise before the records are visible.
        if record.view().has_floor
            && let Some(floor) = record.entries().iter().filter_map(|entry| floor_max(entry.bytes)).max()
        {
            self.floor_max.fetch_max(floor.0, Ordering::AcqRel);
        }

        let mut shard = self.shards[shard_of(token)].write();
        let before = shard.bytes();
        let mut index_bytes = 0;
        for_each_entry(key, record, |key, record| {
            // Check with a plain load first, so that most writes avoid a contended read-modify-write.
            if self.start.load(Ordering::Relaxed) > logged.0 {
                self.start.fetch_min(logged.0, Ordering::AcqRel);
            }

            let positions = EntryPositions { visible, changed: logged };
            let effect = if self.indexes.is_empty() {
                shard.merge(&self.pool, token, key, record, positions)?
            } else {
                self.merge_indexed(&mut shard, token, key, record, positions, &mut index_bytes)?
            };
            if effect != MergeEffect::Unchanged {
                on_change(key, record.bytes);
            }
            // Counted under the lock: readers skip an empty memtable, and another writer of this key may
            // return as soon as the lock is released.
            if effect == MergeEffect::Inserted {
                self.entries.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        })?;

        let grown = shard.bytes() - before + index_bytes;
        drop(shard);
        if grown > 0 {
            self.bytes.fetch_add(grown, Ordering::Relaxed);
        }
        Ok(grown)
    }

    /// Merges a record that is not a bundle, updates the secondary indexes, and adds their growth to `index_bytes`.
    #[inline(never)]
    fn merge_indexed(
        &self,
        shard: &mut Shard,
        token: Token,
        key: &[u8],
        record: &CheckedEntry<'_>,
        positions: EntryPositions,
        index_bytes: &mut u64,
    ) -> Result<MergeEffect, EngineError> {
        let terms = |stored| self.indexes.iter().map(|index| index.terms(key, stored)).collect();
        let old: Option<SmallVec<RecordTerms, 2>> = comparable_record(shard, token, key).map(terms);
        let effect = shard.merge(&self.pool, token, key, record, positions)?;
        let compared = old.as_ref().and_then(|old| Some((old, comparable_record(shard, token, key)?)));
        for (number, index) in self.indexes.iter().enumerate() {
            *index_bytes += match compared {
                Some((old, merged)) => index.replace(token, key, &old[number], merged),
                None => index.replace(token, key, &RecordTerms::default(), record.bytes),
            };
        }
        Ok(effect)
    }

    /// Calls `visitor` with a key's encoded record and log position, if the key is present. `visitor` runs
    /// under the shard lock and must not access the memtable.
    pub(crate) fn get<R>(
        &self,
        token: Token,
        key: &[u8],
        visitor: impl FnOnce(&[u8], LogPosition) -> R,
    ) -> Option<R> {
        self.lock(token)?.entries(token)?.get(key).map(|(record, position)| visitor(record, position))
    }

    /// Locks the shard of a token for reading; `None` if the memtable is empty. Its writers wait meanwhile.
    #[inline]
    pub(crate) fn lock(&self, token: Token) -> Option<impl Deref<Target = Shard>> {
        (!self.is_empty()).then(|| self.shards[shard_of(token)].read())
    }
}

impl Drop for Memtable {
    fn drop(&mut self) {
        for shard in &mut self.shards {
            self.pool.recycle(&mut shard.get_mut().arena);
        }
    }
}
