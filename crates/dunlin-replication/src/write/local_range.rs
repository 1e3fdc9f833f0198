//! State of the local replica for one token, as needed to assign a version to a write.

use super::version::LocalRangeState;
use crate::core::ReplicationCore;
use crate::view::{TableView, View};
use dunlin_types::{Generation, Micros, TableId, Token};

/// The local replica of one token of a table.
pub(crate) struct LocalRange<'a> {
    pub core: &'a ReplicationCore,
    pub table: TableId,
    pub token: Token,
}

impl LocalRange<'_> {
    /// Returns the time at which the token's vnode was last repaired against all other owners. Repair times
    /// are discarded after a crash or data loss.
    fn repaired_at(&self, view: &View, table: &TableView) -> Option<Micros> {
        let layout = view.newest_layout()?;
        let peers = view.other_owners(table, self.token);
        let range = layout.range_of(layout.vnode_of(self.token));
        self.core.ranges.repaired_at(self.table, range, &peers).ok()
    }
}

impl LocalRangeState for LocalRange<'_> {
    /// The local replica has all of this node's own writes if it owns the token in the ring layout that
    /// serves reads, and the range was neither given away nor lost since the node started, or has been
    /// repaired since.
    fn is_complete(&self) -> bool {
        let view = self.core.views.peek();
        view.is_read_from(self.table, self.token, self.core.me())
            && (!self.core.ranges.is_incomplete(self.table, self.token)
                || view.table(self.table).is_some_and(|table| self.repaired_at(&view, table).is_some()))
    }

    /// No write from before this host's process run `incarnation` is in flight if the vnode was repaired
    /// after that run began, and it began so long ago that older hints are no longer delivered.
    fn earlier_incarnations_ended(&self, incarnation: Generation) -> bool {
        let view = self.core.views.peek();
        let Some(table) = view.table(self.table) else { return false };
        // A generation is at least the incarnation's start time in Unix seconds.
        let began_us = incarnation.0.saturating_mul(1_000_000);
        let margin_us = self.core.config.repair.purge_margin.as_micros() as u64;
        let retention_us = u64::from(table.def.gc_grace_s) * 1_000_000 + margin_us;
        self.core.runtime.wall().0 > began_us.saturating_add(retention_us)
            && self.repaired_at(&view, table).is_some_and(|at| at.0 >= began_us)
    }
}
