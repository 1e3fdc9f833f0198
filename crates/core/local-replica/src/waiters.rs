//! Queues of requests waiting for the commit log to reach a position.

use super::Mutex;
use super::atomic::{AtomicU64, AtomicUsize, Ordering};
use dunlin_replication::replica::store::StoreError;
use dunlin_storage::LogPosition;
use dunlin_types::Durability;
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// Maximum number of writes and reads waiting at once; further ones are rejected.
const WAITING_MAX: usize = 65_536;

type WaitResult = Result<(), StoreError>;

/// Requests in the order of their positions, and then of their arrival. Most are added at the end.
type WaiterQueue = VecDeque<(LogPosition, oneshot::Sender<WaitResult>)>;

#[derive(Default)]
struct WaiterQueues {
    durable: WaiterQueue,
    written: WaiterQueue,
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
        let (queue, bounds) = match goal {
            Durability::Synced => (&mut queues.durable, &self.durable),
            Durability::Buffered => (&mut queues.written, &self.written),
        };
        let at = queue.partition_point(|(other, _)| *other <= position);
        queue.insert(at, (position, sender));
        bounds.include(position);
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
                let count = queue.partition_point(|(position, _)| *position <= reached);
                if count > 0 {
                    done.extend(queue.drain(..count).map(|(_, sender)| sender));
                    let lowest = queue.front().map_or(u64::MAX, |(position, _)| position.0);
                    bounds.lowest.store(lowest, Ordering::Release);
                }
            }
        }

        // Waking a request takes time, so it is done outside the lock.
        let count = done.len();
        self.count.fetch_sub(count, Ordering::Relaxed);
        for waiter in done {
            // The request may have been cancelled.
            let _ = waiter.send(response.clone());
        }
        count
    }
}
