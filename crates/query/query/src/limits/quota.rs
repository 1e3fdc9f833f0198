//! A node-wide limit on a number of requests, divided among the node's workers.
//!
//! Half of the limit is divided evenly, so that no worker is starved by the others, and a worker within its
//! share touches no shared memory. The other half is lent to whichever workers need more, so that a single
//! busy connection is not confined to a small share.

use super::atomic::{AtomicUsize, Ordering};
use dunlin_types::striped::Padded;
use std::sync::Arc;

/// Number of places that a worker borrows at a time.
pub(crate) const BORROW: usize = 16;

/// One worker's part of a node-wide limit. All parts together allow at most the limit, but each allows at
/// least one place.
#[derive(Debug)]
pub struct Quota {
    /// Number of places that only this worker can use.
    share: usize,
    /// Number of places that this worker has taken from the pool.
    borrowed: usize,
    /// Number of places that any worker may borrow.
    pool: Arc<Padded<AtomicUsize>>,
}

impl Quota {
    /// Creates the first worker's part of a limit that `workers` workers share.
    pub fn new(limit: usize, workers: usize) -> Quota {
        let share = if workers > 1 { (limit / 2 / workers).max(1) } else { limit };
        let pool = Arc::new(Padded(AtomicUsize::new(limit.saturating_sub(share * workers.max(1)))));
        Quota { share, borrowed: 0, pool }
    }

    /// Creates another worker's part of the same limit.
    pub fn for_worker(&self) -> Quota {
        Quota { share: self.share, borrowed: 0, pool: Arc::clone(&self.pool) }
    }

    /// Returns whether a worker that uses `used` places may use one more, borrowing it if necessary.
    pub fn has_room(&mut self, used: usize) -> bool {
        if used >= self.share + self.borrowed {
            let take = |left: usize| (left > 0).then(|| left.saturating_sub(BORROW));
            let left = self.pool.try_update(Ordering::Relaxed, Ordering::Relaxed, take);
            self.borrowed += left.map_or(0, |left| left.min(BORROW));
        }
        used < self.share + self.borrowed
    }

    /// Returns borrowed places to the pool once the worker uses only `used`. It keeps a few for as long as it
    /// needs its whole share.
    pub fn release(&mut self, used: usize) {
        let needed = used.saturating_sub(self.share);
        let kept = if used < self.share {
            0
        } else if self.borrowed > needed + 2 * BORROW {
            needed + BORROW
        } else {
            self.borrowed
        };
        debug_assert!(
            kept >= needed.min(self.borrowed),
            "a place that is in use is not returned to the pool"
        );
        if kept < self.borrowed {
            self.pool.fetch_add(self.borrowed - kept, Ordering::Relaxed);
            self.borrowed = kept;
        }
    }
}

#[cfg(any(test, feature = "testing"))]
impl Quota {
    /// Returns the number of places that this worker could use now, if no other borrowed any more.
    pub fn capacity(&self) -> usize {
        self.share + self.borrowed + self.pool.load(Ordering::Relaxed)
    }
}
