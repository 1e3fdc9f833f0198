//! Idempotency cache: the [state](super::request_state) of recent writes by their request ids, so that a client's retry
//! is not applied as a second write.

use super::request_state::{CachedId, RequestEvent, RequestState};
use super::{Mutex, MutexGuard};
use dunlin_peers::message::{FingerprintedId, RequestId, WriteFingerprint, WriteMark};
use dunlin_types::codec::{DecodeError, stable};
use dunlin_types::striped::Padded;
use dunlin_types::{Hlc, Key, TableId};
use serde::Deserialize;
use std::collections::{BTreeMap, VecDeque};

/// Bounded FIFO cache of the request ids of writes that this node has coordinated, voted on or stored. All workers share
/// it, so it is divided by request id into stripes, each with its own lock and an equal part of the capacity.
#[derive(Debug)]
pub struct IdempotencyCache {
    /// Maximum number of ids in each stripe.
    max: usize,
    stripes: Box<[Padded<Mutex<IdempotencyEntries>>]>,
}

/// Minimum capacity of a stripe of a cache that has several. With this many ids in each, all stripes remember
/// about equally far back.
pub(crate) const STRIPE_IDS_MIN: usize = 4096;

/// Name of a write in the cache. The writes of one statement to several keys share a client's id, and so do equal
/// writes of several drivers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WriteName {
    client_id: u64,
    /// Start of the BLAKE3 hash of the table id and the key. Keys can be long, and the cache holds many.
    key_hash: [u8; 8],
    fingerprint: WriteFingerprint,
}

impl WriteName {
    /// Returns the name of the write of a key with a request id.
    pub fn new(id: RequestId, table: TableId, key: &Key) -> WriteName {
        let hash = blake3::Hasher::new().update(&table.0.to_le_bytes()).update(key.as_bytes()).finalize();
        WriteName::of_hash(id, *hash.as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes"))
    }

    /// Returns the name of another write of the same key.
    pub fn with_id(self, id: RequestId) -> WriteName {
        WriteName::of_hash(id, self.key_hash)
    }

    fn of_hash(id: RequestId, key_hash: [u8; 8]) -> WriteName {
        let FingerprintedId { client_id, fingerprint } = FingerprintedId::decode(id);
        WriteName { client_id, key_hash, fingerprint }
    }

    /// Returns the note that [`IdempotencyCache::replay`] takes for an event of this write.
    pub fn note(self, event: &RequestEvent) -> Vec<u8> {
        let id = FingerprintedId { client_id: self.client_id, fingerprint: self.fingerprint }.encode();
        stable::encode(&(id, self.key_hash, event))
    }
}

#[derive(Debug, Default)]
struct IdempotencyEntries {
    by_name: BTreeMap<WriteName, RequestState>,
    order: VecDeque<WriteName>,
}

/// A write in the file that data formats 6 and 7 have from a clean shutdown.
#[derive(Deserialize)]
struct IdempotencyEntry {
    key_hash: [u8; 16],
    mark: WriteMark,
    superseded_by: Option<Hlc>,
}

impl IdempotencyEntries {
    /// Returns the writes of a key that have the same client's id as `name`, whatever their fingerprints.
    fn with_id(&self, name: WriteName) -> impl Iterator<Item = (&WriteName, &RequestState)> {
        let entries = self.by_name.range(WriteName { fingerprint: WriteFingerprint::default(), ..name }..);
        entries.take_while(move |(at, _)| (at.client_id, at.key_hash) == (name.client_id, name.key_hash))
    }

    /// Returns the write of which `name` is a retry.
    fn same_write(&self, name: WriteName) -> Option<(&WriteName, &RequestState)> {
        self.with_id(name).find(|(other, _)| other.fingerprint.matches(name.fingerprint))
    }
}

impl IdempotencyCache {
    pub(crate) fn new(max: usize) -> IdempotencyCache {
        let stripes = (max / STRIPE_IDS_MIN).max(1);
        IdempotencyCache { max: max / stripes, stripes: (0..stripes).map(|_| Padded::default()).collect() }
    }

    fn stripe(&self, name: WriteName) -> MutexGuard<'_, IdempotencyEntries> {
        self.stripes[(name.client_id >> 32) as usize % self.stripes.len()].lock()
    }

    /// Returns the version of a write that has taken effect. An id may be cached although its write failed here, so
    /// callers must verify that a record covers the write.
    pub(crate) fn get(&self, name: WriteName) -> Option<WriteMark> {
        if let CachedId::Applied(mark) = self.find(name)? { Some(mark) } else { None }
    }

    /// Like [`IdempotencyCache::get`], but also finds a write that has not taken effect, or has other contents.
    pub(crate) fn find(&self, name: WriteName) -> Option<CachedId> {
        let stripe = self.stripe(name);
        let reused = |(_, other): (_, &RequestState)| match other.version()? {
            CachedId::Applied(mark) if !name.fingerprint.is_derived() => Some(CachedId::Reused(mark)),
            _ => None,
        };
        let own = stripe.same_write(name).and_then(|(_, state)| state.version());
        own.or_else(|| stripe.with_id(name).find_map(reused))
    }

    /// Calls `change` with the state of a write, under the lock of its stripe. A new write evicts the oldest one from
    /// a full stripe.
    pub(crate) fn change<T>(&self, name: WriteName, change: impl FnOnce(&mut RequestState) -> T) -> T {
        let mut stripe = self.stripe(name);
        let known = stripe.same_write(name).map(|(known, _)| *known);
        if known.is_none() {
            if stripe.order.len() >= self.max
                && let Some(oldest) = stripe.order.pop_front()
            {
                stripe.by_name.remove(&oldest);
            }
            stripe.order.push_back(name);
        }
        change(stripe.by_name.entry(known.unwrap_or(name)).or_default())
    }

    /// Applies the event in a [note](WriteName::note) of an earlier start.
    ///
    /// # Errors
    ///
    /// Fails if the note is malformed.
    pub fn replay(&self, note: &[u8]) -> Result<(), DecodeError> {
        let (id, key_hash, event) = stable::decode(note, "note of a request id")?;
        self.change(WriteName::of_hash(id, key_hash), |state| state.apply(event));
        Ok(())
    }

    /// Loads the content of `system/requests` (`design/formats.md`).
    ///
    /// # Errors
    ///
    /// Fails without loading anything if the bytes are malformed.
    pub fn decode(&self, bytes: &[u8]) -> Result<(), DecodeError> {
        let entries: Vec<(RequestId, IdempotencyEntry)> = stable::decode(bytes, "request ids")?;
        for (id, IdempotencyEntry { key_hash, mark, superseded_by }) in entries {
            let name = WriteName::of_hash(id, *key_hash.first_chunk().expect("the hash has 16 bytes"));
            self.change(name, |state| state.apply(RequestEvent::Stored { mark, later: superseded_by }));
        }
        Ok(())
    }
}
