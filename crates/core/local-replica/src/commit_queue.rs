//! A worker's own part of the store: its requests that wait for a commit. Requests on different workers
//! therefore share no lock in the store, and a commit wakes each worker at most once.

use super::waiters::Waiters;
use dunlin_peers::store::StoreError;
use dunlin_peers::store::durability::{AwaitedPosition, LogWaitQueue};
use parking_lot::{RecursiveRwLock, RecursiveRwLockReadGuard};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, Waker};
use tokio::sync::Notify;

/// The requests of one worker that wait for the commit log.
#[repr(align(128))]
pub(super) struct CommitQueue {
    pub(super) waiters: Waiters,
    /// Whether the store has stopped accepting writes. Each write holds the read lock until it is in the
    /// commit log, so that the final commit includes every write.
    closed: RecursiveRwLock<bool>,
    /// Recent group commit size: the peak number of requests completed by one commit, halved with each later
    /// commit.
    batch: AtomicUsize,
    /// Signalled when a request waits for a commit while [`CommitQueue::record_batch`] reports several at a time.
    pub(super) requested: Notify,
    /// Signalled after a commit that completes requests of this queue.
    pub(super) committed: Notify,
    /// Wakes the committer.
    pub(super) wake: Box<dyn Fn() + Send + Sync>,
}

impl CommitQueue {
    pub(super) fn new(wake: impl Fn() + Send + Sync + 'static) -> CommitQueue {
        CommitQueue {
            waiters: Waiters::default(),
            closed: RecursiveRwLock::new(false),
            batch: AtomicUsize::new(0),
            requested: Notify::new(),
            committed: Notify::new(),
            wake: Box::new(wake),
        }
    }

    /// Admits a write, unless the store is stopping or overloaded. The guard must be held until the write is
    /// in the commit log.
    pub(super) fn admit_write(&self) -> Result<RecursiveRwLockReadGuard<'_, bool>, StoreError> {
        let closed = self.closed.read();
        if *closed {
            Err(StoreError::Stopping)
        } else if self.waiters.is_full() {
            // Checked before the write is applied, while it can still be reported as rejected.
            Err(StoreError::Overloaded)
        } else {
            Ok(closed)
        }
    }

    /// Stops accepting writes, and waits until writes already admitted are in the commit log.
    pub(super) fn close(&self) {
        *self.closed.write() = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        *self.closed.read()
    }

    /// Wakes the committer. A wakeup costs more than a write, so under load it is done once for all writes in
    /// the same event-loop iteration, by the task that awaits `requested` (invariant E4).
    fn request_commit(&self) {
        match self.batch.load(Ordering::Relaxed) {
            0 | 1 => (self.wake)(),
            _ => self.requested.notify_one(),
        }
    }

    /// Records how many requests a commit has completed.
    pub(super) fn record_batch(&self, completed: usize) {
        let decayed = self.batch.load(Ordering::Relaxed) / 2;
        self.batch.store(completed.max(decayed), Ordering::Relaxed);
    }
}

impl LogWaitQueue for CommitQueue {
    fn poll_position(&self, awaited: &mut AwaitedPosition, waker: &Waker) -> Poll<Result<(), StoreError>> {
        let is_new = awaited.ticket.is_none();
        let result = self.waiters.poll(awaited, waker);
        if is_new && result.is_pending() {
            self.request_commit();
        }
        result
    }
}
