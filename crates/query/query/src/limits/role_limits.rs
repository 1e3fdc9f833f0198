//! Enforcement of a role's limits on requests a second and on concurrent scans, shared by a node's workers.
//!
//! A statement over a limit waits for its turn before admission control, so it holds nothing that other roles need. It
//! is rejected only if the turn is too far away. In both cases its connection takes no further requests for a while, so
//! a client that pipelines, or retries at once, fills its socket instead of using the CPU.

use crate::error::QueryError;
use crate::tracking::connected::ConnectedClient;
use dunlin_planner::Operation;
use dunlin_planner::operation::{Partitions, WriteOperation};
use dunlin_types::runtime::{Runtime, timeout};
use dunlin_types::schema::Schema;
use dunlin_types::schema::role::RoleLimits;
use dunlin_types::{MonoTime, TokenBucket};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum time that a statement waits for a limit, and for which a rejection pauses its connection. It is half of the
/// time after which Cassandra's Java driver gives up by default.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Idle time that a role may make up for. It is short, because a burst delays the requests of other roles.
const BURST: Duration = Duration::from_millis(20);
/// Number of rows that a read may examine for the cost of one request.
const ROWS_PER_REQUEST: u64 = 100;

/// The state of all roles with limits on one node. Statements of other roles do not touch it.
#[derive(Debug, Default)]
pub struct RoleLimiters {
    by_role_id: Mutex<BTreeMap<u64, Arc<RoleLimiter>>>,
    /// Number of times that a statement waited for a limit.
    pub delayed: AtomicU64,
    /// Number of statements that a limit rejected.
    pub rejected: AtomicU64,
}

/// The state of one role. Other limits get a new one, so they apply at once.
#[derive(Debug)]
pub(crate) struct RoleLimiter {
    role: String,
    limits: RoleLimits,
    requests: Mutex<TokenBucket>,
    scans: Option<Arc<Semaphore>>,
}

/// The share of a role's limits that a statement needs before it starts.
#[derive(Clone, Copy)]
pub(crate) struct StatementCost {
    requests: u64,
    is_scan: bool,
}

/// A running statement's use of its role's limits, which ends on drop.
#[derive(Debug)]
pub(crate) struct RoleUsage {
    limiter: Arc<RoleLimiter>,
    started: MonoTime,
    /// Number of examined rows that have not been charged.
    rows: AtomicU64,
    _scan: Option<OwnedSemaphorePermit>,
}

impl StatementCost {
    /// Counts one request for each row or range that a statement names, so that batches and `IN` gain nothing.
    pub(crate) fn of(operation: &Operation) -> StatementCost {
        let changes = |write: &WriteOperation| write.mutation.changes.len().max(1);
        let (named, is_scan) = match operation {
            Operation::Write(write) => (changes(write), false),
            Operation::Batch(batch) => (batch.writes.iter().map(changes).sum(), false),
            Operation::Select(select) => (
                select.partitions.keys().len().saturating_mul(select.rows.len().max(1)),
                select.is_unbounded() || matches!(select.partitions, Partitions::Tokens(_)),
            ),
            _ => (1, false),
        };
        StatementCost { requests: named.max(1) as u64, is_scan }
    }
}

impl RoleLimiters {
    /// Returns whether a role has limits.
    pub fn is_limited(&self, role: &str, schema: &Schema) -> bool {
        self.limiter(role, schema).is_some()
    }

    /// Returns the limiter of the role with this name, or `None` if it has no limits.
    pub(crate) fn limiter(&self, name: &str, schema: &Schema) -> Option<Arc<RoleLimiter>> {
        let role = schema.role(name).filter(|role| !role.options.is_empty())?;
        // The options were validated when they were set.
        let limits = RoleLimits::from_options(&role.options).ok()?;
        let mut limiters = self.by_role_id.lock();
        if let Some(limiter) = limiters.get(&role.id).filter(|limiter| limiter.limits == limits) {
            return Some(Arc::clone(limiter));
        }
        limiters.retain(|id, limiter| schema.role(&limiter.role).is_some_and(|role| role.id == *id));
        let limiter = Arc::new(RoleLimiter {
            role: role.name.clone(),
            limits,
            requests: Mutex::new(TokenBucket::new(BURST)),
            scans: limits.concurrent_scans.map(|scans| Arc::new(Semaphore::new(scans.get() as usize))),
        });
        limiters.insert(role.id, Arc::clone(&limiter));
        Some(limiter)
    }

    /// Waits until the role's limits allow a statement of `client`. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails with `OVERLOADED` if the wait for either limit exceeds [`WAIT_MAX`].
    pub(crate) async fn wait_for_turn(
        &self,
        runtime: &dyn Runtime,
        limiter: Arc<RoleLimiter>,
        cost: StatementCost,
        client: &ConnectedClient,
    ) -> Result<RoleUsage, QueryError> {
        let reject = |option: &str, retry_after: Duration| {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            client.pause_until(runtime.mono().after(WAIT_MAX));
            let message = format!(
                "role {} has reached its limit {option} on this node: keep fewer requests in flight, or raise \
                 the limit with ALTER ROLE",
                limiter.role
            );
            QueryError::overloaded(message, retry_after)
        };

        let now = runtime.mono();
        let delay =
            limiter.reserve(now, cost.requests).map_err(|excess| reject(RoleLimits::REQUESTS, excess))?;
        if !delay.is_zero() {
            self.delayed.fetch_add(1, Ordering::Relaxed);
            client.pause_until(now.after(delay));
            runtime.sleep(delay).await;
        }

        let mut scan = None;
        if let Some(scans) = limiter.scans.clone().filter(|_| cost.is_scan) {
            self.delayed.fetch_add(u64::from(scans.available_permits() == 0), Ordering::Relaxed);
            let permit = timeout(runtime, WAIT_MAX, scans.acquire_owned()).await.and_then(Result::ok);
            scan = Some(permit.ok_or_else(|| reject(RoleLimits::SCANS, WAIT_MAX))?);
        }

        Ok(RoleUsage { limiter, started: now.after(delay), rows: AtomicU64::new(0), _scan: scan })
    }
}

impl RoleLimiter {
    /// Charges `requests`, and returns the time until all earlier ones are paid for. If that exceeds [`WAIT_MAX`], it
    /// charges nothing and fails with the excess.
    fn reserve(&self, now: MonoTime, requests: u64) -> Result<Duration, Duration> {
        let mut bucket = self.requests.lock();
        let delay = bucket.delay(now);
        if delay > WAIT_MAX {
            return Err(delay - WAIT_MAX);
        }
        bucket.charge(now, self.time_for(requests));
        Ok(delay)
    }

    fn time_for(&self, requests: u64) -> Duration {
        self.limits
            .requests_per_second
            .map_or(Duration::ZERO, |rate| Duration::from_secs(requests) / rate.get())
    }
}

impl RoleUsage {
    /// Counts rows that a read has examined.
    pub(crate) fn add_rows(&self, rows: u64) {
        self.rows.fetch_add(rows, Ordering::Relaxed);
    }

    /// Charges the rows that were examined so far, and returns how long the read must wait before its next step.
    pub(crate) fn step_delay(&self, now: MonoTime) -> Duration {
        let requests = self.rows.load(Ordering::Relaxed) / ROWS_PER_REQUEST;
        if requests == 0 {
            return Duration::ZERO;
        }
        self.rows.fetch_sub(requests * ROWS_PER_REQUEST, Ordering::Relaxed);
        let mut bucket = self.limiter.requests.lock();
        bucket.charge(now, self.limiter.time_for(requests));
        bucket.delay(now).min(WAIT_MAX)
    }
}

impl Drop for RoleUsage {
    fn drop(&mut self) {
        // The role's next statements wait for the rows of the last step.
        self.step_delay(self.started);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_testkit::InstantRuntime;
    use futures::FutureExt;
    use std::num::NonZeroU32;

    #[test]
    fn only_scans_need_a_permit_and_a_rejection_pauses_the_connection() {
        let limiter = Arc::new(RoleLimiter {
            role: "job".to_owned(),
            limits: RoleLimits { requests_per_second: None, concurrent_scans: NonZeroU32::new(1) },
            requests: Mutex::new(TokenBucket::new(BURST)),
            scans: Some(Arc::new(Semaphore::new(1))),
        });
        let (limiters, client) = (RoleLimiters::default(), ConnectedClient::default());
        let runtime = InstantRuntime::default();
        let start = |is_scan| {
            let cost = StatementCost { requests: 1, is_scan };
            limiters.wait_for_turn(&runtime, Arc::clone(&limiter), cost, &client).now_or_never().unwrap()
        };
        let first = start(true).unwrap();
        assert!(start(false).is_ok() && client.take_pause().is_none());
        assert!(
            start(true).unwrap_err().message.starts_with("role job has reached its limit concurrent_scans")
        );
        assert!(client.take_pause().is_some() && client.take_pause().is_none());
        drop(first);
        assert!(start(true).is_ok());
    }
}
