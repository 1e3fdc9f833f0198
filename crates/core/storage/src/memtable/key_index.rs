//! Ordered index of the keys that share a token, such as the rows of a partition.
//!
//! It is a B+-tree of two levels over arena addresses. A memtable's size limits it to some thousand leaves, so a
//! split moves little memory. Each leaf knows its latest write time, which lets a read pass over the leaves that
//! a range tombstone covers.
//!
//! Each key that a search reads from the arena costs a cache miss. A leaf therefore keeps its last key, and of every
//! key the four bytes after the prefix that all share (Graefe and Larson, "B-tree Indexes and CPU Caches", 2001).

use super::arena::{Arena, ArenaAddress};
use crate::members::{is_row, is_tombstones_key};
use dunlin_types::Hlc;
use dunlin_types::record::raw::RecordView;
use smallvec::SmallVec;

/// Maximum number of entries in a leaf.
const LEAF_ENTRIES_MAX: usize = 64;

pub(super) struct KeyLeaf {
    /// Entries in key order; never empty.
    pub(super) entries: Vec<ArenaAddress>,
    /// Upper bound of the entries' write times.
    pub(super) written_max: Hlc,
    last_key: SmallVec<u8, 40>,
    /// Length of a prefix that all keys share.
    shared: usize,
    /// The [abbreviated](abbreviate) key of each entry.
    abbreviated: Vec<u32>,
}

/// Returns the first four bytes, padded with zeros. If these differ for two keys, they sort as the keys do.
fn abbreviate(key: &[u8]) -> u32 {
    u32::from_be_bytes(std::array::from_fn(|at| key.get(at).copied().unwrap_or(0)))
}

impl KeyLeaf {
    fn new(arena: &Arena, entries: Vec<ArenaAddress>, written_max: Hlc) -> KeyLeaf {
        let first = arena.key(entries[0]);
        let last = arena.key(entries[entries.len() - 1]);
        let shared = first.iter().zip(last).take_while(|(a, b)| a == b).count();
        let abbreviated = entries.iter().map(|at| abbreviate(&arena.key(*at)[shared..])).collect();
        KeyLeaf { entries, written_max, last_key: SmallVec::from(last), shared, abbreviated }
    }

    /// Searches like [`slice::binary_search`] for a key that is not above the last.
    fn search(&self, arena: &Arena, key: &[u8]) -> Result<usize, usize> {
        let Some(wanted) = key.strip_prefix(&self.last_key[..self.shared]).map(abbreviate) else {
            return Err(0);
        };
        // Unlike a binary search, counting loads all cache lines at once.
        let below = self.abbreviated.iter().filter(|other| **other < wanted).count();
        let ties = self.abbreviated[below..].iter().take_while(|other| **other == wanted).count();
        let found = self.entries[below..][..ties].binary_search_by(|at| arena.key(*at).cmp(key));
        found.map(|offset| below + offset).map_err(|offset| below + offset)
    }

    fn insert(&mut self, arena: &Arena, offset: usize, at: ArenaAddress) {
        let key = arena.key(at);
        self.entries.insert(offset, at);
        debug_assert!(
            self.entries[offset.saturating_sub(1)..]
                .iter()
                .take(3)
                .is_sorted_by(|a, b| arena.key(**a) < arena.key(**b)),
            "the keys of a leaf ascend"
        );
        let Some(rest) = key.strip_prefix(&self.last_key[..self.shared]) else {
            *self = KeyLeaf::new(arena, std::mem::take(&mut self.entries), self.written_max);
            return;
        };
        self.abbreviated.insert(offset, abbreviate(rest));
        if offset + 1 == self.entries.len() {
            self.last_key = SmallVec::from(key);
        }
    }
}

pub(super) struct KeyIndex {
    /// Leaves in key order; never empty.
    pub(super) leaves: Vec<KeyLeaf>,
    /// Earliest write time that was merged into any entry.
    pub(super) written_min: Hlc,
    /// Latest write time that was merged into any entry.
    pub(super) written_max: Hlc,
    /// Whether no entry is a static row or a record of range tombstones.
    pub(super) has_only_rows: bool,
    /// Whether a key has the form of one of range tombstones.
    pub(super) has_tombstone_keys: bool,
}

/// Place at which a key is, or would be inserted.
#[derive(Clone, Copy)]
pub(super) struct KeySlot {
    pub(super) leaf: usize,
    pub(super) offset: usize,
    /// The key's entry, if it has one.
    pub(super) found: Option<ArenaAddress>,
}

impl KeyIndex {
    /// Approximate memory of an index with few entries, without its copy of a key, in bytes.
    pub(super) const BYTES_MIN: u64 = 192;

    pub(super) fn new(arena: &Arena, first: ArenaAddress, record: &RecordView) -> KeyIndex {
        let RecordView { written_min, written_max, .. } = *record;
        let leaves = vec![KeyLeaf::new(arena, vec![first], written_max)];
        let key = arena.key(first);
        KeyIndex {
            leaves,
            written_min,
            written_max,
            has_only_rows: is_row(key),
            has_tombstone_keys: is_tombstones_key(key),
        }
    }

    pub(super) fn find(&self, arena: &Arena, key: &[u8]) -> KeySlot {
        let last = self.leaves.len() - 1;
        let is_below = |leaf: &KeyLeaf| *leaf.last_key < *key;
        // Rows are most often appended.
        if is_below(&self.leaves[last]) {
            return KeySlot { leaf: last, offset: self.leaves[last].entries.len(), found: None };
        }
        let leaf = self.leaves[..last].partition_point(is_below);
        match self.leaves[leaf].search(arena, key) {
            Ok(offset) => KeySlot { leaf, offset, found: Some(self.leaves[leaf].entries[offset]) },
            Err(offset) => KeySlot { leaf, offset, found: None },
        }
    }

    /// Sets the address of the entry in `slot`, into which `record` was just merged.
    pub(super) fn put(&mut self, arena: &Arena, slot: KeySlot, at: ArenaAddress, record: &RecordView) {
        self.written_min = self.written_min.min(record.written_min);
        self.written_max = self.written_max.max(record.written_max);
        if slot.found.is_none() {
            self.has_only_rows &= is_row(arena.key(at));
            self.has_tombstone_keys |= is_tombstones_key(arena.key(at));
        }

        if slot.offset == LEAF_ENTRIES_MAX {
            // An append leaves the full leaf as it is.
            debug_assert_eq!(slot.leaf + 1, self.leaves.len(), "only the last leaf is appended to");
            self.leaves.push(KeyLeaf::new(arena, vec![at], record.written_max));
            return;
        }

        let leaf = &mut self.leaves[slot.leaf];
        leaf.written_max = leaf.written_max.max(record.written_max);
        match slot.found {
            Some(_) => leaf.entries[slot.offset] = at,
            None => leaf.insert(arena, slot.offset, at),
        }

        if leaf.entries.len() > LEAF_ENTRIES_MAX {
            let halves: [_; 2] = leaf.entries.split_at(LEAF_ENTRIES_MAX / 2).into();
            let halves = halves.map(|half| KeyLeaf::new(arena, half.to_vec(), leaf.written_max));
            self.leaves.splice(slot.leaf..=slot.leaf, halves);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::arena::ChunkPool;
    use super::*;
    use dunlin_types::Record;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        /// Few distinct bytes give long shared prefixes, ties, and zeros that look like padding.
        #[test]
        fn finds_the_place_of_a_key_as_a_sorted_map_does(keys in vec(vec(0..2u8, 1..12), 2..400)) {
            let (mut arena, pool) = (Arena::default(), ChunkPool::new(0));
            let view = RecordView::parse(&Record::Siblings(Default::default()).to_bytes()).unwrap();
            let store = |key: &Vec<u8>| arena.push(&pool, Default::default(), key, &[]).unwrap();
            let addresses: Vec<_> = keys.iter().map(store).collect();
            let mut index = KeyIndex::new(&arena, addresses[0], &view);
            let mut model = BTreeMap::from([(&keys[0], addresses[0])]);
            for (key, at) in keys.iter().zip(addresses) {
                let slot = index.find(&arena, key);
                prop_assert_eq!(slot.found, model.insert(key, at));
                index.put(&arena, slot, at, &view);
            }
            prop_assert!(index.leaves.iter().flat_map(|leaf| &leaf.entries).eq(model.values()));
        }
    }
}
