//! Tables that one of two nodes does not know: it was away when they were made, or the other was when they were dropped.
//! Schemas are compared before either goes by its own.

use crate::core::Core;
use dunlin_types::runtime::{apart, timeout};
use dunlin_types::{HostId, TableId};
use std::collections::BTreeSet;
use std::time::Duration;

/// Ids kept of tables that are gone. An id that fell out of the set is asked about once more.
const GONE_MAX: usize = 4096;
/// A request waits no longer for another node's schema.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Keeps requests for tables that nobody has any more from being asked about again and again.
#[derive(Debug, Default)]
pub struct UnknownTables {
    /// One question at a time: mostly it answers those behind it.
    asking: tokio::sync::Mutex<()>,
    gone: parking_lot::Mutex<BTreeSet<TableId>>,
}

impl UnknownTables {
    /// A request of a peer names these tables. Ends at once if this node knows each, or knows that it is gone; else when
    /// the schemas have been compared, or that took too long.
    pub(crate) async fn learn(
        &self,
        core: &Core,
        tables: impl Iterator<Item = TableId>,
        peer: HostId,
        within: Duration,
    ) {
        let mut left: Vec<TableId> = tables.filter(|table| !self.is_settled(core, *table)).collect();
        if left.is_empty() {
            return;
        }
        let learn = async {
            let _turn = self.asking.lock().await;
            left.retain(|table| !self.is_settled(core, *table));
            if left.is_empty() || !core.views.compare_schema(peer).await {
                return;
            }
            let view = core.views.peek();
            let mut gone = self.gone.lock();
            gone.extend(left.into_iter().filter(|table| view.table(*table).is_none()));
            while gone.len() > GONE_MAX {
                gone.pop_first();
            }
        };
        apart(timeout(&*core.runtime, within.min(WAIT_MAX), learn)).await;
    }

    /// Whether there is nothing to learn.
    pub(crate) fn are_settled(&self, core: &Core, mut tables: impl Iterator<Item = TableId>) -> bool {
        tables.all(|table| self.is_settled(core, table))
    }

    fn is_settled(&self, core: &Core, table: TableId) -> bool {
        core.views.peek().table(table).is_some() || self.gone.lock().contains(&table)
    }
}

/// A replica refused a request because it does not know the table. After this it does, or this node knows that the
/// table is gone; unless the replica could not be asked in time.
pub(crate) async fn settle_table(core: &Core, replica: HostId, within: Duration) {
    if replica != core.me() {
        timeout(&*core.runtime, within.min(WAIT_MAX), core.views.compare_schema(replica)).await;
    }
}
