//! The wait of a write for a time that a majority of the members confirms.

use crate::core::ReplicationCore;
use crate::quorum::errors::not_applied;
use dunlin_types::runtime::wait_confirmed;
use dunlin_types::{ClusterError, Consistency, ErrorCode, Micros};
use std::time::Duration;

/// Waits for a confirmed time for half of a write's `timeout`, and then fails with `applied=no` (invariant T1).
pub(crate) async fn confirmed_time(
    core: &ReplicationCore,
    level: Consistency,
    timeout: Duration,
) -> Result<Micros, Box<ClusterError>> {
    let now = wait_confirmed(&*core.runtime, timeout / 2).await;
    now.ok_or_else(|| {
        let message = format!(
            "no majority of the nodes confirms the clock of {}, and this write depends on the time: use \
             another node, and check NTP",
            core.views.load().name_of(core.me())
        );
        not_applied(ErrorCode::Unavailable, message, level)
    })
}
