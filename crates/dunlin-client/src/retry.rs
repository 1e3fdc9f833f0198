//! Retry policy: based on whether the statement may have been applied and whether it is idempotent. Also
//! the time limits of attempts.

use crate::error::ClientError;
use dunlin_cql::limits::TIMEOUT_MAX;
use dunlin_types::{Backoff, ErrorCode};
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// Time after the first attempt of a conditional statement or counter update during which nodes recognise a retry by
/// its request id. A later retry may be applied again.
pub const RETRY_WINDOW: Duration = Duration::from_secs(120);

/// Idempotence of a statement, which determines when it may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Idempotence {
    /// A retry could apply the statement twice, so it is retried only if it was certainly not applied.
    NotIdempotent,
    /// The write carries a request id that nodes deduplicate, so it is retried even if it may have been
    /// applied.
    Deduplicated,
    /// The write goes through Paxos with a request id, so it is retried within [`RETRY_WINDOW`].
    ExactlyOnce {
        /// Whether it has a local consistency level, at which a retry must stay in the same data centre.
        is_local: bool,
    },
    /// The statement modifies nothing and is always safe to retry.
    ReadOnly,
}

/// Backoff after an attempt that may have been applied or whose replicas failed. Its maximum also limits the
/// delay that a node requests.
pub(crate) const BACKOFF: Backoff =
    Backoff { initial: Duration::from_millis(50), max: Duration::from_secs(2) };

/// Returns the delay before the next attempt, or `None` if the statement must not be retried. `failed` is the
/// number of failed attempts so far (at least 1), and `has_untried` says whether an untried node is
/// available.
pub(crate) fn retry_delay(
    idempotence: Idempotence,
    error: &ClientError,
    failed: u32,
    has_untried: bool,
) -> Option<Duration> {
    let backoff = || BACKOFF.delay(failed - 1);
    let failure = match error {
        // Nothing was sent, so try another node immediately.
        ClientError::Connect { .. } | ClientError::Handshake { .. } | ClientError::Busy { .. } => {
            return Some(Duration::ZERO);
        }
        ClientError::Broken { .. } | ClientError::NoResponse { .. } => {
            // The statement may have been applied before the reply was lost.
            return (idempotence != Idempotence::NotIdempotent).then(backoff);
        }
        ClientError::Failed(failure) => failure,
        _ => return None,
    };
    match (idempotence, failure.kind()?) {
        // This arm must come first: the next ones retry regardless of idempotence.
        (Idempotence::NotIdempotent, _) if failure.maybe_applied() => None,
        // Readiness is specific to one node, so there is no reason to wait before trying another.
        (_, ErrorCode::NotReady) if has_untried => Some(Duration::ZERO),
        (_, ErrorCode::NotReady | ErrorCode::Overloaded) => {
            let after = failure.field("retry_after_ms").and_then(|ms| ms.parse().ok());
            Some(after.map_or(BACKOFF.initial, Duration::from_millis).min(BACKOFF.max))
        }
        (
            Idempotence::Deduplicated | Idempotence::ExactlyOnce { .. },
            ErrorCode::WriteTimeout | ErrorCode::WriteFailure,
        ) => Some(backoff()),
        // The node may be on the minority side of a network partition.
        (Idempotence::ExactlyOnce { .. }, ErrorCode::Unavailable) if has_untried => Some(Duration::ZERO),
        (Idempotence::ReadOnly, _) if failure.is_temporary() => Some(Duration::ZERO),
        _ => None,
    }
}

/// Returns the server-side timeout for a call: its full timeout, or half for a retryable call, which is what
/// one attempt gets. The result is reduced slightly, so that the node's more informative timeout error
/// arrives before the client times out.
pub(crate) fn server_timeout(timeout: Option<Duration>, idempotence: Idempotence) -> Option<Duration> {
    let attempt = match idempotence {
        Idempotence::NotIdempotent => timeout?,
        _ => timeout? / 2,
    };
    let less = attempt - (attempt / 10).min(Duration::from_millis(100));
    Some(Duration::from_millis(less.as_millis() as u64).clamp(Duration::from_millis(1), TIMEOUT_MAX))
}

/// Measures time on two clocks, because the monotonic clock stops while the machine is suspended, and the wall clock
/// can be set back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DualStopwatch {
    monotonic: Instant,
    wall: SystemTime,
}

impl DualStopwatch {
    pub(crate) fn start() -> DualStopwatch {
        DualStopwatch { monotonic: Instant::now(), wall: SystemTime::now() }
    }

    /// Returns the larger of the two measurements.
    pub(crate) fn elapsed(&self) -> Duration {
        self.monotonic.elapsed().max(self.wall.elapsed().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_clock_can_hide_elapsed_time() {
        let (now, step) = (DualStopwatch::start(), Duration::from_secs(5));
        let suspended = DualStopwatch { wall: now.wall - step, ..now };
        let set_back = DualStopwatch { monotonic: now.monotonic - step, wall: now.wall + step };
        assert!(suspended.elapsed() >= step && set_back.elapsed() >= step);
    }
}
