//! Count of the stale postings that index lookups read, which triggers a compaction.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Number of results per lookup for which one stale posting is not counted.
const RESULTS_PER_TOLERATED: u64 = 8;
/// Minimum number of stale postings that triggers a compaction, which has a fixed cost in fsyncs.
const STALE_POSTINGS_MIN: u64 = 16 << 10;

/// Number of stale postings that a table's index lookups have read since they last triggered a compaction, like
/// LevelDB's seek compaction.
///
/// A posting is stale if another source has overwritten or deleted its value. Only a compaction of both removes it.
/// Once lookups have read as many stale postings as the table has entries, they have cost more than that compaction.
#[derive(Default)]
pub(crate) struct StalePostings {
    read: AtomicU64,
    /// Whether a compaction is to follow the pending flushes.
    pub(super) compaction_due: AtomicBool,
}

impl StalePostings {
    /// Counts a lookup that read `stale` postings in vain and had `found` results.
    pub(super) fn count(&self, stale: u64, found: u64) {
        if stale > found / RESULTS_PER_TOLERATED {
            self.read.fetch_add(stale, Ordering::Relaxed);
        }
    }

    /// Returns whether the count has reached the table's number of `entries`, and resets it if so.
    pub(super) fn take_trigger(&self, entries: impl FnOnce() -> u64) -> bool {
        let read = self.read.load(Ordering::Relaxed);
        read >= STALE_POSTINGS_MIN && read >= entries() && self.read.swap(0, Ordering::Relaxed) >= read
    }
}
