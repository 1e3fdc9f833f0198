//! Leases (Gray and Cheriton 1989) with fencing tokens (the sequencers of Chubby, Burrows 2006).
//!
//! A lease is a row with a TTL. Each acquisition stores a random id, on which renewal and release are conditional, so
//! they never affect a later acquisition, even one under the same holder name.

use crate::call::{ConditionalOutcome, WriteKeyCall};
use crate::client::Client;
use crate::error::ClientError;
use crate::retry::DualStopwatch;
use crate::row::{CqlKey, CqlRow};
use dunlin_cql::limits::TTL_S_MAX;
use dunlin_cql::syntax::name::TableName;
use dunlin_types::Consistency;
use parking_lot::Mutex;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::sleep;
use uuid::Uuid;

/// Default clock margin. Each node's time is within one second of the cluster's median.
const CLOCK_MARGIN: Duration = Duration::from_secs(2);
/// The holder's clock may be slower than the cluster's by one part in this many.
const DRIFT_DIVISOR: u32 = 100;
/// Maximum pause between attempts to acquire or renew.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Maximum timeout of one acquisition or renewal.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// Reason why a lease was not acquired, renewed or released.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseError {
    /// The lease is already held.
    #[error("the lease is held by {holder:?}")]
    Held {
        /// The holder's name; see [`LeaseBuilder::holder`].
        holder: String,
    },
    /// The lease may have expired, or its row was deleted or replaced. It cannot be renewed any more.
    #[error("the lease was lost: it may have expired, or was revoked")]
    Lost,
    /// The TTL is out of range. Nothing was sent.
    #[error("a lease's TTL must be at least 1 s and twice the clock margin, and at most 20 years, not {0:?}")]
    InvalidTtl(Duration),
    /// A statement failed.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl LeaseError {
    /// Returns whether a later attempt to acquire the lease may succeed.
    pub fn is_temporary(&self) -> bool {
        match self {
            LeaseError::Held { .. } | LeaseError::Lost => true,
            LeaseError::InvalidTtl(_) => false,
            LeaseError::Client(error) => error.is_temporary(),
        }
    }
}

impl Client {
    /// Describes the lease with the primary key `key`, which expires `ttl` after its last renewal. The table must have
    /// the columns `holder text` and `id uuid`, and must be changed only by conditional statements.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn migrate(_fencing_token: u64) {}
    /// # dunlin_tests::doctest::with_client(async |client, _| {
    /// client.execute("CREATE TABLE dunlin.leases (name text PRIMARY KEY, holder text, id uuid)").await?;
    /// let leases = "dunlin.leases".parse()?;
    ///
    /// let lease = client.lease(&leases, "migration", Duration::from_secs(30)).holder("web-1").acquire().await?;
    /// lease.hold(migrate(lease.fencing_token())).await?;
    /// lease.release().await?;
    /// # Ok(()) });
    /// ```
    pub fn lease(&self, table: &TableName, key: impl Into<CqlKey>, ttl: Duration) -> LeaseBuilder {
        let client = self.clone();
        let table = table.clone();
        let key = key.into();
        LeaseBuilder { client, table, key, ttl, holder: String::new(), clock_margin: CLOCK_MARGIN }
    }
}

/// The settings of a lease, created by [`Client::lease`]. They can be used for any number of acquisitions.
#[derive(Debug, Clone)]
#[must_use = "the lease has not been acquired"]
pub struct LeaseBuilder {
    client: Client,
    table: TableName,
    key: CqlKey,
    ttl: Duration,
    holder: String,
    clock_margin: Duration,
}

impl LeaseBuilder {
    /// Sets the name under which others see this holder, such as its address. It need not be unique. Default: empty.
    pub fn holder(mut self, name: impl Into<String>) -> LeaseBuilder {
        self.holder = name.into();
        self
    }

    /// Sets the largest difference between the nodes' times that the lease tolerates. The holder considers the lease
    /// lost this much, plus 1% of the TTL, before it expires. Default: 2 s.
    pub fn clock_margin(mut self, margin: Duration) -> LeaseBuilder {
        self.clock_margin = margin;
        self
    }

    /// Acquires the lease if it is free. If the outcome is unknown or the future is dropped, the lease may stay
    /// unavailable to everyone for one TTL.
    ///
    /// # Errors
    ///
    /// Fails if the lease is held, the TTL is invalid, the statement fails, or its result arrives too late.
    pub async fn try_acquire(&self) -> Result<Lease, LeaseError> {
        if !(1..=u64::from(TTL_S_MAX)).contains(&self.ttl.as_secs()) || self.ttl / 2 < self.clock_margin {
            return Err(LeaseError::InvalidTtl(self.ttl));
        }
        let id = Uuid::new_v4();
        let sent = DualStopwatch::start();
        match self.write(id, self.validity()).if_not_exists().await? {
            ConditionalOutcome::Applied { write_time_us: fencing_token } => {
                let lease =
                    Lease { settings: self.clone(), id, fencing_token, renewed: Mutex::new(Some(sent)) };
                lease.remaining().map(|_| lease)
            }
            ConditionalOutcome::NotApplied { current } => {
                let holder = current.first().and_then(|row| row.get("holder")?.as_str());
                Err(LeaseError::Held { holder: holder.unwrap_or_default().to_owned() })
            }
        }
    }

    /// Repeats [`Self::try_acquire`] for as long as the lease is held or the cluster is unavailable, pausing for up to
    /// a second between attempts. Waiters acquire the lease in no particular order.
    ///
    /// # Errors
    ///
    /// Fails on a permanent error, such as a missing table.
    pub async fn acquire(&self) -> Result<Lease, LeaseError> {
        self.acquire_within(Duration::MAX).await
    }

    /// Like [`Self::acquire`], but makes its last attempt when `wait` has passed. Unlike a timeout around `acquire`, it
    /// does not abandon an attempt that may still succeed.
    ///
    /// # Errors
    ///
    /// Fails on a permanent error, or with the error of the last attempt.
    pub async fn acquire_within(&self, wait: Duration) -> Result<Lease, LeaseError> {
        let started = DualStopwatch::start();
        loop {
            let outcome = self.try_acquire().await;
            let left = wait.saturating_sub(started.elapsed());
            if left.is_zero() || !outcome.as_ref().is_err_and(LeaseError::is_temporary) {
                return outcome;
            }
            sleep(self.pause().min(left)).await;
        }
    }

    /// Returns the time for which the holder relies on an acquisition or renewal, counted from before it was sent.
    fn validity(&self) -> Duration {
        self.ttl - self.ttl / DRIFT_DIVISOR - self.clock_margin
    }

    fn pause(&self) -> Duration {
        PAUSE_MAX.min(self.validity() / 10)
    }

    fn write(&self, id: Uuid, timeout: Duration) -> WriteKeyCall<'_> {
        let row = CqlRow::new().set("holder", self.holder.as_str()).set("id", id);
        let write = self.client.put_row(&self.table, &self.key, row).ttl(self.ttl);
        write.consistency(Consistency::Quorum).timeout(timeout.min(TIMEOUT_MAX))
    }
}

/// An acquired lease. It expires unless [`Lease::hold`] or [`Lease::renew`] extends it; dropping it sends nothing.
///
/// A process can be paused between checking its lease and acting on it. **The protected resource must therefore check
/// the [fencing token](Lease::fencing_token).**
#[derive(Debug)]
#[must_use = "a lease expires unless it is renewed"]
pub struct Lease {
    settings: LeaseBuilder,
    id: Uuid,
    fencing_token: u64,
    /// Started before the last successful acquisition or renewal was sent; `None` once the lease is lost.
    renewed: Mutex<Option<DualStopwatch>>,
}

impl Lease {
    /// Returns a number that is higher for each acquisition of this lease, whatever the clocks do. Renewals do not
    /// change it. A resource must reject requests with a lower token than the highest that it has seen.
    pub fn fencing_token(&self) -> u64 {
        self.fencing_token
    }

    /// Returns the time until the lease is considered lost, without contacting the cluster.
    ///
    /// # Errors
    ///
    /// Fails with [`LeaseError::Lost`] if none remains, and from then on always.
    pub fn remaining(&self) -> Result<Duration, LeaseError> {
        let mut renewed = self.renewed.lock();
        let remaining = renewed.and_then(|since| self.settings.validity().checked_sub(since.elapsed()));
        *renewed = remaining.and(*renewed);
        remaining.ok_or(LeaseError::Lost)
    }

    /// Restarts the TTL. It never acquires the lease again. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the lease is lost. After any other error it stays valid for its [remaining](Lease::remaining) time.
    pub async fn renew(&self) -> Result<(), LeaseError> {
        let sent = DualStopwatch::start();
        let outcome = self.settings.write(self.id, self.remaining()?).if_equal("id", self.id).await;
        self.remaining()?;
        let was_applied = outcome?.was_applied();
        let mut renewed = self.renewed.lock();
        *renewed = renewed.and(was_applied.then_some(sent));
        renewed.map(drop).ok_or(LeaseError::Lost)
    }

    /// Runs `work`, and meanwhile renews the lease whenever a third of its time has passed. Both share the calling
    /// task, so `work` must not block.
    ///
    /// # Errors
    ///
    /// Fails if the lease is lost before `work` has finished, or a renewal has a permanent error. `work` is then
    /// dropped, but requests that it has sent may still take effect.
    pub async fn hold<F: IntoFuture>(&self, work: F) -> Result<F::Output, LeaseError> {
        let mut work = pin!(work.into_future());
        let mut renewing = pin!(self.keep_renewing());
        std::future::poll_fn(|context| {
            if let Poll::Ready(error) = renewing.as_mut().poll(context) {
                return Poll::Ready(Err(error));
            }
            // After a pause of the process, `work` may be woken before the timer fires.
            self.remaining()?;
            work.as_mut().poll(context).map(|output| self.remaining().map(|_| output))
        })
        .await
    }

    /// Frees the lease for the next holder.
    ///
    /// # Errors
    ///
    /// Fails if the lease had expired or been revoked, or if the statement fails and the lease is left to expire.
    pub async fn release(self) -> Result<(), LeaseError> {
        let LeaseBuilder { client, table, key, .. } = &self.settings;
        let outcome =
            client.delete(table, key).consistency(Consistency::Quorum).if_equal("id", self.id).await?;
        outcome.was_applied().then_some(()).ok_or(LeaseError::Lost)
    }

    async fn keep_renewing(&self) -> LeaseError {
        let remaining = || self.remaining().unwrap_or_default();
        loop {
            sleep(remaining().saturating_sub(self.settings.validity() * 2 / 3)).await;
            match self.renew().await {
                Ok(()) => {}
                Err(LeaseError::Client(error)) if error.is_temporary() => {
                    sleep(self.settings.pause().min(remaining())).await
                }
                Err(error) => return error,
            }
        }
    }
}
