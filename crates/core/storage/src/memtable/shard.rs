//! One shard of a memtable: the entries of a range of tokens, under one lock.

use super::arena::{Arena, ArenaAddress, ChunkPool, EntryPositions};
use super::key_index::KeyIndex;
use super::large::{LARGE_FROM_BYTES, LargeRecord, is_operand};
use super::token_cursor::{TokenEntries, TokenKeys};
use super::token_map::{TokenMap, TokenSlot};
use crate::error::EngineError;
use bytes::Bytes;
use dunlin_types::Token;
use dunlin_types::codec::DecodeError;
use dunlin_types::record::CheckedEntry;
use dunlin_types::record::raw::{JoinResult, RecordView};
use std::cell::RefCell;

/// Estimated B-tree overhead per entry, assuming that nodes are two thirds full on average.
const TREE_BYTES: u64 = ((size_of::<u64>() + size_of::<TokenSlot>()) * 3 / 2 + 4) as u64;
/// Name used in place of a file path in errors about memtable data.
const NAME: &str = "the memtable";

thread_local! {
    /// Per-thread buffer for merging records. Allocating costs more than copying.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Effect of a merge on the entry of its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MergeEffect {
    Inserted,
    /// The record has changed, or has a further operand.
    Updated,
    Unchanged,
}

#[derive(Default)]
pub(crate) struct Shard {
    tree: TokenMap,
    indexes: Vec<KeyIndex>,
    index_bytes: u64,
    entries: u64,
    pub(super) arena: Arena,
}

impl Shard {
    /// Returns the memory used in bytes, including overhead.
    pub(super) fn bytes(&self) -> u64 {
        self.arena.bytes() + self.entries * TREE_BYTES + self.index_bytes
    }

    pub(super) fn token_count(&self) -> u64 {
        self.tree.count()
    }

    #[inline]
    pub(crate) fn entries(&self, token: Token) -> Option<TokenEntries<'_>> {
        self.tree.get(token).map(|slot| self.resolve(token, slot))
    }

    pub(super) fn range(&self, first: Token, last: Token) -> impl Iterator<Item = TokenEntries<'_>> {
        self.tree.range(first, last).map(|(token, slot)| self.resolve(*token, slot))
    }

    fn resolve<'a>(&'a self, token: Token, slot: &'a TokenSlot) -> TokenEntries<'a> {
        let keys = match slot {
            TokenSlot::One(at) => TokenKeys::One(at),
            TokenSlot::Many(number) => TokenKeys::Many(&self.indexes[*number as usize]),
        };
        TokenEntries { token, arena: &self.arena, keys }
    }

    /// Merges a record that is not a bundle.
    pub(super) fn merge(
        &mut self,
        pool: &ChunkPool,
        token: Token,
        key: &[u8],
        record: &CheckedEntry<'_>,
        positions: EntryPositions,
    ) -> Result<MergeEffect, EngineError> {
        let Shard { tree, indexes, index_bytes, entries, arena } = self;
        let full = |arena: &Arena| EngineError::Overloaded { bytes: arena.bytes() };
        let mut store = |arena: &mut Arena, found: Option<ArenaAddress>| match found {
            Some(at) => SCRATCH
                .with_borrow_mut(|scratch| merge_entry(arena, pool, at, positions, key, record, scratch)),
            None => insert_entry(arena, pool, positions, key, record)
                .inspect(|_| *entries += 1)
                .map(|at| (at, MergeEffect::Inserted))
                .ok_or_else(|| full(arena)),
        };

        let slot = match tree.find_mut(token) {
            Ok(slot) => slot,
            Err(place) => {
                tree.insert(place, token, TokenSlot::One(store(arena, None)?.0));
                return Ok(MergeEffect::Inserted);
            }
        };

        let number = match *slot {
            TokenSlot::One(at) if arena.key(at) == key => {
                let (at, effect) = store(arena, Some(at))?;
                *slot = TokenSlot::One(at);
                return Ok(effect);
            }
            TokenSlot::One(at) => {
                // A token gets an index only with its second key.
                let number = u32::try_from(indexes.len()).map_err(|_| full(arena))?;
                let first = RecordView::parse(arena.record(at, &arena.header(at))).map_err(corrupt)?;
                indexes.push(KeyIndex::new(arena, at, &first));
                *index_bytes += KeyIndex::BYTES_MIN + key.len() as u64;
                *slot = TokenSlot::Many(number);
                number
            }
            TokenSlot::Many(number) => number,
        };

        let index = &mut indexes[number as usize];
        let place = index.find(arena, key);
        let (at, effect) = store(arena, place.found)?;
        index.put(arena, place, at, &record.view);
        Ok(effect)
    }
}

fn corrupt(error: DecodeError) -> EngineError {
    EngineError::corrupt(NAME, error.offset as u64, error.what)
}

/// Appends the entry of a new key. Returns `None` if the arena is full.
#[inline]
fn insert_entry(
    arena: &mut Arena,
    pool: &ChunkPool,
    positions: EntryPositions,
    key: &[u8],
    record: &CheckedEntry<'_>,
) -> Option<ArenaAddress> {
    if record.bytes.len() < LARGE_FROM_BYTES {
        return arena.push(pool, positions, key, record.bytes);
    }
    let at = arena.push(pool, positions, key, &[])?;
    let mut header = arena.header(at);
    arena.attach(&mut header, LargeRecord::new(record.to_shared(), &record.view));
    arena.set_header(at, &header);
    Some(at)
}

/// Merges a record into an existing entry. Returns the entry's address, which changes if it is relocated.
#[expect(clippy::cast_possible_truncation, reason = "a record is smaller than 4 GiB")]
fn merge_entry(
    arena: &mut Arena,
    pool: &ChunkPool,
    at: ArenaAddress,
    positions: EntryPositions,
    key: &[u8],
    record: &CheckedEntry<'_>,
    scratch: &mut Vec<u8>,
) -> Result<(ArenaAddress, MergeEffect), EngineError> {
    let mut header = arena.header(at);
    // Raised even if the stored record wins the merge, and never lowered by a buffered write: readers must
    // wait for every synced write that the entry covers.
    header.positions.visible = header.positions.visible.max(positions.visible);

    if arena.large(&header).is_none()
        && let stored = arena.record(at, &header)
        && (stored.len().max(record.bytes.len()) >= LARGE_FROM_BYTES || is_operand(stored, record))
    {
        let view = RecordView::parse(stored).map_err(corrupt)?;
        let large = LargeRecord::new(Bytes::copy_from_slice(stored), &view);
        arena.attach(&mut header, large);
    }

    if arena.large(&header).is_some() {
        let has_changed = arena.merge_large(&header, record).map_err(corrupt)?;
        if has_changed {
            header.positions.changed = positions.changed;
        }
        arena.set_header(at, &header);
        return Ok((at, if has_changed { MergeEffect::Updated } else { MergeEffect::Unchanged }));
    }

    let stored = arena.record(at, &header);
    let new: &[u8] = match record.join_into(stored, scratch).map_err(corrupt)? {
        JoinResult::Second if record.bytes != stored => record.bytes,
        JoinResult::New if scratch != stored => scratch,
        _ => {
            arena.set_header(at, &header);
            return Ok((at, MergeEffect::Unchanged));
        }
    };

    header.positions.changed = positions.changed;
    let moved = if new.len() > header.capacity as usize {
        let full = EngineError::Overloaded { bytes: arena.bytes() };
        arena.push(pool, header.positions, key, new).ok_or(full)?
    } else {
        arena.set_record(at, &header, new);
        header.record_bytes = new.len() as u32;
        arena.set_header(at, &header);
        at
    };

    Ok((moved, MergeEffect::Updated))
}
