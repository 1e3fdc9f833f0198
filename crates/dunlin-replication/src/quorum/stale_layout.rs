//! Retries after a ring layout or schema mismatch between coordinator and replicas. All kinds of request are
//! retried the same way: under the next cluster view, until the deadline.

use crate::core::{ReplicationCore, count};
use crate::message::ReplicaRejection;
use crate::view::View;
use crate::view::unknown_tables::sync_schema_with;
use dunlin_ring::LayoutStamp;
use dunlin_types::{HostId, MonoTime};
use std::sync::Arc;
use std::time::Duration;

/// Delay before retrying replicas that have not yet received the coordinator's ring layout.
const CATCH_UP_DELAY: Duration = Duration::from_millis(50);

/// Replica rejections of one request that a retry with a newer ring layout or schema may resolve.
#[derive(Clone, Copy, Debug, Default)]
pub struct RetryReasons {
    /// Replica that reported a ring layout unknown to this node, and that layout's version and digest.
    newer: Option<(HostId, LayoutStamp)>,
    /// Whether a replica has an older ring layout or schema than this node.
    behind: bool,
    /// Replica that does not know the table.
    unknown: Option<HostId>,
}

impl RetryReasons {
    /// Records the rejection by `host` of a request sent under `view`.
    pub fn record(&mut self, view: &View, host: HostId, rejection: &ReplicaRejection) {
        match rejection {
            ReplicaRejection::StaleLayout(stamp) | ReplicaRejection::NotOwner(stamp)
                if stamp.version >= view.fence.newest.version =>
            {
                // Of two layouts with the same version, the replica may have the older one. With the same
                // layout, the nodes must differ in their schema.
                match view.is_ahead_of(*stamp) || *stamp == view.fence.newest {
                    true => self.behind = true,
                    false => self.newer = Some((host, *stamp)),
                }
            }
            ReplicaRejection::Behind(_) => self.behind = true,
            ReplicaRejection::UnknownTable => self.unknown = Some(host),
            _ => {}
        }
    }

    /// Returns whether a replica reported a newer ring layout, in which case waiting for other responses is
    /// pointless.
    pub fn has_newer_layout(&self) -> bool {
        self.newer.is_some()
    }

    /// Returns whether a replica has an older ring layout or schema than this node.
    pub fn has_lagging_replica(&self) -> bool {
        self.behind
    }
}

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
    pub fn needs_schema_sync(&self, reasons: &RetryReasons) -> bool {
        reasons.unknown.is_some() && !self.schema_synced
    }

    /// Waits for the cluster view under which to retry. Returns `None` if a retry cannot help or the deadline
    /// has passed.
    pub async fn next(&mut self, old: &Arc<View>, reasons: &RetryReasons) -> Option<Arc<View>> {
        let (views, left) = (&self.core.views, self.core.remaining(self.deadline));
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
