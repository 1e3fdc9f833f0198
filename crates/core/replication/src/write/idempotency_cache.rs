//! Idempotency cache: request ids of recent writes, so that a client's retry is not applied as a second
//! write.

use super::{Mutex, MutexGuard};
use crate::message::{IdempotentWrite, RequestId, WriteMark};
use dunlin_types::codec::{DecodeError, stable};
use dunlin_types::striped::Padded;
use dunlin_types::{Hlc, Key, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// Bounded FIFO cache of the request ids of writes stored on this node, whether coordinated here or received
/// from other coordinators. It is held in memory and persisted only across a clean shutdown
/// ([`IdempotencyCache::encode`]). All workers share it, so it is divided by request id into stripes, each with
/// its own lock and an equal part of the capacity.
#[derive(Debug)]
pub struct IdempotencyCache {
    /// Maximum number of ids in each stripe.
    max: usize,
    stripes: Box<[Padded<Mutex<IdempotencyEntries>>]>,
}

/// Minimum capacity of a stripe of a cache that has several. With this many ids in each, all stripes remember
/// about equally far back.
pub(crate) const STRIPE_IDS_MIN: usize = 4096;

/// Hash of a table id and key. Keys can be long and the cache holds many, so only the hash is stored.
type TableKeyHash = [u8; 16];

fn hash_table_key(table: TableId, key: &Key) -> TableKeyHash {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&table.0.to_le_bytes());
    hasher.update(key.as_bytes());
    let hash = hasher.finalize();
    hash.as_bytes()[..16].try_into().expect("a BLAKE3 hash has 32 bytes")
}

#[derive(Debug, Default)]
struct IdempotencyEntries {
    by_id: BTreeMap<RequestId, IdempotencyEntry>,
    order: VecDeque<RequestId>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct IdempotencyEntry {
    key_hash: TableKeyHash,
    mark: WriteMark,
    /// For a `last_write_wins` write that has not taken effect here: the later timestamp that the replica had
    /// when the write first arrived.
    superseded_by: Option<Hlc>,
}

impl IdempotencyEntries {
    /// Adds or replaces an entry, and evicts the oldest if there are more than `max`.
    fn insert(&mut self, id: RequestId, entry: IdempotencyEntry, max: usize) {
        if self.by_id.insert(id, entry).is_none() {
            self.order.push_back(id);
        }
        if self.order.len() > max
            && let Some(oldest) = self.order.pop_front()
        {
            self.by_id.remove(&oldest);
        }
    }
}

impl IdempotencyCache {
    pub(crate) fn new(max: usize) -> IdempotencyCache {
        let stripes = (max / STRIPE_IDS_MIN).max(1);
        IdempotencyCache { max: max / stripes, stripes: (0..stripes).map(|_| Padded::default()).collect() }
    }

    /// Locks the stripe of an id. Clients may number their ids in any of the bytes, so all are mixed.
    #[expect(clippy::cast_possible_truncation, reason = "takes the low bits")]
    fn stripe(&self, id: RequestId) -> MutexGuard<'_, IdempotencyEntries> {
        let mix = |hash: u64, word: u64| (hash.rotate_left(32) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let id = u128::from_le_bytes(id);
        let hash = [id as u64, (id >> 64) as u64, 0].into_iter().fold(0, mix);
        self.stripes[(hash >> 32) as usize % self.stripes.len()].lock()
    }

    /// Returns the cached write with this id for this table and key. An id may be cached although its
    /// write failed here, so callers must verify that a record covers the write.
    pub(crate) fn get(&self, id: RequestId, table: TableId, key: &Key) -> Option<IdempotentWrite> {
        let entry = self.entry(id, table, key).filter(|entry| entry.superseded_by.is_none())?;
        Some(IdempotentWrite { id, mark: entry.mark })
    }

    /// Returns the later timestamp that prevented the write with this id from taking effect here, if any.
    pub(crate) fn superseded_by(&self, id: RequestId, table: TableId, key: &Key) -> Option<Hlc> {
        self.entry(id, table, key)?.superseded_by
    }

    fn entry(&self, id: RequestId, table: TableId, key: &Key) -> Option<IdempotencyEntry> {
        let entry = self.stripe(id).by_id.get(&id).copied();
        entry.filter(|entry| entry.key_hash == hash_table_key(table, key))
    }

    /// Caches the request id of an applied write.
    pub(crate) fn record(&self, write: IdempotentWrite, table: TableId, key: &Key) {
        self.record_with_conflict(write, table, key, None);
    }

    /// Like [`IdempotencyCache::record`], for a `last_write_wins` write that may have lost to an equal or
    /// later timestamp (`later`) already on this replica. Only the timestamp found by the write's first
    /// attempt is kept: a value that arrived afterwards is concurrent with the write and may supersede it.
    pub(crate) fn record_with_conflict(
        &self,
        write: IdempotentWrite,
        table: TableId,
        key: &Key,
        later: Option<Hlc>,
    ) {
        let key_hash = hash_table_key(table, key);
        let mut stripe = self.stripe(write.id);
        let first = later.and_then(|by| {
            let known = stripe.by_id.get(&write.id).filter(|entry| entry.key_hash == key_hash);
            known.map_or(Some(by), |entry| entry.superseded_by)
        });
        let superseded_by = first.filter(|first| matches!(write.mark, WriteMark::Time(at) if at <= *first));
        stripe.insert(write.id, IdempotencyEntry { key_hash, mark: write.mark, superseded_by }, self.max);
    }

    /// Serializes the cache, each stripe oldest first.
    ///
    /// The result must not be restored after a crash: a write that was not fsynced is lost, yet a version
    /// vector in which its incarnation is closed still covers it.
    pub fn encode(&self) -> Vec<u8> {
        let mut entries: Vec<(RequestId, IdempotencyEntry)> = Vec::new();
        for stripe in &self.stripes {
            let inner = stripe.lock();
            entries.extend(inner.order.iter().filter_map(|id| Some((*id, *inner.by_id.get(id)?))));
        }
        stable::encode(&entries)
    }

    /// Loads the output of [`IdempotencyCache::encode`].
    ///
    /// # Errors
    ///
    /// Fails without loading anything if the bytes are malformed.
    pub fn decode(&self, bytes: &[u8]) -> Result<(), DecodeError> {
        let entries: Vec<(RequestId, IdempotencyEntry)> = stable::decode(bytes, "request ids")?;
        for (id, entry) in entries {
            self.stripe(id).insert(id, entry, self.max);
        }
        Ok(())
    }
}
