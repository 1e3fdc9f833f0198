//! Retries after a ring layout or schema mismatch between coordinator and replicas. All kinds of request are
//! retried the same way: under the next cluster view, until the deadline.

use super::failure::{Failure, RetryReasons};
use crate::core::{ReplicationCore, count};
use crate::view::View;
use crate::view::unknown_tables::sync_schema_with;
use dunlin_types::MonoTime;
use dunlin_types::runtime::boxed;
use std::sync::Arc;
use std::time::Duration;

/// Delay before retrying replicas that have not yet received the coordinator's ring layout.
const CATCH_UP_DELAY: Duration = Duration::from_millis(50);

/// Retries one request after a ring layout or schema mismatch: selects the cluster view for each further
/// attempt, until the deadline.
pub struct LayoutRetry<'a> {
    core: &'a ReplicationCore,
    deadline: MonoTime,
    /// Whether schemas were already exchanged with a replica that did not know the table.
    schema_synced: bool,
}

impl<'a> LayoutRetry<'a> {
    /// Creates the retry state of a request that ends at `deadline`.
    pub fn new(core: &'a ReplicationCore, deadline: MonoTime) -> LayoutRetry<'a> {
        LayoutRetry { core, deadline, schema_synced: false }
    }

    /// Returns whether a replica did not know the table and schemas have not yet been exchanged with it.
    pub(crate) fn needs_schema_sync(&self, reasons: &RetryReasons) -> bool {
        reasons.unknown.is_some() && !self.schema_synced
    }

    /// Waits for the cluster view under which to repeat an attempt that was made under `old`.
    ///
    /// # Errors
    ///
    /// Returns `failure` if a retry cannot help or the deadline has passed.
    pub async fn after(&mut self, old: &View, failure: Box<Failure>) -> Result<Arc<View>, Box<Failure>> {
        boxed(self.next(old, &failure.retry)).await.ok_or(failure)
    }

    /// Waits for the cluster view under which to retry. Returns `None` if a retry cannot help or the deadline
    /// has passed.
    pub(crate) async fn next(&mut self, old: &View, reasons: &RetryReasons) -> Option<Arc<View>> {
        let views = &self.core.views;
        let left = self.core.remaining(self.deadline);
        // Exchange schemas only once per request, so that a persistent mismatch cannot cause endless retries.
        if let Some(peer) = reasons.unknown.filter(|_| !self.schema_synced) {
            self.schema_synced = true;
            sync_schema_with(self.core, peer, left).await;
            return Some(views.load());
        }
        let now = views.load();
        let has_newer_view = now.supersedes(old);
        if left.is_zero() || !(has_newer_view || reasons.behind || reasons.newer.is_some()) {
            return None;
        }
        count(&self.core.stats.stale_layouts);
        self.core.runtime.event("request_stale_layout", old.fence.newest.version, u64::from(reasons.behind));
        if has_newer_view {
            return Some(now);
        }
        let Some((peer, stamp)) = reasons.newer else {
            // The replica is behind, not this node: give it time to catch up.
            self.core.runtime.sleep(left.min(CATCH_UP_DELAY)).await;
            return Some(views.load());
        };
        // Reporting the stamp makes the server fetch the peer's layouts, which produces the awaited view.
        views.report(peer, stamp);
        let newer = std::pin::pin!(views.wait_until(|view| view.supersedes(old)));
        tokio::select! {
            biased;
            view = newer => Some(view),
            () = self.core.runtime.sleep(left) => None,
        }
    }
}
