//! One poll: it opens its token, joins a group, and waits for its page.

use super::WatchCoordinator;
use super::group::GroupRequest;
use super::inbox::{Cohort, WaitingPoll};
use super::owners::timed_out;
use super::rounds::start_group;
use crate::progress::WatchProgress;
use crate::request::{PAGE_ROWS_MAX, WAIT_MAX, WatchPage, WatchRequest, WatchStart};
use crate::token::key_material;
use dunlin_peers::trace;
use dunlin_replication::write::confirmed_time::wait_for_time;
use dunlin_types::runtime::{self, boxed};
use dunlin_types::{ClusterError, Consistency, Micros};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// Shortest wait that is [coalesced](coalesce).
const COALESCED_WAIT_MIN: Duration = Duration::from_secs(10);

impl WatchCoordinator {
    /// Returns the next page of changes as soon as there is one, or an empty page after `request.wait`. Every row
    /// has the guarantees of a quorum read. A token can be used any number of times. Cancel-safe. Polls of one scope
    /// share their rounds, and may get the same page.
    ///
    /// If changes may have been missed, the page is empty and the next one begins with [`crate::WatchEvent::Reset`].
    ///
    /// # Errors
    ///
    /// Fails if the token is not one of this cluster, table and scope, the table was dropped, or too few
    /// replicas of any watched token are up or respond in time. Also fails if no majority confirms this node's time.
    pub async fn poll(
        self: &Arc<Self>,
        mut request: WatchRequest,
    ) -> Result<Arc<WatchPage>, Box<ClusterError>> {
        let is_local = request.consistency.is_local();
        request.consistency = if is_local { Consistency::LocalQuorum } else { Consistency::Quorum };
        request.limit = request.limit.clamp(1, PAGE_ROWS_MAX);
        let WatchRequest { consistency, timeout, .. } = request;

        let core = &self.core;
        let table = &*request.table;
        let view = self.core.views.load();
        self.coordinator.table_view(&view, table)?;

        // Invariant T1: a wrong time would reset the watcher, or hide the age of its token.
        let now = match core.node.time.confirmed() {
            Some(now) => now.micros(),
            None => boxed(wait_for_time(core, "a watch", consistency, timeout)).await?,
        };

        let layout = view.newest_layout().expect("`table_view` fails without a layout");
        let text = if let WatchStart::Token(text) = &request.since { Some(&**text) } else { None };
        let (tokens, resumed) = self.last_token.open(key_material(layout, table, &request.scope), text)?;
        let data_center = is_local.then_some(view.data_center.as_str());
        let new = WatchProgress::new(table, data_center, request.since == WatchStart::Now, now);
        let resumable = resumed.iter().try_for_each(|progress| progress.check_resumable(&new, table));

        let is_first = resumed.is_none();
        let wait =
            if is_first { Duration::ZERO } else { coalesce(request.wait.min(WAIT_MAX), core.runtime.wall()) };
        let common = Arc::new(GroupRequest { watch: Arc::clone(self), request, tokens });
        if let Err(reason) = resumable {
            return Ok(common.reset(reason, 1));
        }

        let (reply, page) = oneshot::channel();
        let poll = WaitingPoll { wait_until: core.runtime.mono().after(wait), has_backlog: false, reply };
        let cohort = Cohort { progress: resumed.unwrap_or(new), polls: vec![poll] };
        // A trace shows the calls of its own statement.
        let is_alone = is_first || trace::current().is_some();
        if let Some(group) = if is_alone { Some(common.alone(cohort)) } else { common.join(cohort) } {
            start_group(group, is_first);
        }
        drop((common, view));

        let waiting = u64::from(!wait.is_zero());
        self.stats.polls_waiting.fetch_add(waiting, Ordering::Relaxed);
        scopeguard::defer! { self.stats.polls_waiting.fetch_sub(waiting, Ordering::Relaxed); }

        // The poll may have to wait for a round that began before it. The margin lets its own round report why it failed.
        let limit = wait.saturating_add(timeout).saturating_add(timeout / 4);
        let outcome = runtime::timeout(&*core.runtime, limit, page).await.and_then(Result::ok);
        outcome.unwrap_or_else(|| Err(timed_out(consistency)))
    }
}

/// Timer coalescing: shortens a long wait so that it ends on a whole second. The next polls of idle watchers then
/// share packets and thread wake-ups, which are most of their cost.
fn coalesce(wait: Duration, now: Micros) -> Duration {
    if wait < COALESCED_WAIT_MIN {
        return wait;
    }
    let end = Duration::from_micros(now.0).saturating_add(wait);
    wait.saturating_sub(Duration::new(0, end.subsec_nanos()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_waits_end_on_a_whole_second() {
        let millis = |wait, now| coalesce(Duration::from_millis(wait), Micros(now)).as_millis();
        assert_eq!(millis(30_000, 7_000_000), 30_000);
        assert_eq!(millis(30_000, 7_250_000), 29_750);
        assert_eq!(millis(10_900, 7_250_000), 10_750);
        assert_eq!(millis(9_999, 7_250_000), 9_999);
    }
}
