//! Time and concurrency limits of calls.

use crate::retry::Idempotence;
use dunlin_cql::limits::TIMEOUT_MAX;
use std::time::Duration;

/// Returns the server-side timeout for a call: its full timeout, or half for a retryable call, which is what
/// one attempt gets. The result is reduced slightly, so that the node's more informative timeout error
/// arrives before the client times out.
pub(super) fn server_timeout(timeout: Option<Duration>, idempotence: Idempotence) -> Option<Duration> {
    let attempt = match idempotence {
        Idempotence::NotIdempotent => timeout?,
        _ => timeout? / 2,
    };
    let less = attempt - (attempt / 10).min(Duration::from_millis(100));
    Some(Duration::from_millis(less.as_millis() as u64).clamp(Duration::from_millis(1), TIMEOUT_MAX))
}

/// Maximum number of concurrent requests of one [`super::MultiGetCall`] or [`super::BatchCall`].
pub(super) const CONCURRENCY_MAX: usize = 128;
