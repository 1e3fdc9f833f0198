//! Memtable: writes that are not in an SSTable yet, in token order.
//!
//! It is sharded by the token's top bits, so iterating over the shards in order gives token order. Each shard
//! is a B-tree keyed only by the integer token, with keys and records in a separate arena: a skip list would
//! cost one cache miss per level, and token collisions are very rare. Records are merged in place; one that
//! outgrows its slot moves to the end of the arena.

mod arena;
mod cursor;

pub(crate) use arena::ChunkPool;
pub(crate) use cursor::{MemtableCursor, SeekPosition};

use super::RwLock;
use super::atomic::{AtomicU64, Ordering};
use crate::LogPosition;
use crate::error::EngineError;
use arena::{Arena, ArenaAddress, ArenaEntryHeader, CHUNK_BYTES_MAX};
use dunlin_types::Token;
use dunlin_types::raw_record::{JoinResult, join};
use std::cell::RefCell;
use std::cmp::Ordering as Order;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

const SHARD_BITS: u32 = 6;
const SHARDS: usize = 1 << SHARD_BITS;
/// Estimated B-tree overhead per entry, assuming that nodes are two thirds full on average.
const TREE_BYTES: u64 = ((size_of::<u64>() + size_of::<ArenaAddress>()) * 3 / 2 + 4) as u64;
/// Size above which a thread's merge buffer is freed, after the next merge whose result is no larger than
/// this.
const SCRATCH_BYTES_MAX: usize = 64 << 10;
/// Name used in place of a file path in errors about memtable data.
const NAME: &str = "the memtable";

thread_local! {
    /// Per-thread buffer for merging records. Allocating costs more than copying, and records with many
    /// siblings are large.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

#[derive(Default)]
struct Shard {
    /// First entry of each token. Further entries with the same token are linked from it in key order.
    tree: BTreeMap<u64, ArenaAddress>,
    arena: Arena,
}

pub(crate) struct Memtable {
    shards: Box<[RwLock<Shard>]>,
    pool: Arc<ChunkPool>,
    bytes: AtomicU64,
    entries: AtomicU64,
    /// Lower bound of the log positions of the memtable's writes; `u64::MAX` while it is empty.
    start: AtomicU64,
}

fn shard_of(token: Token) -> usize {
    (token.0 >> (u64::BITS - SHARD_BITS)) as usize
}

impl Arena {
    /// Searches the list starting at `first` for `key`. Returns the preceding entry and the matching entry,
    /// if any.
    fn find(
        &self,
        first: ArenaAddress,
        key: &[u8],
    ) -> (Option<ArenaAddress>, Option<(ArenaAddress, ArenaEntryHeader)>) {
        let (mut before, mut at) = (None, first);
        while at != ArenaAddress::NONE {
            let header = self.header(at);
            match self.key(at, &header).cmp(key) {
                Order::Less => before = Some(at),
                Order::Equal => return (before, Some((at, header))),
                Order::Greater => break,
            }
            at = header.next;
        }
        (before, None)
    }
}

impl Memtable {
    /// Creates an empty memtable that allocates its memory from `pool` and returns it there when dropped.
    pub(crate) fn new(pool: &Arc<ChunkPool>) -> Memtable {
        Memtable {
            shards: (0..SHARDS).map(|_| RwLock::default()).collect(),
            pool: pool.clone(),
            bytes: AtomicU64::new(0),
            entries: AtomicU64::new(0),
            start: AtomicU64::new(u64::MAX),
        }
    }

    /// Creates an empty memtable that uses the same chunk pool.
    pub(crate) fn successor(&self) -> Memtable {
        Memtable::new(&self.pool)
    }

    /// Returns the memory used in bytes, including overhead.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn entries(&self) -> u64 {
        self.entries.load(Ordering::Relaxed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries() == 0
    }

    /// Returns a lower bound of the log positions of the memtable's writes, or `None` while it is empty.
    pub(crate) fn start(&self) -> Option<LogPosition> {
        let start = self.start.load(Ordering::Acquire);
        (start != u64::MAX).then_some(LogPosition(start))
    }

    /// Merges a canonically encoded record into the memtable and returns the growth of [`Memtable::bytes`].
    /// The key and record must be within the engine's size limits. `logged` is a log position at or before
    /// the record; `visible` is the position that readers must wait for.
    ///
    /// Fails without changing anything if the encoding is not canonical or the shard is full.
    pub(crate) fn merge(
        &self,
        token: Token,
        key: &[u8],
        record: &[u8],
        logged: LogPosition,
        visible: LogPosition,
    ) -> Result<u64, EngineError> {
        // Check with a plain load first, so that most writes avoid a contended read-modify-write.
        if self.start.load(Ordering::Relaxed) > logged.0 {
            self.start.fetch_min(logged.0, Ordering::AcqRel);
        }
        let mut shard = self.shards[shard_of(token)].write();
        let Shard { tree, arena } = &mut *shard;
        let before = arena.bytes();
        let full = EngineError::Overloaded { bytes: before };
        let added = match tree.entry(token.0) {
            Entry::Vacant(vacant) => {
                vacant
                    .insert(arena.push(&self.pool, visible, ArenaAddress::NONE, key, record, 0).ok_or(full)?);
                true
            }
            Entry::Occupied(mut first) => {
                let (previous, found) = arena.find(*first.get(), key);
                let moved = match found {
                    Some((at, header)) => SCRATCH.with_borrow_mut(|scratch| {
                        merge_entry(arena, &self.pool, at, header, visible, key, record, scratch)
                    })?,
                    None => {
                        let next = previous.map_or(*first.get(), |p| arena.header(p).next);
                        Some(arena.push(&self.pool, visible, next, key, record, 0).ok_or(full)?)
                    }
                };
                // Link a new or relocated entry into the token's list.
                match (moved, previous) {
                    (Some(at), Some(previous)) => {
                        let header = ArenaEntryHeader { next: at, ..arena.header(previous) };
                        arena.set_header(previous, &header);
                    }
                    (Some(at), None) => *first.get_mut() = at,
                    (None, _) => {}
                }
                found.is_none()
            }
        };
        let grown = arena.bytes() - before + if added { TREE_BYTES } else { 0 };
        // Counted under the lock: readers skip an empty memtable, and another writer of this key may return
        // as soon as the lock is released.
        if added {
            self.entries.fetch_add(1, Ordering::Relaxed);
        }
        drop(shard);
        if grown > 0 {
            self.bytes.fetch_add(grown, Ordering::Relaxed);
        }
        Ok(grown)
    }

    /// Calls `visitor` with a key's encoded record and log position, if the key is present. `visitor` runs
    /// under the shard lock and must not access the memtable.
    pub(crate) fn get<R>(
        &self,
        token: Token,
        key: &[u8],
        visitor: impl FnOnce(&[u8], LogPosition) -> R,
    ) -> Option<R> {
        if self.is_empty() {
            return None;
        }
        let shard = self.shards[shard_of(token)].read();
        let (_, found) = shard.arena.find(*shard.tree.get(&token.0)?, key);
        found.map(|(at, header)| visitor(shard.arena.record(at, &header), header.position))
    }
}

impl Drop for Memtable {
    fn drop(&mut self) {
        self.shards.iter_mut().for_each(|shard| self.pool.recycle(&mut shard.get_mut().arena));
    }
}

/// Merges a record into an existing entry. Returns the entry's new address if it had to be relocated.
fn merge_entry(
    arena: &mut Arena,
    pool: &ChunkPool,
    at: ArenaAddress,
    mut header: ArenaEntryHeader,
    visible: LogPosition,
    key: &[u8],
    record: &[u8],
    scratch: &mut Vec<u8>,
) -> Result<Option<ArenaAddress>, EngineError> {
    let outcome = join(arena.record(at, &header), record, scratch)
        .map_err(|e| EngineError::corrupt(NAME, e.offset as u64, e.what))?;
    // Raised even if the stored record wins the merge, and never lowered by a buffered write: readers must
    // wait for every synced write that the entry covers.
    header.position = header.position.max(visible);
    let new: &[u8] = match outcome {
        JoinResult::First => {
            arena.set_header(at, &header);
            return Ok(None);
        }
        JoinResult::Second => record,
        JoinResult::New => scratch,
    };
    let is_long = new.len() > SCRATCH_BYTES_MAX;
    let moved = if new.len() > header.capacity as usize {
        let full = EngineError::Overloaded { bytes: arena.bytes() };
        // A record larger than a chunk is likely to keep growing, so reserve 50% extra.
        let spare = if new.len() > CHUNK_BYTES_MAX { new.len() / 2 } else { 0 };
        let moved = arena.push(pool, header.position, header.next, key, new, spare).ok_or(full)?;
        arena.free_dedicated(at);
        Some(moved)
    } else {
        arena.set_record(at, &header, new);
        header.record_bytes = new.len() as u32;
        arena.set_header(at, &header);
        None
    };
    if scratch.capacity() > SCRATCH_BYTES_MAX && !is_long {
        *scratch = Vec::new();
    }
    Ok(moved)
}
