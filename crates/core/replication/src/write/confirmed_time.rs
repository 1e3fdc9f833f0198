//! The time of a request: a majority of the members must confirm it, and a write must follow the purge horizons.

use crate::quorum::errors::{not_applied, with_applied};
use dunlin_peers::core::ReplicationCore;
use dunlin_types::cluster_time::Confirmed;
use dunlin_types::error::WriteApplied;
use dunlin_types::{ClusterError, Consistency, ErrorCode, Micros, TableDef};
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
    let now = core.node.time.wait_confirmed(&*core.runtime, timeout / 2).await;
    now.map(Confirmed::micros).ok_or_else(|| {
        let message = format!(
            "no majority of the nodes confirms the clock of {}, and {subject} depends on the time: use \
             another node, and check NTP",
            core.views.load().name_of(core.me())
        );
        let error = ClusterError::new(ErrorCode::Unavailable, message);
        Box::new(ClusterError { consistency: Some(level), ..error })
    })
}

/// Invariant T3: checks that a write at `now` follows the purge horizons of all members.
///
/// A write that replicas acknowledge passes its `table`, whose horizons are a grace period earlier. One that a hint, a
/// batch log or a Paxos receipt must preserve passes `None`: nobody could tell its client that it was discarded later.
///
/// # Errors
///
/// Fails with `UNAVAILABLE` and `applied=no` if the clocks have stepped back too far.
pub fn check_horizons(
    core: &ReplicationCore,
    now: Micros,
    table: Option<&TableDef>,
    level: Consistency,
) -> Result<(), Box<ClusterError>> {
    let Some(behind) = core.node.time.behind_by(now) else { return Ok(()) };

    // The grace period may have been raised since this node's horizons were set.
    let allows = |table: &TableDef| {
        let horizon = || core.node.ranges.read(|states| states.latest_horizon(table.id));
        behind < Duration::from_secs(table.gc_grace_s.into())
            && horizon() <= now.before(core.node.time.bounds.date_error)
    };
    if table.is_some_and(allows) {
        return Ok(());
    }

    let message = format!(
        "the clocks have stepped back by {} s, so this request could be dated before a purge horizon: correct the \
         clocks, or if they are right now, run `nodetool resethorizons`",
        core.node.time.marks().highest.0.saturating_sub(now.0) / 1_000_000
    );
    Err(not_applied(ErrorCode::Unavailable, message, level))
}
