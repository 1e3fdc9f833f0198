//! Retries after a ring layout or schema mismatch between coordinator and replicas. All kinds of request are
//! retried the same way: under the next cluster view, until the deadline.
//!
//! A table may be known to only one of two nodes, because one was down when it was created or dropped. The nodes
//! then exchange schemas before either relies on its own.

use super::failure::{Failure, RetryReasons};
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::view::View;
use dunlin_types::runtime::{boxed, timeout};
use dunlin_types::{HostId, MonoTime, TableId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Delay before retrying replicas that have not yet received the coordinator's ring layout.
const CATCH_UP_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of cached ids of dropped tables. An evicted id just triggers another schema exchange.
const DROPPED_MAX: usize = 4096;
/// Maximum time that a request waits for a schema exchange.
const SCHEMA_WAIT_MAX: Duration = Duration::from_secs(1);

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

    /// Returns the current cluster view, unless the deadline has passed.
    pub(crate) fn current(&self) -> Option<Arc<View>> {
        (!self.core.remaining(self.deadline).is_zero()).then(|| self.core.views.load())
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
        let is_mismatch = has_newer_view || reasons.behind || reasons.newer.is_some();
        if left.is_zero() || !(is_mismatch || reasons.stale_copy) {
            return None;
        }
        if is_mismatch {
            count(&self.core.stats.stale_layouts);
            self.core.runtime.event(
                "request_stale_layout",
                old.fence.newest.version,
                u64::from(reasons.behind),
            );
        }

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

/// Negative cache of dropped tables, so that requests for them do not trigger repeated schema exchanges.
#[derive(Debug, Default)]
pub struct UnknownTables {
    /// Allows one schema exchange at a time; its result usually serves the waiting requests too.
    exchanging: tokio::sync::Mutex<()>,
    dropped: parking_lot::Mutex<BTreeSet<TableId>>,
}

impl UnknownTables {
    /// Finds out whether the tables named in a peer's request exist. Returns immediately if each is known to
    /// exist or to be dropped; otherwise exchanges schemas with the peer, waiting for a limited time.
    pub(crate) async fn resolve(
        &self,
        core: &ReplicationCore,
        tables: impl Iterator<Item = TableId>,
        peer: HostId,
        within: Duration,
    ) {
        let mut unresolved: Vec<TableId> =
            tables.filter(|table| !self.is_resolved(&core.views.peek(), *table)).collect();
        if unresolved.is_empty() {
            return;
        }

        let exchange = async {
            let _guard = self.exchanging.lock().await;
            // Re-check: the exchange that held the lock may have resolved these tables.
            unresolved.retain(|table| !self.is_resolved(&core.views.peek(), *table));
            if unresolved.is_empty() || !core.views.peer_sync().compare_schema(peer).await {
                return;
            }

            let view = core.views.peek();
            let mut dropped = self.dropped.lock();
            dropped.extend(unresolved.into_iter().filter(|table| view.table(*table).is_none()));
            while dropped.len() > DROPPED_MAX {
                dropped.pop_first();
            }
        };
        boxed(timeout(&*core.runtime, within.min(SCHEMA_WAIT_MAX), exchange)).await;
    }

    /// Returns whether a table is known either to exist or to be dropped.
    #[inline]
    pub(crate) fn is_resolved(&self, view: &View, table: TableId) -> bool {
        view.table(table).is_some() || self.dropped.lock().contains(&table)
    }
}

/// Exchanges schemas with a replica that rejected a request for an unknown table. Unless the exchange fails
/// or times out, either the replica then knows the table or this node knows that it was dropped.
pub async fn sync_schema_with(core: &ReplicationCore, replica: HostId, within: Duration) {
    if replica != core.me() {
        timeout(&*core.runtime, within.min(SCHEMA_WAIT_MAX), core.views.peer_sync().compare_schema(replica))
            .await;
    }
}
