//! Memory budget for large requests, from their first bytes until they are planned.
//!
//! A connection that lacks memory is not read, so its peer waits. The oldest request is served first, and one at a time
//! may exceed the budget, so requests that each hold a part of it cannot block each other. While a request waits, the
//! memory of peers that have nearly stopped sending is reclaimed.

use dunlin_query::ClientServices;
use dunlin_types::MonoTime;
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Time in which a peer must send [`PROGRESS_BYTES`] to keep its memory while others wait for it.
const PROGRESS_TIME: Duration = Duration::from_secs(2);
const PROGRESS_BYTES: usize = 64 << 10;
/// Interval at which a request that waits for memory checks its deadline, and looks for such peers.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Factor by which a share may exceed the received bytes of a request whose size is known. Reserving early lets requests
/// complete one after the other; reserving all at once would let a peer hold memory by merely announcing it.
const AHEAD_FACTOR: usize = 8;

/// Memory budget for partly received requests, shared by all connections of a port.
pub struct ReceiveBudget {
    runtime: SharedRuntime,
    capacity: usize,
    /// Bytes that a connection may buffer without a share.
    pub(crate) free_bytes: usize,
    /// Longest wait for memory.
    wait: Duration,
    inner: Mutex<ReceiveBudgetState>,
}

#[derive(Default)]
struct ReceiveBudgetState {
    used: usize,
    /// Number of shares created so far; also the id of the newest.
    created: u64,
    shares: BTreeMap<u64, ShareEntry>,
    /// The shares that wait to grow.
    waiting: BTreeMap<u64, Waker>,
    /// The share that may exceed the budget.
    overdrawn: Option<u64>,
}

struct ShareEntry {
    bytes: usize,
    /// The time and the size of the request when it last made progress.
    progress: (MonoTime, usize),
    /// Waker of a connection that is waiting for its peer. Only such a connection can lose its memory to others.
    reading: Option<Waker>,
}

/// One connection's share of a [`ReceiveBudget`]; released on drop.
pub(crate) struct ReceiveShare {
    pub budget: Arc<ReceiveBudget>,
    /// Id of its entry, while the request is large.
    number: Option<u64>,
    bytes: usize,
    /// The deadline of the current wait for memory, and the timer of its next check.
    wait: Option<(MonoTime, BoxFuture<'static, ()>)>,
}

impl ReceiveBudget {
    /// Creates the budget of one of a node's ports.
    pub fn of_port(services: &ClientServices) -> Arc<ReceiveBudget> {
        let settings = &services.settings;
        Arc::new(ReceiveBudget {
            runtime: Arc::clone(services.runtime()),
            capacity: settings.input_bytes,
            free_bytes: settings.connection_bytes,
            wait: settings.stall_timeout,
            inner: Mutex::default(),
        })
    }

    /// Creates a budget of `capacity` bytes, with the other settings of a node that has much memory.
    #[cfg(any(test, feature = "testing"))]
    pub fn new(capacity: usize, runtime: SharedRuntime) -> Arc<ReceiveBudget> {
        let (free_bytes, wait) = (64 << 10, Duration::from_secs(30));
        Arc::new(ReceiveBudget { runtime, capacity, free_bytes, wait, inner: Mutex::default() })
    }

    /// Returns the number of bytes still available.
    #[cfg(test)]
    pub fn left(&self) -> usize {
        self.capacity.saturating_sub(self.inner.lock().used)
    }
}

impl ReceiveBudgetState {
    fn add(&mut self, now: MonoTime) -> u64 {
        self.created += 1;
        self.shares.insert(self.created, ShareEntry { bytes: 0, progress: (now, 0), reading: None });
        self.created
    }

    /// Grants `more` bytes to a share if it is its turn. With `reclaims_at`, takes them from stalled peers if necessary.
    fn grant(&mut self, number: u64, more: usize, capacity: usize, reclaims_at: Option<MonoTime>) -> bool {
        if self.overdrawn != Some(number) {
            if self.waiting.first_key_value().is_some_and(|(first, _)| *first < number) {
                return false;
            }
            while self.used + more > capacity {
                if self.overdrawn.is_none() {
                    self.overdrawn = Some(number);
                    break;
                }
                if !reclaims_at.is_some_and(|now| self.evict_longest_stalled(now)) {
                    return false;
                }
            }
        }
        self.used += more;
        self.waiting.remove(&number);
        self.wake_first();
        true
    }

    /// Reclaims the memory of the connection whose peer has made no progress for longest. Returns false if none has
    /// stalled for long enough.
    fn evict_longest_stalled(&mut self, now: MonoTime) -> bool {
        let is_stalled =
            |held: &ShareEntry| held.reading.is_some() && now.since(held.progress.0) >= PROGRESS_TIME;
        let stalled = self.shares.iter().filter(|(_, held)| is_stalled(held));
        let Some((&number, _)) = stalled.min_by_key(|(_, held)| held.progress.0) else { return false };
        self.remove(number);
        true
    }

    /// Removes a share, unless it was evicted.
    fn remove(&mut self, number: u64) {
        let Some(held) = self.shares.remove(&number) else { return };
        self.used -= held.bytes;
        self.waiting.remove(&number);
        self.overdrawn.take_if(|overdrawn| *overdrawn == number);
        held.reading.into_iter().for_each(Waker::wake);
        self.wake_first();
    }

    fn wake_first(&self) {
        if let Some((_, first)) = self.waiting.first_key_value() {
            first.wake_by_ref();
        }
    }
}

impl ReceiveShare {
    /// Creates a share of zero bytes.
    pub fn new(budget: Arc<ReceiveBudget>) -> ReceiveShare {
        ReceiveShare { budget, number: None, bytes: 0, wait: None }
    }

    /// Returns whether the request is large.
    pub fn is_used(&self) -> bool {
        self.number.is_some()
    }

    /// Returns whether the connection has the memory for `bytes`.
    pub fn covers(&self, bytes: usize) -> bool {
        bytes <= self.bytes.max(self.budget.free_bytes)
    }

    /// Waits until the connection has the memory for the `held` bytes of a request of at most `total`, and so may read
    /// more. Yields false, and is then empty, if that takes too long or the memory was reclaimed for others. That can
    /// happen until the next call of [`ReceiveShare::keep`], and wakes the task.
    #[inline]
    pub fn poll_room(&mut self, context: &mut Context<'_>, held: usize, total: Option<usize>) -> Poll<bool> {
        if self.number.is_none() && held <= self.budget.free_bytes {
            return Poll::Ready(true);
        }
        loop {
            let polled = self.poll_entry(context, held, total);
            if polled.is_ready() {
                self.wait = None;
                if polled == Poll::Ready(false) {
                    self.release();
                }
                return polled;
            }
            let ReceiveBudget { runtime, wait, .. } = &*self.budget;
            let (_, timer) =
                self.wait.get_or_insert_with(|| (runtime.mono().after(*wait), runtime.sleep(CHECK_INTERVAL)));
            std::task::ready!(timer.as_mut().poll(context));
            *timer = runtime.sleep(CHECK_INTERVAL);
        }
    }

    fn poll_entry(&mut self, context: &Context<'_>, held: usize, total: Option<usize>) -> Poll<bool> {
        let ReceiveBudget { runtime, capacity, wait, inner, .. } = &*self.budget;
        let now = runtime.mono();
        let mut inner = inner.lock();
        let number = *self.number.get_or_insert_with(|| inner.add(now));
        let Some(entry) = inner.shares.get_mut(&number).filter(|_| held <= *capacity) else {
            return Poll::Ready(false);
        };
        entry.reading = None;

        let must_grow = held > self.bytes;
        if must_grow {
            let wanted = total.map_or(2 * held, |total| next_share(held, total)).clamp(held, *capacity);
            let deadline = self.wait.as_ref().map(|(deadline, _)| *deadline);
            // After a pause of the node itself, the peers first get the time to be read.
            let has_waited = deadline.is_some_and(|deadline| deadline.since(now) + CHECK_INTERVAL <= *wait);
            if !inner.grant(number, wanted - self.bytes, *capacity, has_waited.then_some(now)) {
                inner.waiting.insert(number, context.waker().clone());
                return if deadline.is_some_and(|deadline| now >= deadline) {
                    Poll::Ready(false)
                } else {
                    Poll::Pending
                };
            }
            self.bytes = wanted;
        }

        let entry = inner.shares.get_mut(&number).expect("only a share that waits for its peer is evicted");
        if must_grow || held >= entry.progress.1 + PROGRESS_BYTES {
            entry.progress = (now, held);
        }
        (entry.bytes, entry.reading) = (self.bytes, Some(context.waker().clone()));
        Poll::Ready(true)
    }

    /// Records that the connection no longer waits for its peer.
    #[inline]
    pub fn keep(&self) {
        if let Some(number) = self.number
            && let Some(entry) = self.budget.inner.lock().shares.get_mut(&number)
        {
            entry.reading = None;
        }
    }

    /// Returns the memory to the budget.
    #[inline]
    pub fn release(&mut self) {
        if let Some(number) = self.number.take() {
            (self.bytes, self.wait) = (0, None);
            self.budget.inner.lock().remove(number);
        }
    }
}

/// Returns the share for `held` bytes of a request of `total`. It covers the whole request as early as [`AHEAD_FACTOR`]
/// allows, so that little must be copied into the buffer of that size.
fn next_share(held: usize, total: usize) -> usize {
    let ahead = AHEAD_FACTOR * held;
    if ahead >= total { total } else { ahead.min((total - 1) / AHEAD_FACTOR) }
}

impl Drop for ReceiveShare {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_covers_a_request_once_an_eighth_has_arrived() {
        for total in [100_000, 1_000_000, 1 << 20, 10_000_001] {
            let mut share = 0;
            for held in (1000..=total).step_by(1000) {
                if held > share {
                    share = next_share(held, total);
                }
                assert!((held..=AHEAD_FACTOR * held).contains(&share), "{share} for {held} of {total}");
                assert_eq!(share == total, AHEAD_FACTOR * held >= total, "{share} for {held} of {total}");
            }
        }
    }
}
