//! Fault injection: applies each fault and schedules its reversal.

use super::SimCluster;
use crate::bug::Bug;
use crate::fault::{PlannedFault, SimFault};
use crate::planted;
use dunlin_cluster::OperateError;
use dunlin_testkit::executor::MachineId;
use dunlin_testkit::network::SimLink;
use dunlin_types::Micros;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::sync::Arc;

/// Interval at which the nodes take turns to flush their memtables, in runs with cold data.
const FLUSH_INTERVAL: Nanos = SECOND / 5;
/// Interval at which the nodes take turns to compact a table whose purging is tested. Short runs with watchers or
/// indexes use a third of it.
const COMPACTION_INTERVAL: Nanos = SECOND;

impl SimCluster {
    /// Schedules the planned faults, each at its offset from now.
    pub fn schedule_faults(self: &Arc<Self>, plan: &[PlannedFault]) {
        if matches!(
            self.options.planted,
            Some(Bug::PurgedEarly | Bug::PaxosStatePurgedEarly | Bug::FormerOwnerForgotten)
        ) {
            self.world.spawn_on_driver("premature tombstone purge", self.clone().purge_early());
        }
        if self.options.cold_data {
            self.world.spawn_on_driver("flushes", self.clone().flush_in_turn());
        }
        for PlannedFault { at, fault } in plan.iter().cloned() {
            self.inject_later(at, fault);
        }
    }

    /// Periodically makes every storage engine purge tombstones by age alone, for [`Bug::PurgedEarly`]. For
    /// [`Bug::PaxosStatePurgedEarly`], it does so only in Paxos tables, and compacts them. For
    /// [`Bug::FormerOwnerForgotten`], it only disregards the former owners.
    async fn purge_early(self: Arc<Self>) {
        let is_paxos = self.options.planted == Some(Bug::PaxosStatePurgedEarly);
        loop {
            for running in self.running_all() {
                let now = Micros(self.world.wall_micros(running.host));
                for table in running.node.view().tables().filter(|table| table.base.is_some() == is_paxos) {
                    let compacts = if self.options.planted == Some(Bug::FormerOwnerForgotten) {
                        planted::node::purge_without_former_owners(&running.node, table, now)
                    } else {
                        planted::node::purge_by_age(&running.node, &table.def, now);
                        is_paxos
                    };
                    if compacts {
                        self.compact(running.host.0 - 1, Some(table.def.id));
                    }
                }
            }
            self.world.sleep(500 * MILLISECOND).await;
        }
    }

    /// Injects a fault after `delay`, unless the faults have ended. In a run that must change the topology, a node's
    /// departure waits until the node is ready.
    fn inject_later(self: &Arc<Self>, delay: Nanos, fault: SimFault) {
        let cluster = self.clone();
        self.world.after(delay, move || match fault {
            SimFault::Leave { machine }
            | SimFault::Remove { machine }
            | SimFault::Replace { machine, .. }
                if cluster.options.is_short() && !cluster.is_ready(machine) && !cluster.is_healed() =>
            {
                cluster.inject_later(SECOND / 5, fault);
            }
            _ if cluster.is_healed() => {}
            _ => {
                tracing::info!(?fault, "fault");
                cluster.inject(fault);
            }
        });
    }

    /// Flushes the memtables of one node after another, until the faults end.
    async fn flush_in_turn(self: Arc<Self>) {
        for machine in (0..self.len()).cycle().take_while(|_| !self.is_healed()) {
            if let Some(Err(error)) =
                self.running(machine).map(|running| running.node.store.engine().flush(None))
            {
                tracing::info!(machine, %error, "flush failed");
            }
            self.world.sleep(FLUSH_INTERVAL).await;
        }
    }

    /// Flushes and compacts a table and its Paxos table on one node after another, until the faults end.
    pub async fn compact_in_turn(self: Arc<Self>, (keyspace, table): (&str, &str)) {
        for machine in (0..self.len()).cycle().take_while(|_| !self.is_healed()) {
            let view = self.running(machine).map(|running| running.node.view());
            if let Some(def) = view.as_ref().and_then(|view| view.schema.table(keyspace, table)) {
                self.compact(machine, Some(def.id));
                if def.has_paxos_table {
                    self.compact(machine, Some(def.id.paxos()));
                }
            }
            let is_frequent = self.options.focus.is_some() && !self.options.checks_liveness;
            self.world.sleep(COMPACTION_INTERVAL / if is_frequent { 3 } else { 1 }).await;
        }
    }

    /// Injects a fault immediately.
    pub fn inject(self: &Arc<Self>, fault: SimFault) {
        self.world.trace_event(coverage_name(&fault), &[]);
        match fault {
            SimFault::Power { machine, lasts } => self.crash_for(machine, true, lasts),
            SimFault::Kill { machine, lasts } => self.crash_for(machine, false, lasts),
            SimFault::PowerAll { lasts } => {
                for machine in self.active_machines() {
                    self.crash_for(machine, true, lasts + u64::from(machine) * SECOND / 5);
                }
            }
            SimFault::CleanRestart { machine, lasts } => self.restart_cleanly(machine, lasts),
            SimFault::Move { machine, lasts } => self.change_address(machine, lasts),
            SimFault::DuplicateNode { machine, lasts } => self.start_duplicate_node(machine, lasts),
            SimFault::Abort { number, lasts } => self.abort_pending_change(number, lasts),
            SimFault::PowerAtOperation { .. }
            | SimFault::FailedSync { .. }
            | SimFault::SlowDisk { .. }
            | SimFault::HungDisk { .. }
            | SimFault::FullDisk { .. } => self.inject_disk_fault(&fault),
            SimFault::SlowNode { machine, cost, lasts } => {
                self.world.set_poll_cost(self.host(machine), cost);
                self.schedule_unless_healed(lasts, move |cluster| {
                    cluster.world.set_poll_cost(cluster.host(machine), 0)
                });
            }
            SimFault::Pause { machine, lasts } => self.world.pause(self.host(machine), lasts),
            SimFault::Stutter { machine, paused, running, lasts } => {
                self.world.stutter(self.host(machine), paused, running, lasts.div_ceil(paused + running));
            }
            ref clock if clock.skews_clocks() => self.inject_clock_fault(clock),
            SimFault::Join { machine } => self.start(machine),
            SimFault::DoubleVnodes { machine } => self.double_vnodes(machine),
            SimFault::Leave { machine } => self.decommission(machine),
            SimFault::Remove { machine } => self.lose_machine(machine),
            SimFault::Wipe { machine } => self.wipe(machine),
            SimFault::Replace { machine, by } => self.replace(machine, by),
            SimFault::Restore { machine, after, lasts } => self.restore(machine, after, lasts),
            SimFault::Rollback { machines, stopped, everyone, after, lasts } => {
                self.roll_back(machines, stopped, everyone, [after, lasts]);
            }
            SimFault::RollbackPart { machine, number, after, lasts } => {
                self.roll_back_part(machine, number, [after, lasts])
            }
            SimFault::RestartAll { order, lasts } => self.restart_all(order, lasts),
            SimFault::FlipLog { machine, power, lasts } => self.flip_log(machine, power, lasts),
            SimFault::FlipTable { machine, lasts } => self.flip_table(machine, lasts),
            SimFault::Compact { machines } => {
                let chosen = (0..self.len()).filter(|machine| machines >> machine & 1 == 1);
                for machine in chosen {
                    self.compact(machine, None);
                }
            }
            // These faults are statements from extra clients and operators; see `crate::workload`.
            SimFault::Schema { .. }
            | SimFault::Grace { .. }
            | SimFault::Burst { .. }
            | SimFault::Recreate { .. } => self.run_statement_fault(&fault),
            network => self.inject_network_fault(network),
        }
    }

    fn inject_disk_fault(self: &Arc<Self>, fault: &SimFault) {
        match *fault {
            SimFault::PowerAtOperation { machine, operations_max } => {
                self.disk(machine).schedule_power_loss(operations_max)
            }
            SimFault::FailedSync { machine, syncs, lasts } => {
                self.disk(machine).fail_syncs(syncs);
                self.schedule_unless_healed(lasts, move |cluster| cluster.restart_read_only(machine));
            }
            SimFault::SlowDisk { machine, cost, lasts } => {
                self.disk(machine).set_sync_cost(cost);
                self.schedule_unless_healed(lasts, move |cluster| cluster.disk(machine).set_sync_cost(0));
            }
            SimFault::FullDisk { machine, room, lasts } => {
                self.disk(machine).set_free_space(Some(room));
                self.schedule_unless_healed(lasts, move |cluster| {
                    cluster.disk(machine).set_free_space(None);
                    cluster.restart_read_only(machine);
                });
            }
            SimFault::HungDisk { machine, lasts } => {
                let host = self.host(machine);
                self.world.hang_disk(host);
                self.expect_stall_report(machine);
                self.schedule_unless_healed(lasts, move |cluster| cluster.world.resume_disk(host));
            }
            _ => {}
        }
    }

    fn inject_network_fault(self: &Arc<Self>, fault: SimFault) {
        match fault {
            SimFault::Split { group, lasts } => {
                let side = |machine: u32| group.wrapping_shr(machine) & 1;
                self.block_for(lasts, |from, to| side(from) != side(to));
            }
            SimFault::OneWay { from: a, to: b, lasts } => {
                self.block_for(lasts, |from, to| (from, to) == (a, b));
            }
            SimFault::Cut { a, b, lasts } => {
                self.block_for(lasts, |from, to| (from, to) == (a, b) || (from, to) == (b, a));
            }
            SimFault::Isolate { machine, lasts } => {
                self.block_for(lasts, |from, to| from == machine || to == machine);
            }
            SimFault::WorkerPorts { machine, responses, lasts } => {
                let host = self.host(machine);
                self.network.block_worker_ports(host, responses);
                self.schedule_unless_healed(lasts, move |cluster| cluster.network.unblock_worker_ports(host));
            }
            SimFault::ThinLink { group, bytes_per_second, lasts } => {
                let side = |machine: u32| group.wrapping_shr(machine) & 1;
                for sender in [0, 1] {
                    let paths = self.paths(|from, to| side(from) == sender && side(to) != sender);
                    let link = self.network.limit_bandwidth(paths, bytes_per_second);
                    self.world.after(lasts, move || link.remove_limit());
                }
            }
            SimFault::Loss { machine, percent, lasts } => {
                let loss = percent as f64 / 100.0;
                self.degrade_links_for(machine, lasts, move |link, on| {
                    link.loss = if on { loss } else { 0.0 }
                });
            }
            SimFault::Delay { machine, delay, lasts } => {
                self.degrade_links_for(machine, lasts, move |link, on| {
                    link.extra_delay = if on { delay } else { 0 }
                });
            }
            _ => {}
        }
    }

    /// Requests the decommission of a node. Does nothing if the node is not running.
    fn decommission(self: &Arc<Self>, machine: u32) {
        let Some(running) = self.running(machine) else { return };
        let (cluster, membership) = (self.clone(), running.node.membership.clone());
        self.world.spawn_on_driver("operator", async move {
            match membership.topology().decommission(&[]).await {
                // A node that crashed during the request may still have persisted it.
                Ok(()) | Err(OperateError::NotSaved) => {
                    *cluster.machine(machine).leaving.lock() = true;
                    cluster.world.trace_event("decommission started", &[u64::from(machine)]);
                }
                Err(error) => tracing::info!(machine, %error, "decommission request failed"),
            }
        });
    }

    /// Returns the paths between two machines for which `chosen(from, to)` is true.
    fn paths(&self, chosen: impl Fn(u32, u32) -> bool) -> Vec<(MachineId, MachineId)> {
        (0..self.len())
            .flat_map(|from| (0..self.len()).map(move |to| (from, to)))
            .filter(|(from, to)| from != to && chosen(*from, *to))
            .map(|(from, to)| (self.host(from), self.host(to)))
            .collect()
    }

    /// Blocks messages for the duration `lasts` on every link for which `chosen(from, to)` is true.
    fn block_for(self: &Arc<Self>, lasts: Nanos, chosen: impl Fn(u32, u32) -> bool) {
        let paths = self.paths(chosen);
        for (from, to) in &paths {
            self.network.block(*from, *to);
        }
        self.schedule_unless_healed(lasts, move |cluster| {
            for (from, to) in paths {
                cluster.network.unblock(from, to);
            }
        });
    }

    /// Applies `change` to all links to and from a machine, and reverts it after `lasts`.
    fn degrade_links_for(
        self: &Arc<Self>,
        machine: u32,
        lasts: Nanos,
        change: impl Fn(&mut SimLink, bool) + Send + Copy + 'static,
    ) {
        self.change_links(machine, |link| change(link, true));
        self.schedule_unless_healed(lasts, move |cluster| {
            cluster.change_links(machine, |link| change(link, false))
        });
    }

    fn change_links(&self, machine: u32, change: impl Fn(&mut SimLink)) {
        for other in (0..self.len()).filter(|other| *other != machine) {
            self.network.change_link(self.host(machine), self.host(other), &change);
            self.network.change_link(self.host(other), self.host(machine), &change);
        }
    }
}

/// Returns the name under which run reports count the injections of a fault.
fn coverage_name(fault: &SimFault) -> &'static str {
    match fault {
        SimFault::Power { .. } => "fault power",
        SimFault::Kill { .. } => "fault kill",
        SimFault::PowerAll { .. } => "fault power-all",
        SimFault::CleanRestart { .. } => "fault clean-restart",
        SimFault::PowerAtOperation { .. } => "fault power-at-operation",
        SimFault::FailedSync { .. } => "fault failed-sync",
        SimFault::SlowDisk { .. } => "fault slow-disk",
        SimFault::HungDisk { .. } => "fault hung-disk",
        SimFault::FullDisk { .. } => "fault full-disk",
        SimFault::Split { .. } => "fault split",
        SimFault::OneWay { .. } => "fault one-way",
        SimFault::Cut { .. } => "fault cut",
        SimFault::Isolate { .. } => "fault isolate",
        SimFault::WorkerPorts { .. } => "fault worker-ports",
        SimFault::Loss { .. } => "fault loss",
        SimFault::Delay { .. } => "fault delay",
        SimFault::ThinLink { .. } => "fault thin-link",
        SimFault::Stutter { .. } => "fault stutter",
        SimFault::SlowNode { .. } => "fault slow-node",
        SimFault::Pause { .. } => "fault pause",
        SimFault::ClockJump { .. } => "fault clock-jump",
        SimFault::ClockAll { .. } => "fault clock-all",
        SimFault::ClockAtStart { .. } => "fault clock-at-start",
        SimFault::ClockDrift { .. } => "fault clock-drift",
        SimFault::Join { .. } => "fault join",
        SimFault::DoubleVnodes { .. } => "fault double-vnodes",
        SimFault::Leave { .. } => "fault leave",
        SimFault::Remove { .. } => "fault remove",
        SimFault::Wipe { .. } => "fault wipe",
        SimFault::Replace { .. } => "fault replace",
        SimFault::Restore { .. } => "fault restore",
        SimFault::Rollback { .. } => "fault rollback",
        SimFault::RollbackPart { .. } => "fault rollback-part",
        SimFault::RestartAll { .. } => "fault restart-all",
        SimFault::FlipLog { .. } => "fault flip-log",
        SimFault::FlipTable { .. } => "fault flip-table",
        SimFault::Schema { .. } => "fault schema",
        SimFault::Grace { .. } => "fault grace",
        SimFault::Burst { .. } => "fault burst",
        SimFault::Compact { .. } => "fault compact",
        SimFault::Move { .. } => "fault move",
        SimFault::DuplicateNode { .. } => "fault duplicate-node",
        SimFault::Recreate { .. } => "fault recreate",
        SimFault::Abort { .. } => "fault abort",
    }
}
