//! Versions of large records that a lookup has found to be included in newer ones.
//!
//! Merging two versions of a large row compares all their cells. A row that keeps changing has a version in each recent
//! SSTable, and every read would merge them all again.
//!
//! Within one [`LsmState`](super::state::LsmState), SSTables do not change, and a memtable's record only grows by merges.
//! A version that the sources before it include therefore stays redundant.

use dunlin_types::Token;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// Size in bytes from which a merge costs more than remembering its outcome.
pub(super) const REDUNDANT_FROM_BYTES: usize = 4 << 10;
/// Number of versions at which all are forgotten.
const VERSIONS_MAX: usize = 512;

/// Identifies the version of a key in one SSTable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct VersionId(u64, Token, [u8; blake3::OUT_LEN]);

impl VersionId {
    pub(super) fn new(sequence: u64, token: Token, key: &[u8]) -> VersionId {
        VersionId(sequence, token, blake3::hash(key).into())
    }
}

/// The redundant versions of one state. A clone is empty, because it belongs to the next state.
#[derive(Default)]
pub(crate) struct RedundantVersions {
    /// Each version with the number of those that were found before it.
    versions: Mutex<BTreeMap<VersionId, u64>>,
    found: AtomicU64,
}

impl Clone for RedundantVersions {
    fn clone(&self) -> RedundantVersions {
        RedundantVersions::default()
    }
}

impl RedundantVersions {
    /// Starts a lookup, which must not have read a memtable yet.
    #[inline]
    pub(super) fn begin(&self) -> KnownRedundant<'_> {
        KnownRedundant { all: self, before: self.found.load(Ordering::Acquire) }
    }
}

/// The versions that one lookup may skip. One that is found later may be included only in a record that was written after
/// this lookup has read the memtable.
#[derive(Clone, Copy)]
pub(super) struct KnownRedundant<'a> {
    all: &'a RedundantVersions,
    before: u64,
}

impl KnownRedundant<'_> {
    pub(super) fn contains(self, version: VersionId) -> bool {
        self.all.versions.lock().get(&version).is_some_and(|number| *number < self.before)
    }

    /// Records a version that has not changed the merge of the sources before it.
    pub(super) fn insert(self, version: VersionId) {
        let mut versions = self.all.versions.lock();
        if versions.len() >= VERSIONS_MAX {
            versions.clear();
        }
        versions.entry(version).or_insert_with(|| self.all.found.fetch_add(1, Ordering::Release));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_skipped_only_by_later_lookups_of_the_same_state() {
        let (all, version) = (RedundantVersions::default(), VersionId::new(1, Token(2), b"key"));
        let earlier = all.begin();
        all.begin().insert(version);
        assert!(all.begin().contains(version));
        assert!(!earlier.contains(version) && !all.clone().begin().contains(version));
        assert!(!all.begin().contains(VersionId::new(1, Token(2), b"other")));
    }
}
