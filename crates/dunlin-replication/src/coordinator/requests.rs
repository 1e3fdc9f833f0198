//! Request ids of recent writes, so that a client's repetition of a write is not a second write.

use crate::message::{Identified, RequestId, WriteMark};
use dunlin_types::{Actor, Dot, Generation, Hlc, HostId, Key, Micros, TableId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};

/// The last so many request ids whose writes this node holds: those it coordinated and those that came with other
/// coordinators' records. They are in memory, and outlive a stop in order ([`RequestMemory::encode`]).
#[derive(Debug)]
pub(crate) struct RequestMemory {
    max: usize,
    inner: Mutex<Inner>,
}

/// Id, place, and a dot's host, generation and counter; for a time, zeros, the time that outranked it or zero, and the time.
const ENTRY_BYTES: usize = 64;
const NOBODY: HostId = HostId([0; 16]);

/// A table and a key, by hash: keys may be long, and many are remembered.
type Place = [u8; 16];

fn place(table: TableId, key: &Key) -> Place {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&table.0.to_le_bytes());
    hasher.update(key.as_bytes());
    let hash = hasher.finalize();
    hash.as_bytes()[..16].try_into().expect("a BLAKE3 hash has 32 bytes")
}

#[derive(Debug, Default)]
struct Inner {
    done: BTreeMap<RequestId, Entry>,
    order: VecDeque<RequestId>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    place: Place,
    mark: WriteMark,
    /// Of a last_write_wins write that has not taken effect here: the later time that the copy held when it first came.
    outranked_by: Option<Hlc>,
}

impl RequestMemory {
    pub(crate) fn new(max: usize) -> RequestMemory {
        RequestMemory { max, inner: Mutex::new(Inner::default()) }
    }

    /// The write of that id, which has to be for the same key. It was remembered as it was made, and may not have
    /// been stored: what counts is a record that has seen it.
    pub(crate) fn recall(&self, id: RequestId, table: TableId, key: &Key) -> Option<Identified> {
        let entry = self.entry(id, table, key).filter(|entry| entry.outranked_by.is_none())?;
        Some(Identified { id, mark: entry.mark })
    }

    /// The time that kept the write of that id from taking effect here, if one did.
    pub(crate) fn outranked_by(&self, id: RequestId, table: TableId, key: &Key) -> Option<Hlc> {
        self.entry(id, table, key)?.outranked_by
    }

    fn entry(&self, id: RequestId, table: TableId, key: &Key) -> Option<Entry> {
        self.inner.lock().done.get(&id).copied().filter(|entry| entry.place == place(table, key))
    }

    /// Remembers a write that was applied.
    pub(crate) fn remember(&self, write: Identified, table: TableId, key: &Key) {
        self.remember_met(write, table, key, None);
    }

    /// As [`RequestMemory::remember`], of a write that may have met a copy of a time that is not earlier. What counts is the copy that
    /// its id met first: whatever has come since was not acknowledged when the write began, and may supersede it.
    pub(crate) fn remember_met(&self, write: Identified, table: TableId, key: &Key, later: Option<Hlc>) {
        let first = later
            .and_then(|by| self.entry(write.id, table, key).map_or(Some(by), |entry| entry.outranked_by));
        let outranked_by = first.filter(|first| matches!(write.mark, WriteMark::Time(at) if at <= *first));
        self.insert(write.id, Entry { place: place(table, key), mark: write.mark, outranked_by });
    }

    fn insert(&self, id: RequestId, entry: Entry) {
        let mut inner = self.inner.lock();
        if inner.done.insert(id, entry).is_none() {
            inner.order.push_back(id);
        }
        if inner.order.len() > self.max
            && let Some(oldest) = inner.order.pop_front()
        {
            inner.done.remove(&oldest);
        }
    }

    /// Forgets a write that was remembered when it was made, and then not stored.
    pub(crate) fn forget(&self, id: RequestId) {
        // Its place in the order goes in its time.
        self.inner.lock().done.remove(&id);
    }

    /// All that is remembered, oldest first, in entries of [`ENTRY_BYTES`]. After a crash it must not be taken in again: a write that
    /// was not synced is gone, and a version vector in which its incarnation is closed covers it all the same.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let inner = self.inner.lock();
        let mut bytes = Vec::with_capacity(inner.done.len() * ENTRY_BYTES);
        for id in &inner.order {
            let Some(Entry { place, mark, outranked_by }) = inner.done.get(id) else { continue };
            let (host, generation, number) = match mark {
                WriteMark::Dot(dot) => (dot.actor.host, dot.actor.generation, dot.counter),
                WriteMark::Time(at) => (NOBODY, Generation(outranked_by.unwrap_or_default().0), at.0),
            };
            bytes.extend_from_slice(id);
            bytes.extend_from_slice(place);
            bytes.extend_from_slice(&host.0);
            bytes.extend_from_slice(&generation.0.to_le_bytes());
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    /// Takes in what [`RequestMemory::encode`] gave. What does not fill an entry is left out.
    pub(crate) fn decode(&self, bytes: &[u8]) {
        let mut inner = self.inner.lock();
        for entry in bytes.chunks_exact(ENTRY_BYTES) {
            let half = |at: usize| entry[at..at + 16].try_into().expect("16 bytes");
            let number = |at: usize| u64::from_le_bytes(entry[at..at + 8].try_into().expect("8 bytes"));
            let actor = Actor { host: HostId(half(32)), generation: Generation(number(48)) };
            let (mark, outranked_by) = match actor.host == NOBODY {
                true => (WriteMark::Time(Micros(number(56))), Some(Micros(number(48))).filter(|by| by.0 > 0)),
                false => (WriteMark::Dot(Dot { actor, counter: number(56) }), None),
            };
            let entry = Entry { place: half(16), mark, outranked_by };
            if inner.order.len() < self.max && inner.done.insert(half(0), entry).is_none() {
                inner.order.push_back(half(0));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembers_a_bounded_number() {
        let memory = RequestMemory::new(2);
        let key = Key::new("k").unwrap();
        for id in 0..3u8 {
            memory.remember(Identified { id: [id; 16], mark: WriteMark::Time(Micros(1)) }, TableId(1), &key);
        }
        assert_eq!(memory.recall([0; 16], TableId(1), &key), None);
        assert!(memory.recall([2; 16], TableId(1), &key).is_some());
        assert_eq!(memory.recall([2; 16], TableId(2), &key), None);
        assert_eq!(memory.recall([2; 16], TableId(1), &Key::new("l").unwrap()), None);
    }

    #[test]
    fn what_was_encoded_is_remembered_again() {
        let (before, key) = (RequestMemory::new(9), Key::new("k").unwrap());
        let actor = Actor { host: HostId([7; 16]), generation: Generation(8) };
        let marks = [
            WriteMark::Time(Micros(5)),
            WriteMark::Dot(Dot { actor, counter: 9 }),
            WriteMark::Time(Micros(6)),
        ];
        for (id, mark) in (0..).zip(marks) {
            before.remember(Identified { id: [id; 16], mark }, TableId(1), &key);
        }
        before.forget([2; 16]);
        let after = RequestMemory::new(9);
        after.decode(&before.encode());
        let recalled = |id: u8| after.recall([id; 16], TableId(1), &key).map(|write| write.mark);
        assert_eq!([recalled(0), recalled(1), recalled(2)], [Some(marks[0]), Some(marks[1]), None]);
        after.decode(&[1; ENTRY_BYTES - 1]);
        assert_eq!(after.encode(), before.encode());
    }

    #[test]
    fn an_outranked_write_counts_once_it_has_passed_the_copy_that_it_met_first() {
        let (memory, key, id) = (RequestMemory::new(9), Key::new("k").unwrap(), [1; 16]);
        let meets = |at: u64, held: u64| {
            memory.remember_met(
                Identified { id, mark: WriteMark::Time(Micros(at)) },
                TableId(1),
                &key,
                Some(Micros(held)),
            );
            let restarted = RequestMemory::new(9);
            restarted.decode(&memory.encode());
            (restarted.recall(id, TableId(1), &key).is_some(), restarted.outranked_by(id, TableId(1), &key))
        };
        assert_eq!(meets(10, 50), (false, Some(Micros(50))));
        assert_eq!(meets(50, 60), (false, Some(Micros(50))));
        assert_eq!(meets(51, 70), (true, None));
        assert_eq!(meets(20, 80), (true, None));
    }
}
