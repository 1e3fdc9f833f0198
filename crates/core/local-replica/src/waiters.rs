//! Queues of requests waiting for the commit log to reach a position.

use super::Mutex;
use super::atomic::{AtomicU64, AtomicUsize, Ordering};
use dunlin_peers::store::StoreError;
use dunlin_peers::store::durability::AwaitedPosition;
use dunlin_storage::LogPosition;
use dunlin_types::Durability;
use std::collections::VecDeque;
use std::task::{Poll, Waker};

/// Maximum number of writes and reads waiting at once; further ones are rejected.
const WAITING_MAX: usize = 65_536;

struct Waiter {
    position: LogPosition,
    ticket: u64,
    requests: usize,
    waker: Waker,
}

/// The waiters for one durability.
#[derive(Default)]
struct WaiterQueue {
    /// In the order of their positions, and then of their tickets. Most are added at the end.
    waiters: VecDeque<Waiter>,
}

impl WaiterQueue {
    /// Returns the index that a waiter has, or would have.
    fn search(&self, position: LogPosition, ticket: u64) -> Result<usize, usize> {
        match self.waiters.back() {
            Some(last) if (last.position, last.ticket) >= (position, ticket) => {
                self.waiters.binary_search_by_key(&(position, ticket), |other| (other.position, other.ticket))
            }
            _ => Err(self.waiters.len()),
        }
    }
}

#[derive(Default)]
struct WaiterQueues {
    durable: WaiterQueue,
    written: WaiterQueue,
    last_ticket: u64,
    /// Error of the waiters that were last removed before their position was reached.
    failure: Option<StoreError>,
    /// Whether no further commit will come, so that new waiters fail too.
    is_closed: bool,
}

/// Bounds of the positions in one queue. They are changed under the lock of the queues and read without it, so
/// that the committer takes no lock which a worker needs for each write.
struct PositionBounds {
    /// Lowest position that a request waits for, or `u64::MAX` if none waits.
    lowest: AtomicU64,
    /// Highest position that any request has waited for.
    highest: AtomicU64,
    /// Position up to which the log was last seen to have this durability. It is also raised without the lock.
    reached: AtomicU64,
}

impl Default for PositionBounds {
    fn default() -> PositionBounds {
        PositionBounds {
            lowest: AtomicU64::new(u64::MAX),
            highest: AtomicU64::new(0),
            reached: AtomicU64::new(0),
        }
    }
}

impl PositionBounds {
    fn include(&self, position: LogPosition) {
        if position.0 < self.lowest.load(Ordering::Relaxed) {
            self.lowest.store(position.0, Ordering::Release);
        }
        if position.0 > self.highest.load(Ordering::Relaxed) {
            self.highest.store(position.0, Ordering::Release);
        }
    }
}

/// Requests waiting for a commit log position, ordered by position.
#[derive(Default)]
pub(super) struct Waiters {
    queues: Mutex<WaiterQueues>,
    /// Number of waiting requests. It is changed under the lock of the queues.
    count: AtomicUsize,
    durable: PositionBounds,
    written: PositionBounds,
}

impl Waiters {
    /// Returns whether a further waiter would fail now.
    pub(super) fn is_full(&self) -> bool {
        self.count() >= WAITING_MAX
    }

    /// Returns the result of a wait, if it has one. Otherwise keeps `waker` for that time. A wait without a ticket is
    /// given one, and the caller must then wake the committer.
    pub(super) fn poll(&self, awaited: &mut AwaitedPosition, waker: &Waker) -> Poll<Result<(), StoreError>> {
        let AwaitedPosition { position, durability, requests, ticket } = *awaited;
        let WaiterQueues { durable, written, last_ticket, failure, is_closed } = &mut *self.queues.lock();
        let (queue, bounds) = match durability {
            Durability::Synced => (durable, &self.durable),
            Durability::Buffered => (written, &self.written),
        };
        if position.0 <= bounds.reached.load(Ordering::Acquire) {
            return Poll::Ready(Ok(()));
        }

        match queue.search(position, ticket.unwrap_or(u64::MAX)) {
            Ok(at) => queue.waiters[at].waker.clone_from(waker),
            Err(_) if ticket.is_some() || *is_closed => {
                return Poll::Ready(Err(failure.clone().expect("only a failure ends a wait early")));
            }
            Err(_) if self.is_full() => {
                // Not `Overloaded`: a write that gets here is already applied and may still become durable.
                let reason = "too many requests are waiting for the commit log".into();
                return Poll::Ready(Err(StoreError::Unconfirmed(reason)));
            }
            Err(at) => {
                *last_ticket += 1;
                awaited.ticket = Some(*last_ticket);
                let waiter = Waiter { position, ticket: *last_ticket, requests, waker: waker.clone() };
                queue.waiters.insert(at, waiter);
                bounds.include(position);
                self.count.store(self.count() + requests, Ordering::Relaxed);
            }
        }
        Poll::Pending
    }

    /// Returns the number of waiting requests.
    pub(super) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the strongest durability (fsynced, or written to the OS) that any waiting request still needs
    /// from the commit log, or `None` if there is none.
    pub(super) fn required_durability(
        &self,
        durable: LogPosition,
        written: LogPosition,
    ) -> Option<Durability> {
        if self.durable.highest.load(Ordering::Acquire) > durable.0 {
            Some(Durability::Synced)
        } else if self.written.highest.load(Ordering::Acquire) > written.max(durable).0 {
            // An fsynced position has also been written, so either position satisfies a buffered request.
            Some(Durability::Buffered)
        } else {
            None
        }
    }

    /// Records the positions of the log, so that a wait which they cover ends in its first poll. Takes no lock.
    pub(super) fn advance(&self, durable: LogPosition, written: LogPosition) {
        self.durable.reached.fetch_max(durable.0, Ordering::Release);
        self.written.reached.fetch_max(written.max(durable).0, Ordering::Release);
    }

    /// Returns whether [`Waiters::complete`] would wake any waiter. Takes no lock, so it may miss a request that
    /// is being added; that request wakes the committer afterwards.
    pub(super) fn reached(&self, durable: LogPosition, written: LogPosition) -> bool {
        self.durable.lowest.load(Ordering::Acquire) <= durable.0
            || self.written.lowest.load(Ordering::Acquire) <= written.max(durable).0
    }

    /// Wakes the waiters whose position has been reached, in order, and returns their number of requests.
    pub(super) fn complete(&self, durable: LogPosition, written: LogPosition) -> usize {
        self.advance(durable, written);
        self.wake(|_| [durable, written.max(durable)])
    }

    /// Ends all waits with `error`.
    pub(super) fn fail(&self, error: StoreError) {
        self.wake(|queues| {
            queues.failure = Some(error);
            [LogPosition(u64::MAX); 2]
        });
    }

    /// Ends all waits with `error`, and also the later ones for a position that has not been reached.
    pub(super) fn close(&self, error: StoreError) {
        self.wake(|queues| {
            queues.failure = Some(error);
            queues.is_closed = true;
            [LogPosition(u64::MAX); 2]
        });
    }

    /// Wakes the waiters up to the positions that `update` returns for the two queues, and returns their number of
    /// requests.
    fn wake(&self, update: impl FnOnce(&mut WaiterQueues) -> [LogPosition; 2]) -> usize {
        let mut done = Vec::new();
        let mut guard = self.queues.lock();
        let queues = &mut *guard;
        let [durable, written] = update(queues);
        for (WaiterQueue { waiters, .. }, bounds, end) in
            [(&mut queues.durable, &self.durable, durable), (&mut queues.written, &self.written, written)]
        {
            let count = waiters.partition_point(|waiter| waiter.position <= end);
            if count > 0 {
                done.extend(waiters.drain(..count));
                let lowest = waiters.front().map_or(u64::MAX, |waiter| waiter.position.0);
                bounds.lowest.store(lowest, Ordering::Release);
            }
        }
        let requests = done.iter().map(|waiter| waiter.requests).sum();
        self.count.store(self.count() - requests, Ordering::Relaxed);
        drop(guard);

        // Waking a request takes time, so it is done outside the lock.
        for waiter in done {
            waiter.waker.wake();
        }
        requests
    }
}
