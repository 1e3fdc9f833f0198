//! Tracking of keys that may have a large sibling set.
//!
//! When it accepts a write, a coordinator sees only the siblings in its local replica. Concurrent writes
//! through other nodes are combined later, by merges that do not read the record. The store therefore tracks
//! large writes, and large records seen by reads, scans and repair; the node's sibling monitor then
//! looks up these keys and reports them.

use bytes::Bytes;
use dunlin_peers::node::large_siblings::SiblingSetSize;
use dunlin_types::limits::{REPLICATION_FACTORS_SUM_MAX, SIBLINGS_BYTES_MAX};
use dunlin_types::record::RawBundle;
use dunlin_types::{
    CheckedRecord, Key, KeyAddress, KeyRef, Micros, Record, RecordBytes, ScannedRecord, TableId,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Minimum size at which a written record is noted as a possible source of large siblings. Smaller records
/// stay below the sibling size limit even if one from every possible replica is merged.
const RECORD_BYTES_MIN: usize = SIBLINGS_BYTES_MAX / REPLICATION_FACTORS_SUM_MAX as usize;
/// Maximum number of keys noted as possibly having large siblings. The key with the fewest bytes is evicted
/// first.
const KEYS_MAX: usize = 64;

/// Keys suspected of having a large sibling set, noted since the last [`LargeRecords::take`].
#[derive(Default)]
pub struct LargeRecords {
    /// Bytes written per key, or `usize::MAX` if a read found a large sibling set.
    keys: Mutex<BTreeMap<KeyAddress, usize>>,
}

impl LargeRecords {
    /// Notes the key as possibly having large siblings if the record being merged into the store is large.
    #[inline]
    pub(super) fn note_write(&self, at: KeyRef<'_>, record: &CheckedRecord<'_>) {
        for entry in record.entries() {
            if entry.view.has_siblings && entry.bytes.len() >= RECORD_BYTES_MIN {
                self.add(KeyRef { key: &[at.key, entry.suffix].concat(), ..at }, entry.bytes.len());
            }
        }
    }

    /// Notes the key for reporting if `record`, its complete stored record, has a large sibling set.
    pub(super) fn note_read(&self, at: KeyRef<'_>, record: &RecordBytes) {
        for_each_large(at, record, |at, record| {
            // Expired siblings count here. The key is measured again before it is reported.
            if Record::decode(&record).is_ok_and(|record| SiblingSetSize::of(&record, Micros(0)).is_large()) {
                self.add(at, usize::MAX);
            }
        });
    }

    /// Calls [`LargeRecords::note_read`] for each of a table's records.
    pub(super) fn note_reads(&self, table: TableId, entries: &[ScannedRecord]) {
        for ScannedRecord { token, key, record } in entries {
            self.note_read(KeyRef::new(table, *token, key), record);
        }
    }

    fn add(&self, KeyRef { table, token, key }: KeyRef<'_>, bytes: usize) {
        let Ok(key) = Key::new(key.to_vec()) else { return };
        let mut keys = self.keys.lock();
        let sum = keys.entry(KeyAddress { table, token, key }).or_default();
        *sum = sum.saturating_add(bytes);
        if keys.len() > KEYS_MAX
            && let Some(least) = keys.iter().min_by_key(|(_, bytes)| **bytes).map(|(at, _)| at.clone())
        {
            keys.remove(&least);
        }
    }

    /// Returns at most `limit` keys suspected of having large siblings, largest first, and clears the list.
    pub fn take(&self, limit: usize) -> Vec<KeyAddress> {
        let mut keys: Vec<_> = std::mem::take(&mut *self.keys.lock()).into_iter().collect();
        keys.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        keys.into_iter().take(limit).map(|(at, _)| at).collect()
    }
}

/// Calls `visitor` with the record, or with each member of a bundle, if it is a large record of siblings.
#[inline]
fn for_each_large(at: KeyRef<'_>, record: &RecordBytes, visitor: impl Fn(KeyRef<'_>, Bytes)) {
    if record.length() < RECORD_BYTES_MIN || record.is_last_write_wins() {
        return;
    }
    let Ok(bundle) = RawBundle::parse(record.as_slice()) else { return visitor(at, record.bytes().clone()) };
    for (suffix, member) in bundle.members.iter().filter(|(_, member)| member.len() >= RECORD_BYTES_MIN) {
        visitor(KeyRef { key: &[at.key, suffix].concat(), ..at }, record.bytes().slice_ref(member));
    }
}
