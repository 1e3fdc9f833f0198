//! The background task that raises the purge limits, and so lets compaction drop tombstones and expired values.
//!
//! The rule is in [`dunlin_ranges::purge`]. This task supplies its inputs: the time before which no message
//! is in flight any more, and the limits of Paxos and of counted hints. By that time alone, it also lets compaction
//! [trim](dunlin_types::record::trim) expired values.

mod handoff;
mod margin;
mod paxos;

use crate::maintenance::{ClusterState, Maintenance};
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::node::NodeCore;
use dunlin_peers::view::View;
use dunlin_ranges::purge::{OwnedVnode, VnodeRepairStatus};
use dunlin_ranges::{RangeEvent, RangeStates};
use dunlin_storage::PurgeRule;
use dunlin_types::cluster_time::Steady;
use dunlin_types::runtime::{SharedRuntime, spawn_detached};
use dunlin_types::{Micros, TableId, TokenRange, TokenRanges};
use handoff::{HandoffPurgeLimits, exchange_reports};
use margin::{CHECK_INTERVAL_MIN, PurgeMargin, STEPS};
use parking_lot::Mutex;
use paxos::PaxosPurgeLimits;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Pause after each table, to let other tasks run.
const BETWEEN_TABLES: Duration = Duration::from_millis(1);
/// Number of tables whose repair times are compared with the time before other tasks may run.
const TABLES_PER_YIELD: usize = 16;

/// Background task that raises the purge limits, and passes them to the storage engine.
pub struct TombstonePurger {
    node: Maintenance,
    coverage: Mutex<BTreeMap<TableId, RepairCoverage>>,
}

/// Extent to which a table's vnodes have been repaired against all their other owners.
#[derive(Clone, Copy, Debug)]
pub struct RepairCoverage {
    /// Number of vnodes not yet repaired against every other owner.
    pub missing: u64,
    /// Oldest repair time over all vnodes; the maximum time if no vnode has another owner. `None` if some
    /// vnode is unrepaired.
    pub since: Option<Micros>,
}

impl RepairCoverage {
    fn of(statuses: &[VnodeRepairStatus]) -> RepairCoverage {
        let mut times = statuses.iter().map(|status| status.repaired_at.ok());
        RepairCoverage {
            missing: times.clone().filter(Option::is_none).count() as u64,
            since: times.try_fold(Micros(u64::MAX), |since, time| Some(since.min(time?))),
        }
    }
}

/// Waits until each of `workers` has run a task or has stopped.
async fn wait_for_workers(workers: &[SharedRuntime]) {
    for worker in workers {
        let _ = spawn_detached(&**worker, "purge-margin", async {}).await;
    }
}

/// Gives a limit of zero to the owned tokens that have none, if the table has time windows. That allows no purge, but
/// makes an expired SSTable wait for those tokens instead of being rewritten without the others.
fn add_missing_limits(view: &View, table: TableId, limits: &mut Vec<(TokenRange, Micros)>) {
    let Some(table) = view.table(table).filter(|table| table.def.compaction.window().is_some()) else {
        return;
    };
    let missing = limits.iter().map(|(range, _)| *range).collect::<TokenRanges>().complement();
    let owned = view.owned(table).iter().flat_map(|vnode| missing.within(vnode.range));
    limits.extend(owned.map(|range| (range, Micros(0))));
}

impl TombstonePurger {
    /// Creates the task.
    pub fn new(node: Maintenance) -> Arc<TombstonePurger> {
        Arc::new(TombstonePurger { node, coverage: Mutex::default() })
    }

    /// Returns how completely each table has been repaired, as of the last check for purgeable tombstones.
    pub fn coverage(&self) -> BTreeMap<TableId, RepairCoverage> {
        self.coverage.lock().clone()
    }

    /// Runs the task until the future is dropped. `other_workers` are all but the one that runs it.
    pub async fn run(self: Arc<Self>, cluster: Arc<dyn ClusterState>, other_workers: Vec<SharedRuntime>) {
        let core = self.node.core();
        self.pass_limits_to_engine();
        let started = loop {
            match core.node.time.steady() {
                Some(now) => break now.micros(),
                None => core.runtime.sleep(CHECK_INTERVAL_MIN).await,
            }
        };

        // After a restore, fallback replicas show undone writes until they have this report.
        exchange_reports(&self.node.repairer, &*cluster);

        let mut margin = PurgeMargin::new(core.node.time.bounds.margin, started);
        let mut paxos = PaxosPurgeLimits::new(margin.length);
        let mut handoff = HandoffPurgeLimits::new(margin.length);
        let mut pruned = Weak::new();
        let mut margin_began = Micros(0);
        for round in (0..STEPS).cycle() {
            core.runtime.sleep(margin.pause).await;
            // A suspended worker has messages waiting too, so the margin must not run meanwhile.
            wait_for_workers(&other_workers).await;
            self.discard_future_repairs().await;
            exchange_reports(&self.node.repairer, &*cluster);

            // Invariants T1 and T2: no limit rises without a steady time.
            let Some(now) = core.node.time.steady().map(Steady::micros) else {
                core.node.ranges.request_save();
                continue;
            };
            let arrived = margin.arrived_before(now);

            let view = core.views.load();
            handoff.update(&view, now);
            // Invariant D10: until the layout and schema are known, no repair state may be dropped.
            let has_schema = view.tables().next().is_some() && !core.node.ranges.is_everything_lost();
            if view.newest_layout().is_some() && has_schema {
                // Within one view only exchanges that were in flight leave state to drop, so prune once per
                // cycle or when the view changes.
                if round == 0 || !Weak::ptr_eq(&pruned, &Arc::downgrade(&view)) {
                    self.node.repairer.drop_unowned().await;
                    pruned = Arc::downgrade(&view);
                }

                margin_began = margin_began.min(now);
                if margin_began <= arrived {
                    self.pass_margin(&view).await;
                    margin_began = now;
                }
                paxos.update(&view, &core.node.ranges, &core.node.unfinished, now, arrived);
                self.raise_limits(&*cluster, &view, arrived, &paxos, &handoff).await;
            }

            // This also saves the horizons that were inherited since the last round.
            core.node.ranges.request_save();
        }
    }

    /// Discards the repair times that lie in the future.
    async fn discard_future_repairs(&self) {
        let ReplicationCore { runtime, node: NodeCore { ranges, .. }, .. } = self.node.core();
        for tables in ranges.read(RangeStates::repaired_tables).chunks(TABLES_PER_YIELD) {
            for table in tables {
                let Some(time) = self.node.repairer.reader.now() else { return };
                ranges.apply(*table, RangeEvent::TimeSeen(&time));
            }
            runtime.yield_now().await;
        }
    }

    /// Settles the repair times that were noted a margin ago.
    async fn pass_margin(&self, view: &View) {
        let ReplicationCore { runtime, node: NodeCore { ranges, .. }, .. } = self.node.core();
        for table in view.tables() {
            ranges.apply(table.def.id, RangeEvent::MarginPassed(view.owned(table)));
            runtime.yield_now().await;
        }
    }

    /// Raises each vnode's purge limit as far as the rule allows. No message sent before `arrived` is still in flight.
    async fn raise_limits(
        &self,
        cluster: &dyn ClusterState,
        view: &View,
        arrived: Micros,
        paxos: &PaxosPurgeLimits,
        handoff: &HandoffPurgeLimits,
    ) {
        let ReplicationCore { runtime, views, node: NodeCore { ranges, time, .. }, .. } = self.node.core();
        let mut coverage = BTreeMap::new();
        let mut steps: BTreeMap<TableId, Vec<(&OwnedVnode, Steady)>> = BTreeMap::new();
        for table in view.tables() {
            let id = table.def.id;
            let lifetime = time.bounds.tombstone_life(table.def.gc_grace_s);
            // Invariant T2: a hint disregards the forward steps of its whole lifetime, so its deletion must too.
            let steady = time.steady_for(lifetime).unwrap_or_default();
            let arrived = steady.before(time.bounds.margin).at_most(arrived);
            // Trimming needs no repair. The error is ignored, because a table that was dropped needs no time.
            let expired = arrived.before(Duration::from_secs(table.def.gc_grace_s.into())).cutoff();
            let _ = self.node.store.engine().set_trim_time(id, expired, lifetime / STEPS);
            let handed_off = handoff.limit(self.node.core(), table);

            let owned = view.owned(table);
            let statuses = ranges.read(|states| states.statuses(id, owned));
            for (vnode, status) in owned.iter().zip(&statuses) {
                let before = status.purge_before(arrived, table.def.gc_grace_s, paxos.limit(table, vnode));
                let before = before.at_most(handed_off);
                let next = status.limit.after(lifetime / STEPS);
                let repaired = || ranges.read(|states| states.settled_repair(id, vnode.range));
                if before.cutoff() >= next && before.at_most(repaired()).cutoff() >= next {
                    steps.entry(id).or_default().push((vnode, before));
                }
            }

            coverage.insert(id, RepairCoverage::of(&statuses));
            // A ring may have many vnodes, and client requests share this thread.
            runtime.sleep(BETWEEN_TABLES).await;
        }
        *self.coverage.lock() = coverage;

        // Invariant R19: a change may have begun without this node, and its new owners need the tombstones.
        if steps.is_empty() || !cluster.confirm_epoch().await {
            return;
        }

        // Invariant R1: the repairs counted above depend on what the peers had stored. Their reports are saved first,
        // so that a rollback to before those repairs is detected.
        if let Err(error) = cluster.save_runs().await {
            tracing::warn!(
                %error,
                "failed to write system/runs (the history that detects rolled-back nodes): tombstones are \
                 not purged until a retry succeeds; if this repeats, check the disk"
            );
            return;
        }

        for (table, mut vnodes) in steps {
            runtime.preemption_point("purge_limit_raised");
            // Invariant R8: the repairs may have ended under a newer layout, with owners that `view` lacks.
            if views.peek().fence.newest != view.fence.newest {
                return;
            }

            ranges.update(|states| {
                // In the same step, because a late tombstone or a restore may lower the settled repair times.
                for (vnode, before) in &mut vnodes {
                    *before = before.at_most(states.settled_repair(table, vnode.range));
                }
                states.apply(table, RangeEvent::PurgeAllowed(&vnodes))
            });
            for (vnode, before) in &vnodes {
                runtime.event("purge_allowed", vnode.range.first.0, before.cutoff().0);
            }
            runtime.yield_now().await;
        }
    }

    /// Has every change of a table's purge limits passed to the storage engine.
    fn pass_limits_to_engine(&self) {
        let core = self.node.core();
        // The receiver is stored in the state of the ranges, so a reference to the store or core would form a cycle.
        let engine = Arc::clone(self.node.store.engine());
        let time = core.node.time.clone();
        let views = Arc::clone(&core.views);
        core.node.ranges.on_purge_limits(Box::new(move |table, mut limits| {
            add_missing_limits(&views.load(), table, &mut limits);
            let Some(rule) = PurgeRule::new(time.steady().unwrap_or_default().cutoff(), limits) else {
                let table = views.load().name_of_table(table);
                return tracing::error!(
                    table,
                    "internal error: vnodes overlap, so the purge limits were not updated"
                );
            };
            // Errors are ignored: a table that was dropped in the meantime needs no rule.
            let _ = engine.set_purge_rule(table, rule);
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_testcluster::{RequestTestCluster, host};
    use dunlin_testkit::executor::{SimRuntime, SimWorld};
    use dunlin_types::schema::{Compaction, TimeWindow};
    use dunlin_types::{TableDef, Token};
    use futures::FutureExt;

    #[test]
    fn tokens_without_a_limit_get_zero_only_with_time_windows() {
        let mut cluster = RequestTestCluster::new(1, 1);
        let compaction = Compaction::TimeWindow(TimeWindow::DAY);
        let table = TableDef { compaction, ..TableDef::clone(&cluster.latest) };
        let (id, name) = (table.id, table.name.clone());
        Arc::make_mut(&mut cluster.schema).set_table("ks", &name, (Micros(2), host(0)), Some(table));
        let view = View::build(cluster.parts(0, &[]), None);
        let given = (TokenRange { first: Token(0), last: Token(99) }, Micros(5));
        let mut limits = vec![given];
        add_missing_limits(&view, cluster.siblings.id, &mut limits);
        assert_eq!(limits, [given]);
        add_missing_limits(&view, id, &mut limits);
        let zero: TokenRanges =
            limits.iter().filter(|(_, at)| *at == Micros(0)).map(|(range, _)| *range).collect();
        assert_eq!(zero.first(), Some(&TokenRange { first: Token(100), last: Token(u64::MAX) }));
        assert!(PurgeRule::new(Micros(9), limits).is_some(), "the ranges are disjoint");
    }

    #[test]
    fn check_waits_for_a_suspended_worker() {
        let world = SimWorld::scripted();
        // Its tasks run only while the world does.
        let workers: [SharedRuntime; 1] = [SimRuntime::start(&world)];
        let mut wait = std::pin::pin!(wait_for_workers(&workers));
        assert!(wait.as_mut().now_or_never().is_none());
        world.block_on(wait);
    }
}
