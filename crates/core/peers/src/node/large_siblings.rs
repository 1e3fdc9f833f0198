//! Tracking of keys with many or large siblings, which should be resolved before they reach the limits at
//! which writes are rejected.

use dunlin_types::limits::{SIBLINGS_BYTES_MAX, SIBLINGS_MAX};
use dunlin_types::record::SiblingSet;
use dunlin_types::record::row::{Row, is_single_cell};
use dunlin_types::{Key, Micros, Record, RecordValue, TableDef, TableId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of keys tracked.
const KEYS_MAX: usize = 100;

/// Number and total size of one key's siblings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SiblingSetSize {
    /// Number of siblings.
    pub siblings: usize,
    /// Total size of the siblings' values in bytes.
    pub bytes: usize,
}

impl SiblingSetSize {
    /// Measures the siblings of a record that are neither tombstones nor expired at `now`. A `last_write_wins` record
    /// counts as one sibling of size zero.
    pub fn of(record: &Record, now: Micros) -> SiblingSetSize {
        let Record::Siblings(set) = record else { return SiblingSetSize { siblings: 1, bytes: 0 } };
        SiblingSetSize::of_rows(set, None, now)
    }

    /// Like [`SiblingSetSize::of`]. With `table`, a row of nothing but dropped columns does not count.
    pub fn of_rows(set: &SiblingSet, table: Option<&TableDef>, now: Micros) -> SiblingSetSize {
        let stored = || set.stored_rows().filter(|row| row.visible(now).is_some());
        // These are the rows of a read, and need not be decoded.
        let is_short = |row: &RecordValue| row.data.as_deref().is_some_and(is_single_cell);
        if table.is_none() && set.stored_rows().nth(1).is_none()
            || !set.has_cell_map() && stored().all(is_short)
        {
            return stored().fold(SiblingSetSize::default(), SiblingSetSize::with);
        }

        let mut rows = set.rows(now);
        rows.retain(|row| table.map_or_else(|| row.is_visible(now), |table| row.exists_in(table, now)));
        let bytes = rows.iter().flat_map(Row::cells).map(|cell| cell.path.len() + cell.value.data_bytes());
        SiblingSetSize { siblings: rows.len(), bytes: bytes.sum() }
    }

    /// Returns the size with one more sibling.
    #[inline]
    pub fn with(self, value: &RecordValue) -> SiblingSetSize {
        SiblingSetSize { siblings: self.siblings + 1, bytes: self.bytes + value.data_bytes() }
    }

    /// Returns whether the count or size has reached a quarter of the limit at which writes are rejected.
    pub fn is_large(self) -> bool {
        self.siblings >= SIBLINGS_MAX / 4 || (self.siblings > 1 && self.bytes >= SIBLINGS_BYTES_MAX / 4)
    }
}

/// Keys with many or large siblings that writes, reads and repair have encountered on this node.
#[derive(Default)]
pub struct LargeSiblingSets {
    /// Number of entries in `keys`, so that most writes can skip the lock.
    count: AtomicUsize,
    keys: Mutex<BTreeMap<(TableId, Key), LargeSiblingsEntry>>,
}

struct LargeSiblingsEntry {
    size: SiblingSetSize,
    reported: bool,
    /// Sequence number of the key's last re-check, for round-robin order.
    last_checked: u64,
}

impl LargeSiblingSets {
    /// Records a key's current sibling set size: tracks the key while it is large, and drops it otherwise.
    pub fn record(&self, table: TableId, key: &Key, size: SiblingSetSize) {
        let is_large = size.is_large();
        if !is_large && self.count.load(Ordering::Relaxed) == 0 {
            return;
        }

        let mut keys = self.keys.lock();
        let table_key = (table, key.clone());
        if !is_large {
            keys.remove(&table_key);
        } else if let Some(entry) = keys.get_mut(&table_key) {
            entry.size = size;
        } else if keys.len() < KEYS_MAX {
            keys.insert(
                (table, key.detached()),
                LargeSiblingsEntry { size, reported: false, last_checked: 0 },
            );
        }
        self.count.store(keys.len(), Ordering::Relaxed);
    }

    /// Returns all tracked keys (at most 100).
    pub fn all(&self) -> Vec<(TableId, Key, SiblingSetSize)> {
        self.keys.lock().iter().map(|((table, key), entry)| (*table, key.clone(), entry.size)).collect()
    }

    /// Returns the keys with many or large siblings that no earlier call has returned.
    pub fn take_unreported(&self) -> Vec<(TableId, Key, SiblingSetSize)> {
        let mut keys = self.keys.lock();
        let unreported = keys.iter_mut().filter(|(_, entry)| !entry.reported);
        unreported
            .map(|((table, key), entry)| {
                entry.reported = true;
                (*table, key.clone(), entry.size)
            })
            .collect()
    }

    /// Returns the next key whose sibling count and size should be measured again, round-robin. Its siblings
    /// may have been resolved through another node.
    pub fn next_to_recheck(&self) -> Option<(TableId, Key)> {
        let mut keys = self.keys.lock();
        let last = keys.values().map(|entry| entry.last_checked).max()?;
        let (table_key, entry) = keys.iter_mut().min_by_key(|(_, entry)| entry.last_checked)?;
        entry.last_checked = last + 1;
        Some(table_key.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_tracked_while_their_siblings_are_many_or_large() {
        let (tracker, table) = (LargeSiblingSets::default(), TableId(3));
        let key = |name: &str| Key::new(name.to_owned()).expect("a key");
        let note = |name: &str, siblings, bytes| {
            tracker.record(table, &key(name), SiblingSetSize { siblings, bytes })
        };
        note("few", 24, 100);
        note("one", 1, 16 << 20);
        assert!(tracker.next_to_recheck().is_none() && tracker.take_unreported().is_empty());
        note("many", 25, 100);
        note("large", 2, 5 << 20);
        let names = |found: Vec<(TableId, Key, SiblingSetSize)>| -> Vec<Key> {
            found.into_iter().map(|f| f.1).collect()
        };
        assert_eq!(names(tracker.take_unreported()), [key("large"), key("many")]);
        note("many", 26, 100);
        assert_eq!(names(tracker.take_unreported()), []);
        let looked: Vec<Key> = (0..4).filter_map(|_| tracker.next_to_recheck()).map(|next| next.1).collect();
        assert_eq!(looked, [key("large"), key("many"), key("large"), key("many")]);
        note("large", 1, 5 << 20);
        assert_eq!(tracker.all(), [(table, key("many"), SiblingSetSize { siblings: 26, bytes: 100 })]);
        for n in 0..1000 {
            note(&n.to_string(), 50, 0);
        }
        assert_eq!(tracker.all().len(), KEYS_MAX);
    }
}
