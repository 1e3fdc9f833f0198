//! Admission control: queues statements per connection and sheds load before any work is done.
//!
//! The number of concurrent statements is limited ([`crate::limits::concurrency_limit`]). The others wait briefly in
//! per-connection queues that are served round-robin, so a connection that pipelines a thousand statements
//! gets only its fair share. A statement that could not start soon is rejected immediately. When the queues
//! are full, the newest statement of the longest queue is rejected in favour of a connection with a shorter
//! queue.
//!
//! Each worker has its own queues and adaptive limit for each [`StatementClass`]. Statements that wait for a slow
//! replica thus lower and fill only their own limit, while an overload slows all classes and lowers each. The maximum
//! numbers of executing and of queued statements apply to the whole node ([`crate::limits::quota`]).

use crate::error::QueryError;
use crate::limits::concurrency_limit::{ConcurrencyLimit, ConcurrencyLimitSettings};
use crate::limits::fair_queue::FairQueue;
use crate::limits::quota::Quota;
use crate::limits::statement_class::StatementClass;
use dunlin_types::MonoTime;
use dunlin_types::runtime::SharedRuntime;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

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

/// Limits on the time for which a statement waits for its permit.
#[derive(Clone, Copy, Debug)]
pub struct QueueWait {
    /// Time after which it is rejected.
    pub max: Duration,
    /// Expected wait above which it is rejected at once.
    pub expected_max: Duration,
}

impl From<Duration> for QueueWait {
    fn from(max: Duration) -> QueueWait {
        QueueWait { max, expected_max: max }
    }
}

/// Admission control statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AdmissionStats {
    /// Number of statements executing.
    pub in_flight: usize,
    /// Current limit on concurrent statements of the busiest class.
    pub limit: usize,
    /// Number of queued statements.
    pub waiting: usize,
    /// Number of statements rejected since startup.
    pub rejected: u64,
}

/// Minimum retry delay sent to a rejected client; `RETRY_MAX` is the maximum.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Maximum number of a worker's permits that busy classes leave to the others.
const RESERVED_MAX: usize = 16;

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
    /// This worker's part of the node's limit on executing statements.
    executing: Quota,
    /// This worker's part of the node's limit on queued statements.
    queued: Quota,
    in_flight: usize,
    /// Number of places at the end of `executing` that only classes with fewer executing statements may take.
    reserved: usize,
    /// The classes that have been used; there are few possible ones.
    classes: Vec<ClassAdmission>,
    /// Number of times that a class has had its turn to start a queued statement.
    turns: u64,
    rejected: u64,
}

/// The limit and the queue of one class of statements.
struct ClassAdmission {
    class: StatementClass,
    limit: ConcurrencyLimit,
    in_flight: usize,
    queue: FairQueue<AdmissionResult>,
    last_turn: u64,
}

/// Permit to execute one statement; released on drop.
pub struct AdmissionPermit {
    admission: Option<Arc<Admission>>,
    /// Index of the statement's class.
    class: usize,
    /// Time spent queueing for the permit.
    pub waited: Duration,
}

impl Admission {
    /// Creates the admission controller of the first of a node's `workers` workers, with empty queues.
    pub fn new(runtime: SharedRuntime, settings: AdmissionSettings, workers: usize) -> Arc<Admission> {
        let quotas = [settings.limit.ceiling, settings.queue].map(|limit| Quota::new(limit, workers));
        let reserved = (settings.limit.ceiling / 8 / workers.max(1)).min(RESERVED_MAX);
        Admission::with_quotas(runtime, settings, quotas, reserved)
    }

    /// Creates the admission controller of another worker of the same node.
    pub fn for_worker(&self, runtime: SharedRuntime) -> Arc<Admission> {
        let state = self.state.lock();
        let quotas = [&state.executing, &state.queued].map(Quota::for_worker);
        Admission::with_quotas(runtime, self.settings, quotas, state.reserved)
    }

    fn with_quotas(
        runtime: SharedRuntime,
        settings: AdmissionSettings,
        [executing, queued]: [Quota; 2],
        reserved: usize,
    ) -> Arc<Admission> {
        let state = AdmissionState {
            executing,
            queued,
            in_flight: 0,
            reserved,
            classes: Vec::new(),
            turns: 0,
            rejected: 0,
        };
        Arc::new(Admission { runtime, settings, state: Mutex::new(state) })
    }

    /// Waits up to `wait` for a permit. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails with `OVERLOADED` if the queues are full, the expected or actual wait is too long, or the statement
    /// is evicted in favour of another connection.
    pub async fn acquire(
        self: &Arc<Self>,
        connection: u64,
        class: StatementClass,
        wait: impl Into<QueueWait>,
    ) -> AdmissionResult {
        let QueueWait { max: wait, expected_max } = wait.into();
        let (class, granted) = {
            let mut state = self.state.lock();
            let class = state.index_of(class, &self.settings);
            // Bypass the queues only when they are empty, so that new statements cannot starve queued ones.
            if state.classes[class].queue.waiting() == 0 && state.has_capacity(class) {
                state.start(class);
                return Ok(self.permit(class));
            }

            let expected = state.classes[class].queue.expected_wait();
            if expected > expected_max || !state.can_queue() {
                state.rejected += 1;
                // Without eviction, one pipelining connection could fill the queue and lock out all others.
                let victim = state.class_to_evict_from(class, connection, expected <= expected_max);
                let Some(evicted) = victim.and_then(|victim| state.classes[victim].queue.evict()) else {
                    drop(state);
                    return Err(self.rejection(expected));
                };
                let _ = evicted.send(Err(self.rejection(expected)));
            }
            (class, state.classes[class].queue.push(connection))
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
                state.classes[class].queue.remove_closed(connection);
                state.release_quotas();
                state.rejected += 1;
                Err(self.rejection(state.classes[class].queue.expected_wait()))
            }
        }
    }

    /// Returns whether the node has room neither to execute nor to queue a statement.
    pub fn is_full(&self) -> bool {
        self.state.lock().is_full()
    }

    /// Returns (and counts) a rejection if the whole node is too full for a statement on this connection, so the
    /// caller can skip parsing it.
    pub fn try_shed(&self, connection: u64) -> Option<QueryError> {
        let expected = {
            let mut state = self.state.lock();
            let expected = state.predict_rejection(connection)?;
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
        let busiest = state.classes.iter().max_by_key(|class| (class.in_flight, class.last_turn));
        let initial = ConcurrencyLimit::new(self.settings.limit);
        AdmissionStats {
            in_flight: state.in_flight,
            limit: busiest.map_or(&initial, |class| &class.limit).current(),
            waiting: state.waiting(),
            rejected: state.rejected,
        }
    }

    fn permit(self: &Arc<Self>, class: usize) -> AdmissionPermit {
        AdmissionPermit { admission: Some(Arc::clone(self)), class, waited: Duration::ZERO }
    }

    fn release(self: Arc<Self>, class: usize) {
        let mut state = self.state.lock();
        state.in_flight -= 1;
        state.classes[class].in_flight -= 1;
        state.classes[class].queue.record_completion(|| self.runtime.mono());

        // The limit may have changed since this permit was granted, so any number of waiters may start.
        while let Some(class) = state.next_class() {
            let Some(next) = state.classes[class].queue.next() else { continue };
            match next.send(Ok(self.permit(class))) {
                Ok(()) => state.start(class),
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
    /// Returns the index of a class, which is added on its first use.
    fn index_of(&mut self, class: StatementClass, settings: &AdmissionSettings) -> usize {
        self.classes.iter().position(|state| state.class == class).unwrap_or_else(|| {
            let limit = ConcurrencyLimit::new(settings.limit);
            self.classes.push(ClassAdmission {
                class,
                limit,
                in_flight: 0,
                queue: FairQueue::new(),
                last_turn: 0,
            });
            self.classes.len() - 1
        })
    }

    /// Returns whether another statement of a class may execute. If none at all is executing, one always may, so
    /// queued statements never depend on another worker to wake them.
    fn has_capacity(&mut self, class: usize) -> bool {
        let ClassAdmission { in_flight, limit, .. } = &self.classes[class];
        let left_to_others = if *in_flight < self.reserved { 0 } else { self.reserved };
        *in_flight < limit.current() && self.executing.has_room(self.in_flight + left_to_others)
    }

    fn start(&mut self, class: usize) {
        self.in_flight += 1;
        self.classes[class].in_flight += 1;
    }

    /// Returns the class whose next queued statement may start. The one that executes the fewest is first, because
    /// slow statements would otherwise gather all permits.
    fn next_class(&mut self) -> Option<usize> {
        let all = 0..self.classes.len();
        let rank = |class: usize| {
            let may_start = self.classes[class].queue.waiting() > 0 && self.has_capacity(class);
            may_start.then(|| (self.classes[class].in_flight, self.classes[class].last_turn, class))
        };
        let (_, _, class) = all.filter_map(rank).min()?;
        self.turns += 1;
        self.classes[class].last_turn = self.turns;
        Some(class)
    }

    /// Returns the class that loses a queued statement in favour of one of `class` on `connection`. Another class does so
    /// only if the new statement `lacks_only_room`, because that does not shorten its wait.
    fn class_to_evict_from(&self, class: usize, connection: u64, lacks_only_room: bool) -> Option<usize> {
        let waiting = |class: usize| self.classes[class].queue.waiting();
        let fullest = (0..self.classes.len()).max_by_key(|class| waiting(*class))?;
        if lacks_only_room && waiting(fullest) > waiting(class) + 1 {
            return Some(fullest);
        }
        self.classes[class].queue.has_longer_queue(connection).then_some(class)
    }

    fn waiting(&self) -> usize {
        self.classes.iter().map(|class| class.queue.waiting()).sum()
    }

    fn can_queue(&mut self) -> bool {
        self.queued.has_room(self.waiting())
    }

    fn is_full(&mut self) -> bool {
        !self.executing.has_room(self.in_flight) && !self.can_queue()
    }

    /// Returns the expected wait if the node has room neither to execute nor to queue the next statement of a connection.
    /// Its class is not known yet, so the limit of one class is no reason to reject it.
    fn predict_rejection(&mut self, connection: u64) -> Option<Duration> {
        if !self.is_full() {
            return None;
        }

        // If another queue is longer, `acquire` evicts from that one instead of rejecting this statement.
        let fullest = self.classes.iter().map(|class| &class.queue).max_by_key(|queue| queue.waiting())?;
        (!fullest.has_longer_queue(connection)).then(|| fullest.expected_wait())
    }

    fn release_quotas(&mut self) {
        self.executing.release(self.in_flight + self.reserved);
        self.queued.release(self.waiting());
    }
}

impl AdmissionPermit {
    /// Reports to the concurrency limit that the statement completed or timed out after `took`, excluding
    /// queueing time.
    pub fn record_latency(&self, now: MonoTime, took: Duration) {
        if let Some(admission) = &self.admission {
            let mut state = admission.state.lock();
            let saturated = !state.has_capacity(self.class);
            state.classes[self.class].limit.observe(now, took, saturated);
        }
    }
}

impl Drop for AdmissionPermit {
    fn drop(&mut self) {
        if let Some(admission) = self.admission.take() {
            admission.release(self.class);
        }
    }
}
