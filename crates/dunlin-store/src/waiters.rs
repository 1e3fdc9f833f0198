//! Queues of requests waiting for the commit log to reach a position.

use super::Mutex;
use super::atomic::{AtomicU64, AtomicUsize, Ordering};
use dunlin_replication::replica::store::StoreError;
use dunlin_storage::LogPosition;
use dunlin_types::Durability;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use tokio::sync::oneshot;

/// Maximum number of writes and reads waiting at once; further ones are rejected.
const WAITING_MAX: usize = 65_536;

type WaitResult = Result<(), StoreError>;

struct Waiter {
    position: LogPosition,
    /// Sequence number that breaks ties between equal positions.
    number: u64,
    sender: oneshot::Sender<WaitResult>,
}

impl PartialEq for Waiter {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}
impl Eq for Waiter {}
impl PartialOrd for Waiter {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Waiter {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.position, self.number).cmp(&(other.position, other.number))
    }
}

#[derive(Default)]
struct WaiterQueues {
    durable: BinaryHeap<Reverse<Waiter>>,
    written: BinaryHeap<Reverse<Waiter>>,
    number: u64,
}

/// Bounds of the positions in one queue. They are changed under the lock of the queues and read without it, so
/// that the committer takes no lock which a worker needs for each write.
struct PositionBounds {
    /// Lowest position that a request waits for, or `u64::MAX` if none waits.
    lowest: AtomicU64,
    /// Highest position that any request has waited for.
    highest: AtomicU64,
}

impl Default for PositionBounds {
    fn default() -> PositionBounds {
        PositionBounds { lowest: AtomicU64::new(u64::MAX), highest: AtomicU64::new(0) }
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
    count: AtomicUsize,
    durable: PositionBounds,
    written: PositionBounds,
}

impl Waiters {
    /// Returns whether [`Waiters::add`] would fail now.
    pub(super) fn is_full(&self) -> bool {
        self.count.load(Ordering::Relaxed) >= WAITING_MAX
    }

    /// Registers a request that waits for the commit log to reach `position`. Returns `None` if too many
    /// requests are waiting.
    pub(super) fn add(
        &self,
        position: LogPosition,
        goal: Durability,
    ) -> Option<oneshot::Receiver<WaitResult>> {
        if self.is_full() {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        let mut queues = self.queues.lock();
        queues.number += 1;
        let waiter = Reverse(Waiter { position, number: queues.number, sender });
        match goal {
            Durability::Synced => {
                queues.durable.push(waiter);
                self.durable.include(position);
            }
            Durability::Buffered => {
                queues.written.push(waiter);
                self.written.include(position);
            }
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        Some(receiver)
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

    /// Returns whether [`Waiters::complete`] would wake any waiter. Takes no lock, so it may miss a request that
    /// is being added; that request wakes the committer afterwards.
    pub(super) fn reached(&self, durable: LogPosition, written: LogPosition) -> bool {
        self.durable.lowest.load(Ordering::Acquire) <= durable.0
            || self.written.lowest.load(Ordering::Acquire) <= written.max(durable).0
    }

    /// Wakes the waiters whose position has been reached, in order, and returns their number.
    pub(super) fn complete(&self, durable: LogPosition, written: LogPosition) -> usize {
        self.respond(durable, written.max(durable), &Ok(()))
    }

    /// Completes all waiters with `error`.
    pub(super) fn fail(&self, error: &StoreError) {
        self.respond(LogPosition(u64::MAX), LogPosition(u64::MAX), &Err(error.clone()));
    }

    /// Sends `response` to the waiters up to the position of their queue, and returns their number.
    fn respond(&self, durable: LogPosition, written: LogPosition, response: &WaitResult) -> usize {
        let mut done = Vec::new();
        {
            let mut queues = self.queues.lock();
            let queues = &mut *queues;
            for (queue, bounds, reached) in
                [(&mut queues.durable, &self.durable, durable), (&mut queues.written, &self.written, written)]
            {
                let before = done.len();
                while queue.peek().is_some_and(|Reverse(waiter)| waiter.position <= reached) {
                    done.extend(queue.pop().map(|Reverse(waiter)| waiter.sender));
                }
                if done.len() > before {
                    let lowest = queue.peek().map_or(u64::MAX, |Reverse(waiter)| waiter.position.0);
                    bounds.lowest.store(lowest, Ordering::Release);
                }
            }
        }
        let count = done.len();
        self.count.fetch_sub(count, Ordering::Relaxed);
        for waiter in done {
            // The request may have been cancelled.
            let _ = waiter.send(response.clone());
        }
        count
    }
}
