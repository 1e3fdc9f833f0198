//! Idempotency cache: request ids of recent writes, so that a client's retry is not applied as a second
//! write.

use super::{Mutex, MutexGuard};
use dunlin_peers::message::{FingerprintedId, IdempotentWrite, RequestId, WriteFingerprint, WriteMark};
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

/// Hash of a client's id, the start of a [`TableKeyHash`], and the fingerprint. The writes of one statement to several keys
/// share an id, and so do equal writes of several drivers.
type EntryKey = (u64, u64, WriteFingerprint);

fn first_entry_key(id: FingerprintedId, key_hash: &TableKeyHash) -> EntryKey {
    let key = u64::from_le_bytes(*key_hash.first_chunk().expect("the hash has 16 bytes"));
    (id.client_id, key, WriteFingerprint::default())
}

#[derive(Debug, Default)]
struct IdempotencyEntries {
    by_id: BTreeMap<EntryKey, IdempotencyEntry>,
    order: VecDeque<EntryKey>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct IdempotencyEntry {
    key_hash: TableKeyHash,
    mark: WriteMark,
    /// For a `last_write_wins` write that has not taken effect here: the later timestamp that the replica had
    /// when the write first arrived.
    superseded_by: Option<Hlc>,
}

/// What the cache knows about an id and a key.
pub(crate) enum CachedId {
    /// The same write was applied with this version.
    Applied(WriteMark),
    /// The same `last_write_wins` write has not taken effect here, because of a later timestamp.
    Superseded,
    /// Another write was applied with this version.
    Reused(WriteMark),
}

impl IdempotencyEntries {
    /// Returns the writes of a key that have this id, whatever their fingerprints.
    fn with_id(
        &self,
        id: FingerprintedId,
        key_hash: &TableKeyHash,
    ) -> impl Iterator<Item = (WriteFingerprint, &IdempotencyEntry)> {
        let first = first_entry_key(id, key_hash);
        let entries = self.by_id.range(first..).take_while(move |(at, _)| (at.0, at.1) == (first.0, first.1));
        entries.map(|(at, entry)| (at.2, entry))
    }

    /// Returns the write of which one with this id is a retry.
    fn same_write(
        &self,
        id: FingerprintedId,
        key_hash: &TableKeyHash,
    ) -> Option<(WriteFingerprint, &IdempotencyEntry)> {
        self.with_id(id, key_hash).find(|(fingerprint, _)| fingerprint.matches(id.fingerprint))
    }

    /// Adds or replaces an entry, and evicts the oldest if there are more than `max`.
    fn insert(&mut self, id: FingerprintedId, entry: IdempotencyEntry, max: usize) {
        let (client_id, key, _) = first_entry_key(id, &entry.key_hash);
        let key = (client_id, key, id.fingerprint);
        if self.by_id.insert(key, entry).is_none() {
            self.order.push_back(key);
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

    fn stripe(&self, id: FingerprintedId) -> MutexGuard<'_, IdempotencyEntries> {
        self.stripes[(id.client_id >> 32) as usize % self.stripes.len()].lock()
    }

    /// Returns the cached write with this id and these contents for this table and key. An id may be cached although its
    /// write failed here, so callers must verify that a record covers the write.
    pub(crate) fn get(&self, id: RequestId, table: TableId, key: &Key) -> Option<IdempotentWrite> {
        let CachedId::Applied(mark) = self.find(id, table, key)? else { return None };
        Some(IdempotentWrite { id, mark })
    }

    /// Like [`IdempotencyCache::get`], but also finds a write that has not taken effect, or has other contents.
    pub(crate) fn find(&self, id: RequestId, table: TableId, key: &Key) -> Option<CachedId> {
        let id = FingerprintedId::decode(id);
        // Most ids are new, and their keys need not be hashed.
        let first = first_entry_key(id, &TableKeyHash::default());
        self.stripe(id).by_id.range(first..).next().filter(|(at, _)| at.0 == id.client_id)?;

        let key_hash = hash_table_key(table, key);
        let stripe = self.stripe(id);
        if let Some((_, entry)) = stripe.same_write(id, &key_hash) {
            return Some(entry.superseded_by.map_or(CachedId::Applied(entry.mark), |_| CachedId::Superseded));
        }
        let (_, other) = stripe.with_id(id, &key_hash).find(|(_, entry)| entry.superseded_by.is_none())?;
        (!id.fingerprint.is_derived()).then_some(CachedId::Reused(other.mark))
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
        let id = FingerprintedId::decode(write.id);
        let mut stripe = self.stripe(id);
        let known = stripe.same_write(id, &key_hash);
        let first = later.and_then(|by| known.map_or(Some(by), |(_, entry)| entry.superseded_by));
        let id = FingerprintedId { fingerprint: known.map_or(id.fingerprint, |known| known.0), ..id };
        let superseded_by = first.filter(|first| matches!(write.mark, WriteMark::Time(at) if at <= *first));
        let entry = IdempotencyEntry { key_hash, mark: write.mark, superseded_by };
        stripe.insert(id, entry, self.max);
    }

    /// Serializes the cache, each stripe oldest first.
    ///
    /// The result must not be restored after a crash: a write that was not fsynced is lost, yet a version
    /// vector in which its incarnation is closed still covers it.
    pub fn encode(&self) -> Vec<u8> {
        let mut entries: Vec<(RequestId, IdempotencyEntry)> = Vec::new();
        for stripe in &self.stripes {
            let inner = stripe.lock();
            entries.extend(inner.order.iter().filter_map(|key| {
                Some((
                    FingerprintedId { client_id: key.0, fingerprint: key.2 }.encode(),
                    *inner.by_id.get(key)?,
                ))
            }));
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
            let id = FingerprintedId::decode(id);
            self.stripe(id).insert(id, entry, self.max);
        }
        Ok(())
    }
}
