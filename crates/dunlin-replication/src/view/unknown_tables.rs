//! Handling of tables that only one of two nodes knows, because one was down when the table was created or
//! dropped. The nodes exchange schemas before either relies on its own.

use crate::core::ReplicationCore;
use dunlin_types::runtime::{boxed, timeout};
use dunlin_types::{HostId, TableId};
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of cached ids of dropped tables. An evicted id just triggers another schema exchange.
const DROPPED_MAX: usize = 4096;
/// Maximum time that a request waits for a schema exchange.
const WAIT_MAX: Duration = Duration::from_secs(1);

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
        let mut unresolved: Vec<TableId> = tables.filter(|table| !self.is_resolved(core, *table)).collect();
        if unresolved.is_empty() {
            return;
        }
        let exchange = async {
            let _guard = self.exchanging.lock().await;
            // Re-check: the exchange that held the lock may have resolved these tables.
            unresolved.retain(|table| !self.is_resolved(core, *table));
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
        boxed(timeout(&*core.runtime, within.min(WAIT_MAX), exchange)).await;
    }

    /// Returns whether a table is known either to exist or to be dropped.
    pub(crate) fn is_resolved(&self, core: &ReplicationCore, table: TableId) -> bool {
        core.views.peek().table(table).is_some() || self.dropped.lock().contains(&table)
    }
}

/// Exchanges schemas with a replica that rejected a request for an unknown table. Unless the exchange fails
/// or times out, either the replica then knows the table or this node knows that it was dropped.
pub async fn sync_schema_with(core: &ReplicationCore, replica: HostId, within: Duration) {
    if replica != core.me() {
        timeout(&*core.runtime, within.min(WAIT_MAX), core.views.peer_sync().compare_schema(replica)).await;
    }
}
