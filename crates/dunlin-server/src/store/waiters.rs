//! Queues of requests waiting for the commit log to reach a position.

use super::Mutex;
use super::atomic::{AtomicU64, AtomicUsize, Ordering};
use dunlin_replication::store::StoreError;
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

/// Requests waiting for a commit log position, ordered by position.
#[derive(Default)]
pub(super) struct Waiters {
    queues: Mutex<WaiterQueues>,
    count: AtomicUsize,
    /// Highest commit log position that any request has waited for, with one field per durability level.
    wanted_durable: AtomicU64,
    wanted_written: AtomicU64,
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
                self.wanted_durable.fetch_max(position.0, Ordering::Release);
            }
            Durability::Buffered => {
                queues.written.push(waiter);
                self.wanted_written.fetch_max(position.0, Ordering::Release);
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
        if self.wanted_durable.load(Ordering::Acquire) > durable.0 {
            Some(Durability::Synced)
        } else if self.wanted_written.load(Ordering::Acquire) > written.max(durable).0 {
            // An fsynced position has also been written, so either position satisfies a buffered request.
            Some(Durability::Buffered)
        } else {
            None
        }
    }

    /// Returns whether [`Waiters::complete`] would wake any waiter.
    pub(super) fn reached(&self, durable: LogPosition, written: LogPosition) -> bool {
        let queues = self.queues.lock();
        let first = |queue: &BinaryHeap<Reverse<Waiter>>| queue.peek().map(|Reverse(w)| w.position);
        first(&queues.durable).is_some_and(|at| at <= durable)
            || first(&queues.written).is_some_and(|at| at <= written.max(durable))
    }

    /// Wakes the waiters whose position has been reached, in order, and returns their number.
    pub(super) fn complete(&self, durable: LogPosition, written: LogPosition) -> usize {
        let mut done = Vec::new();
        {
            let mut queues = self.queues.lock();
            let queues = &mut *queues;
            for (queue, reached) in
                [(&mut queues.durable, durable), (&mut queues.written, written.max(durable))]
            {
                while queue.peek().is_some_and(|Reverse(waiter)| waiter.position <= reached) {
                    done.extend(queue.pop().map(|Reverse(waiter)| waiter.sender));
                }
            }
        }
        let count = done.len();
        self.respond(done, &Ok(()));
        count
    }

    /// Completes all waiters with `error`.
    pub(super) fn fail(&self, error: &StoreError) {
        let mut done = Vec::new();
        {
            let mut queues = self.queues.lock();
            let queues = &mut *queues;
            for queue in [&mut queues.durable, &mut queues.written] {
                while let Some(Reverse(waiter)) = queue.pop() {
                    done.push(waiter.sender);
                }
            }
        }
        self.respond(done, &Err(error.clone()));
    }

    fn respond(&self, done: Vec<oneshot::Sender<WaitResult>>, response: &WaitResult) {
        self.count.fetch_sub(done.len(), Ordering::Relaxed);
        for waiter in done {
            // The request may have been cancelled.
            let _ = waiter.send(response.clone());
        }
    }
}
