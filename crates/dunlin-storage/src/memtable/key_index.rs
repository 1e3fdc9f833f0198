//! Ordered index of the keys that share a token, such as the rows of a partition.
//!
//! It is a B+-tree of two levels that holds only arena addresses. A memtable's size limits it to some thousand
//! leaves, so a split moves little memory. Each leaf knows its latest write time, which lets a read pass over
//! the leaves that a range tombstone covers.

use super::arena::{Arena, ArenaAddress};
use dunlin_types::Hlc;
use dunlin_types::raw_record::RecordView;

/// Maximum number of entries in a leaf.
const LEAF_ENTRIES_MAX: usize = 64;

pub(super) struct KeyLeaf {
    /// Entries in key order; never empty.
    pub(super) entries: Vec<ArenaAddress>,
    /// Upper bound of the entries' write times.
    pub(super) written_max: Hlc,
}

impl KeyLeaf {
    pub(super) fn last_key<'a>(&self, arena: &'a Arena) -> &'a [u8] {
        arena.key(self.entries[self.entries.len() - 1])
    }
}

pub(super) struct KeyIndex {
    /// Leaves in key order; never empty.
    pub(super) leaves: Vec<KeyLeaf>,
    /// Earliest write time that was merged into any entry.
    pub(super) written_min: Hlc,
    /// Latest write time that was merged into any entry.
    pub(super) written_max: Hlc,
}

/// Place at which a key is, or would be inserted.
#[derive(Clone, Copy)]
pub(super) struct KeySlot {
    leaf: usize,
    offset: usize,
    /// The key's entry, if it has one.
    pub(super) found: Option<ArenaAddress>,
}

impl KeyIndex {
    /// Approximate memory of an index with few entries, in bytes.
    pub(super) const BYTES_MIN: u64 = 128;

    pub(super) fn new(first: ArenaAddress, record: &RecordView) -> KeyIndex {
        let RecordView { written_min, written_max, .. } = *record;
        KeyIndex { leaves: vec![KeyLeaf { entries: vec![first], written_max }], written_min, written_max }
    }

    pub(super) fn find(&self, arena: &Arena, key: &[u8]) -> KeySlot {
        let last = self.leaves.len() - 1;
        // Rows are most often appended.
        if self.leaves[last].last_key(arena) < key {
            return KeySlot { leaf: last, offset: self.leaves[last].entries.len(), found: None };
        }
        let leaf = self.leaves[..last].partition_point(|leaf| leaf.last_key(arena) < key);
        let entries = &self.leaves[leaf].entries;
        match entries.binary_search_by(|at| arena.key(*at).cmp(key)) {
            Ok(offset) => KeySlot { leaf, offset, found: Some(entries[offset]) },
            Err(offset) => KeySlot { leaf, offset, found: None },
        }
    }

    /// Sets the address of the entry in `slot`, into which `record` was just merged.
    pub(super) fn put(&mut self, slot: KeySlot, at: ArenaAddress, record: &RecordView) {
        self.written_min = self.written_min.min(record.written_min);
        self.written_max = self.written_max.max(record.written_max);
        if slot.offset == LEAF_ENTRIES_MAX {
            // An append leaves the full leaf as it is.
            self.leaves.push(KeyLeaf { entries: vec![at], written_max: record.written_max });
            return;
        }
        let leaf = &mut self.leaves[slot.leaf];
        leaf.written_max = leaf.written_max.max(record.written_max);
        match slot.found {
            Some(_) => leaf.entries[slot.offset] = at,
            None => leaf.entries.insert(slot.offset, at),
        }
        if leaf.entries.len() > LEAF_ENTRIES_MAX {
            let upper = KeyLeaf { entries: leaf.entries.split_off(LEAF_ENTRIES_MAX / 2), ..*leaf };
            self.leaves.insert(slot.leaf + 1, upper);
        }
    }
}
