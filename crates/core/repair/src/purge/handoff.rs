//! The limits on purging that keep counted hints deliverable (`design/decisions/counted-hints.md`).
//!
//! Invariant R16: a replica discards a hint from before its purge horizon, so that horizon must stay before the counted
//! hints of all members.

use super::margin::PurgeMargin;
use crate::exchange::repairer::Repairer;
use crate::maintenance::ClusterState;
use dunlin_replication::core::ReplicationCore;
use dunlin_replication::view::{TableView, View};
use dunlin_types::{HostId, Micros};
use std::collections::BTreeMap;
use std::time::Duration;

/// Gossips this node's report on its counted hints, and passes those of all members to the replication core. A cluster
/// that never had a sloppy keyspace gossips nothing.
pub(super) fn exchange_reports(repairer: &Repairer, cluster: &dyn ClusterState) {
    let core = repairer.core();
    let view = core.views.load();
    let sloppy = view.tables().filter(|table| table.may_have_counted_hints());
    // One time stands for all tables, so that the report has a fixed size.
    let restored = core.ranges.read(|states| sloppy.map(|table| states.restores(table.def.id).own).min());
    let Some(restored) = restored else { return core.handoff.set(BTreeMap::new()) };

    cluster.announce_handoff(repairer.hints().handoff_report(cluster.saved_marks(), restored));

    // A report from before a reset may lie in the future.
    let resets = core.time.marks().resets;
    let report_of = |host: HostId| cluster.handoff_report(host).filter(|report| report.resets == resets);
    core.handoff.set(view.peers.keys().map(|host| (*host, report_of(*host).unwrap_or_default())).collect());
}

/// Times before which counted hints allow purging.
pub(super) struct HandoffPurgeLimits {
    /// Runs only while this node would hear of a schema change.
    margin: PurgeMargin,
    /// Time before which no keyspace became sloppy without this node's knowledge.
    schema_known: Micros,
}

impl HandoffPurgeLimits {
    pub(super) fn new(margin: Duration) -> HandoffPurgeLimits {
        HandoffPurgeLimits { margin: PurgeMargin::new(margin, Micros(0)), schema_known: Micros(0) }
    }

    /// Records a check for purgeable tombstones at the steady time `now`.
    pub(super) fn update(&mut self, view: &View, now: Micros) {
        // A majority that cannot reach any replica of a key may make its keyspace sloppy, just in order to write it.
        if !view.is_in_minority() {
            self.schema_known = self.margin.arrived_before(now);
        }
    }

    /// Returns the latest purge horizon under which no counted hint of a table is discarded.
    pub(super) fn limit(&self, core: &ReplicationCore, table: &TableView) -> Micros {
        let handed_off = core.handoff.handed_off(table);
        handed_off.map_or(self.schema_known, |time| time.before(core.time.bounds.date_error))
    }
}
