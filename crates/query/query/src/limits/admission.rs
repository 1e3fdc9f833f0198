//! Admission control: queues statements per connection and sheds load before any work is done.
//!
//! The number of concurrent statements is limited ([`crate::limits::concurrency_limit`]). The others wait briefly in
//! per-connection queues that are served round-robin, so a connection that pipelines a thousand statements
//! gets only its fair share. A statement that could not start soon is rejected immediately. When the queues
//! are full, the newest statement of the longest queue is rejected in favour of a connection with a shorter
//! queue.
//!
//! Each worker has its own queues and adaptive limit. The maximum numbers of executing and of queued
//! statements apply to the whole node ([`crate::limits::quota`]).

use crate::error::QueryError;
use crate::limits::concurrency_limit::{ConcurrencyLimit, ConcurrencyLimitSettings};
use crate::limits::quota::Quota;
use dunlin_types::MonoTime;
use dunlin_types::runtime::SharedRuntime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Limits for admission control.
#[derive(Clone, Copy, Debug)]
pub struct AdmissionSettings {
    /// Settings of the adaptive limit on concurrent statements.
    pub limit: ConcurrencyLimitSettings,
    /// Maximum number of queued statements across all connections of the node.
    pub queue: usize,
    /// Maximum queueing time for clients that receive a retry-after delay on rejection.
    pub wait: Duration,
}

/// Admission control statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AdmissionStats {
    /// Number of statements executing.
    pub in_flight: usize,
    /// Current limit on concurrent statements.
    pub limit: usize,
    /// Number of queued statements.
    pub waiting: usize,
    /// Number of statements rejected since startup.
    pub rejected: u64,
}

/// Minimum retry delay sent to a rejected client; `RETRY_MAX` is the maximum.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(2);

type AdmissionResult = Result<AdmissionPermit, QueryError>;

/// Admission controller shared by the client connections of one worker. Must be used on that worker only,
/// except to read its statistics.
#[repr(align(128))]
pub struct Admission {
    runtime: SharedRuntime,
    settings: AdmissionSettings,
    state: Mutex<AdmissionState>,
}

struct AdmissionState {
    limit: ConcurrencyLimit,
    /// This worker's part of the node's limit on executing statements.
    executing: Quota,
    /// This worker's part of the node's limit on queued statements.
    queued: Quota,
    in_flight: usize,
    /// Queued statements by connection id.
    queues: BTreeMap<u64, VecDeque<oneshot::Sender<AdmissionResult>>>,
    /// Round-robin order of the connections that have a non-empty queue.
    round_robin: VecDeque<u64>,
    waiting: usize,
    rejected: u64,
    /// Smoothed interval between completions while statements are queued, in nanoseconds.
    completion_interval_ns: u64,
    last_completion: Option<MonoTime>,
}

/// Permit to execute one statement; released on drop.
pub struct AdmissionPermit {
    admission: Option<Arc<Admission>>,
    /// Time spent queueing for the permit.
    pub waited: Duration,
}

impl Admission {
    /// Creates the admission controller of the first of a node's `workers` workers, with empty queues.
    pub fn new(runtime: SharedRuntime, settings: AdmissionSettings, workers: usize) -> Arc<Admission> {
        let quotas = [settings.limit.ceiling, settings.queue].map(|limit| Quota::new(limit, workers));
        Admission::with_quotas(runtime, settings, quotas)
    }

    /// Creates the admission controller of another worker of the same node.
    pub fn for_worker(&self, runtime: SharedRuntime) -> Arc<Admission> {
        let state = self.state.lock();
        let quotas = [&state.executing, &state.queued].map(Quota::for_worker);
        Admission::with_quotas(runtime, self.settings, quotas)
    }

    fn with_quotas(
        runtime: SharedRuntime,
        settings: AdmissionSettings,
        [executing, queued]: [Quota; 2],
    ) -> Arc<Admission> {
        let state = AdmissionState {
            limit: ConcurrencyLimit::new(settings.limit),
            executing,
            queued,
            in_flight: 0,
            queues: BTreeMap::new(),
            round_robin: VecDeque::new(),
            waiting: 0,
            rejected: 0,
            completion_interval_ns: 0,
            last_completion: None,
        };
        Arc::new(Admission { runtime, settings, state: Mutex::new(state) })
    }

    /// Waits up to `wait` for a permit. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails with `OVERLOADED` if the queues are full, the expected or actual wait exceeds `wait`, or the statement
    /// is evicted in favour of another connection.
    pub async fn acquire(self: &Arc<Self>, connection: u64, wait: Duration) -> AdmissionResult {
        let granted = {
            let mut state = self.state.lock();
            // Bypass the queues only when they are empty, so that new statements cannot starve queued ones.
            if state.waiting == 0 && state.has_capacity() {
                state.in_flight += 1;
                return Ok(AdmissionPermit { admission: Some(Arc::clone(self)), waited: Duration::ZERO });
            }

            let expected = state.expected_wait();
            if expected > wait || !state.can_queue() {
                state.rejected += 1;
                // Without eviction, one pipelining connection could fill the queue and lock out all others.
                let Some(evicted) = state.evict_from_longest_queue(connection) else {
                    drop(state);
                    return Err(self.rejection(expected));
                };
                let _ = evicted.send(Err(self.rejection(expected)));
            }
            state.push(connection)
        };

        let queued_at = self.runtime.mono();
        tokio::select! {
            biased;
            // Polled first, so that a permit granted just as the wait expires is still used.
            granted = granted => {
                let mut permit = granted.unwrap_or_else(|_| Err(self.rejection(wait)))?;
                permit.waited = self.runtime.mono().since(queued_at);
                Ok(permit)
            }
            () = self.runtime.sleep(wait) => {
                // `select!` has dropped the receiver, so this waiter's queue entry is closed.
                let mut state = self.state.lock();
                state.remove_closed(connection);
                state.release_quotas();
                state.rejected += 1;
                Err(self.rejection(state.expected_wait()))
            }
        }
    }

    /// Returns (and counts) a rejection if a statement on this connection would be rejected now, so the
    /// caller can skip parsing it.
    pub fn try_shed(&self, connection: u64) -> Option<QueryError> {
        let expected = {
            let mut state = self.state.lock();
            let expected = state.expected_wait();
            let full = expected > self.settings.wait || !state.can_queue();
            // If another queue is longer, `acquire` evicts from that one instead of rejecting this statement.
            if !full || state.has_capacity() || state.longest_above(connection).is_some() {
                return None;
            }
            state.rejected += 1;
            expected
        };
        Some(self.rejection(expected))
    }

    /// Builds a rejection with a jittered delay, so that clients rejected together do not retry together.
    fn rejection(&self, expected: Duration) -> QueryError {
        // The jitter can double the delay, so the base is limited to half of the maximum.
        let base = expected.clamp(RETRY_MIN, RETRY_MAX / 2);
        let jitter = self.runtime.below(u64::try_from(base.as_micros()).unwrap_or(u64::MAX));
        QueryError::overloaded("this node is overloaded; retry later", base + Duration::from_micros(jitter))
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> AdmissionStats {
        let state = self.state.lock();
        AdmissionStats {
            in_flight: state.in_flight,
            limit: state.limit.current(),
            waiting: state.waiting,
            rejected: state.rejected,
        }
    }

    fn release(self: Arc<Self>) {
        let mut state = self.state.lock();
        state.in_flight -= 1;
        state.record_completion(|| self.runtime.mono());
        // The limit may have changed since this permit was granted, so any number of waiters may start.
        while state.waiting > 0
            && state.has_capacity()
            && let Some(next) = state.next()
        {
            let permit = AdmissionPermit { admission: Some(Arc::clone(&self)), waited: Duration::ZERO };
            match next.send(Ok(permit)) {
                Ok(()) => state.in_flight += 1,
                // The waiter was cancelled. Disarm the permit: its `Drop` would take the lock that is held
                // here.
                Err(Ok(mut permit)) => permit.admission = None,
                Err(Err(_)) => {}
            }
        }
        state.release_quotas();
    }
}

impl AdmissionState {
    /// Returns whether another statement may execute. If none is executing, one always may, so queued
    /// statements never depend on another worker to wake them.
    fn has_capacity(&mut self) -> bool {
        self.in_flight < self.limit.current() && self.executing.has_room(self.in_flight)
    }

    fn can_queue(&mut self) -> bool {
        self.queued.has_room(self.waiting)
    }

    fn release_quotas(&mut self) {
        self.executing.release(self.in_flight);
        self.queued.release(self.waiting);
    }

    fn push(&mut self, connection: u64) -> oneshot::Receiver<AdmissionResult> {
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
    fn remove_closed(&mut self, connection: u64) {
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
    fn next(&mut self) -> Option<oneshot::Sender<AdmissionResult>> {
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

    /// Removes and returns the newest waiter of the longest queue, if `connection` has a shorter one.
    fn evict_from_longest_queue(&mut self, connection: u64) -> Option<oneshot::Sender<AdmissionResult>> {
        let id = self.longest_above(connection)?;
        let evicted = self.queues.get_mut(&id)?.pop_back()?;
        self.waiting -= 1;
        Some(evicted)
    }

    /// Returns the connection with the longest queue, if that is at least two entries longer than the queue
    /// of `connection`.
    fn longest_above(&self, connection: u64) -> Option<u64> {
        let mine = self.queues.get(&connection).map_or(0, VecDeque::len);
        let (length, id) = self.queues.iter().map(|(id, queue)| (queue.len(), *id)).max()?;
        // With a difference of one, eviction would only swap the two lengths. The margin also keeps the
        // longest queue non-empty, as `round_robin` requires.
        (length > mine + 1).then_some(id)
    }

    fn record_completion(&mut self, now: impl FnOnce() -> MonoTime) {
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

    fn expected_wait(&self) -> Duration {
        Duration::from_nanos(self.completion_interval_ns.saturating_mul(self.waiting as u64))
    }
}

impl AdmissionPermit {
    /// Reports to the concurrency limit that the statement completed or timed out after `took`, excluding
    /// queueing time.
    pub fn record_latency(&self, now: MonoTime, took: Duration) {
        if let Some(admission) = &self.admission {
            let mut state = admission.state.lock();
            let saturated = !state.has_capacity();
            state.limit.observe(now, took, saturated);
        }
    }
}

impl Drop for AdmissionPermit {
    fn drop(&mut self) {
        if let Some(admission) = self.admission.take() {
            admission.release();
        }
    }
}
