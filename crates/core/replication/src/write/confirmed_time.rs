//! The wait of a request for a time that a majority of the members confirms.

use crate::core::ReplicationCore;
use crate::quorum::errors::with_applied;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::wait_confirmed;
use dunlin_types::{ClusterError, Consistency, ErrorCode, Micros};
use std::time::Duration;

/// Waits for a confirmed time for half of a write's `timeout`, and then fails with `applied=no` (invariant T1).
pub(crate) async fn confirmed_time(
    core: &ReplicationCore,
    level: Consistency,
    timeout: Duration,
) -> Result<Micros, Box<ClusterError>> {
    let now = wait_for_time(core, "this write", level, timeout).await;
    now.map_err(|error| with_applied(error, WriteApplied::No))
}

/// Waits for a confirmed time for half of a request's `timeout` (invariant T1).
///
/// # Errors
///
/// Fails with `UNAVAILABLE` if there is none by then. The message calls the request `subject`.
pub async fn wait_for_time(
    core: &ReplicationCore,
    subject: &str,
    level: Consistency,
    timeout: Duration,
) -> Result<Micros, Box<ClusterError>> {
    let now = wait_confirmed(&*core.runtime, timeout / 2).await;
    now.ok_or_else(|| {
        let message = format!(
            "no majority of the nodes confirms the clock of {}, and {subject} depends on the time: use \
             another node, and check NTP",
            core.views.load().name_of(core.me())
        );
        let error = ClusterError::new(ErrorCode::Unavailable, message);
        Box::new(ClusterError { consistency: Some(level), ..error })
    })
}
