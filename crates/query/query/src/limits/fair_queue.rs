//! The queue of statements that wait for admission, in which connections take turns.

use dunlin_types::MonoTime;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::sync::oneshot;

/// Statements that wait for a `T`, in one queue for each connection.
pub(super) struct FairQueue<T> {
    /// Queued statements by connection id.
    queues: BTreeMap<u64, VecDeque<oneshot::Sender<T>>>,
    /// Round-robin order of the connections that have a non-empty queue.
    round_robin: VecDeque<u64>,
    waiting: usize,
    /// Smoothed interval between completions while statements are queued, in nanoseconds.
    completion_interval_ns: u64,
    last_completion: Option<MonoTime>,
}

impl<T> FairQueue<T> {
    pub(super) fn new() -> FairQueue<T> {
        FairQueue {
            queues: BTreeMap::new(),
            round_robin: VecDeque::new(),
            waiting: 0,
            completion_interval_ns: 0,
            last_completion: None,
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    pub(super) fn push(&mut self, connection: u64) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        let queue = self.queues.entry(connection).or_default();
        if queue.is_empty() {
            self.round_robin.push_back(connection);
        }
        queue.push_back(sender);
        self.waiting += 1;
        receiver
    }

    /// Removes the oldest entry of a connection's queue whose waiter has timed out or was cancelled.
    pub(super) fn remove_closed(&mut self, connection: u64) {
        let Some(queue) = self.queues.get_mut(&connection) else { return };
        let Some(index) = queue.iter().position(oneshot::Sender::is_closed) else { return };
        queue.remove(index);
        self.waiting -= 1;
        if queue.is_empty() {
            self.queues.remove(&connection);
            self.round_robin.retain(|other| *other != connection);
        }
    }

    /// Pops the next waiter in round-robin order, skipping cancelled ones.
    pub(super) fn next(&mut self) -> Option<oneshot::Sender<T>> {
        loop {
            let connection = self.round_robin.pop_front()?;
            let queue = self.queues.get_mut(&connection)?;
            let first = queue.pop_front();
            if queue.is_empty() {
                self.queues.remove(&connection);
            } else {
                self.round_robin.push_back(connection);
            }
            self.waiting -= 1;
            if let Some(sender) = first.filter(|sender| !sender.is_closed()) {
                return Some(sender);
            }
        }
    }

    /// Removes and returns the newest waiter of the longest queue.
    pub(super) fn evict(&mut self) -> Option<oneshot::Sender<T>> {
        let (&id, queue) = self.queues.iter_mut().max_by_key(|(id, queue)| (queue.len(), **id))?;
        let evicted = queue.pop_back()?;
        self.waiting -= 1;
        if queue.is_empty() {
            self.queues.remove(&id);
            self.round_robin.retain(|other| *other != id);
        }
        Some(evicted)
    }

    /// Returns whether another connection has a queue that is at least two entries longer than that of `connection`.
    pub(super) fn has_longer_queue(&self, connection: u64) -> bool {
        let own = self.queues.get(&connection).map_or(0, VecDeque::len);
        // With a difference of one, eviction would only swap the two lengths.
        self.queues.values().any(|queue| queue.len() > own + 1)
    }

    pub(super) fn record_completion(&mut self, now: impl FnOnce() -> MonoTime) {
        // The interval between completions measures throughput only while statements are queued.
        if self.waiting == 0 {
            self.last_completion = None;
            return;
        }
        let now = now();
        if let Some(last) = self.last_completion {
            let gap = u64::try_from(now.since(last).as_nanos()).unwrap_or(u64::MAX);
            // Exponentially weighted moving average with weight 1/32.
            self.completion_interval_ns = if self.completion_interval_ns == 0 {
                gap
            } else {
                self.completion_interval_ns - self.completion_interval_ns / 32 + gap / 32
            };
        }
        self.last_completion = Some(now);
    }

    pub(super) fn expected_wait(&self) -> Duration {
        Duration::from_nanos(self.completion_interval_ns.saturating_mul(self.waiting as u64))
    }
}
