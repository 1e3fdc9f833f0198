//! Faults of the wall clocks, and the check that no wrong clock lets a node purge early.

use super::{RunningNode, SimCluster};
use crate::fault::SimFault;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_testkit::executor::WALL_START_MICROS;
use dunlin_types::Micros;
use dunlin_types::runtime::spawn_detached;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::ops::Range;
use std::sync::Arc;

/// Offset of all clocks in a cluster that is formed ahead: more than the longest grace period.
const FORMED_AHEAD_US: i64 = 30 * 86_400_000_000;
/// Time after the correction of all clocks from which every guarantee applies again.
const RECOVERY: Nanos = 5 * SECOND;
/// Largest error of a clock that counts as right, in microseconds.
const RIGHT_WITHIN_US: u64 = 500;
/// The forward step that the steady time follows at once, plus what a clock can drift in a run.
const HORIZON_AHEAD_MAX_US: u64 = 130_000_000;
/// `node.lone_downtime_max_s` of simulated nodes: longer than any outage, and shorter than many clock faults.
pub(super) const LONE_DOWNTIME_MAX_S: u64 = 600;

impl SimCluster {
    fn true_micros(&self) -> u64 {
        WALL_START_MICROS + self.world.now() / 1000
    }

    /// Sets a machine's wall clock to `micros` ahead of true time, whatever it has drifted.
    pub(super) fn set_clock(&self, machine: u32, micros: i64) {
        let host = self.host(machine);
        self.world.set_wall_offset(host, 0);
        let behind = self.true_micros() as i64 - self.world.wall_micros(host) as i64;
        self.world.set_wall_offset(host, behind + micros);
    }

    pub(super) fn inject_clock_fault(self: &Arc<Self>, fault: &SimFault) {
        self.note_wrong_time();
        *self.clock_changes.lock() += if matches!(fault, SimFault::ClockAll { .. }) { self.len() } else { 1 };
        if let SimFault::ClockJump { micros, .. }
        | SimFault::ClockAll { micros, .. }
        | SimFault::ClockAtStart { micros, .. } = *fault
        {
            let mut offsets = self.clock_offsets.lock();
            *offsets = (offsets.0.min(micros), offsets.1.max(micros));
        }
        match *fault {
            SimFault::ClockJump { machine, micros } => self.world.set_wall_offset(self.host(machine), micros),
            SimFault::ClockAll { micros, lasts } => self.step_all_clocks(micros, lasts),
            SimFault::ClockAtStart { machine, micros, lasts } => {
                self.crash_for(machine, false, lasts);
                self.set_clock(machine, micros);
            }
            SimFault::ClockDrift { machine, ppm } => self.world.set_drift(self.host(machine), ppm),
            _ => {}
        }
    }

    /// Returns the largest distance between any two settings of the clocks since the faults began, in microseconds.
    pub(crate) fn clock_spread_us(&self) -> u64 {
        let (lowest, highest) = *self.clock_offsets.lock();
        highest.abs_diff(lowest)
    }

    fn note_wrong_time(&self) {
        let now = self.world.now();
        self.wrong_time.lock().get_or_insert(now..now).end = now + RECOVERY;
    }

    /// Returns the period from the first clock fault until the cluster had recovered from the last, if there was any.
    pub(crate) fn wrong_time(&self) -> Option<Range<Nanos>> {
        self.wrong_time.lock().clone()
    }

    /// Extends the [period of wrong time](SimCluster::wrong_time) while a clock is wrong. It ends only after all members
    /// have been up and have used the right time for a while, because they remember each other's readings.
    pub(super) fn inspect_clocks(&self, nodes: &[RunningNode]) {
        let Some(period) = self.wrong_time() else { return };
        let is_right = |micros: u64| micros.abs_diff(self.true_micros()) <= RIGHT_WITHIN_US;
        let soon = Micros(self.true_micros() + RIGHT_WITHIN_US);
        let has_right_hlc =
            |running: &RunningNode| running.node.coordinator().core().node.clock.is_behind(soon);
        let has_recovered =
            || self.world.now() > period.end || (self.are_members_up() && nodes.iter().all(has_right_hlc));
        let are_right = (0..self.len()).all(|machine| is_right(self.world.wall_micros(self.host(machine))));
        // A node may start from an older copy of its saved time long after the clocks were corrected.
        let are_in_use = nodes.iter().all(|running| is_right(running.node.runtime.wall().0));
        if !(are_right && are_in_use && has_recovered()) {
            self.note_wrong_time();
        }
    }

    /// Steps the clocks one after another, and corrects them after `lasts`.
    fn step_all_clocks(self: &Arc<Self>, micros: i64, lasts: Nanos) {
        for machine in 0..self.len() {
            let delay = u64::from(machine) * 100 * MILLISECOND;
            self.schedule_unless_healed(delay, move |cluster| cluster.set_clock(machine, micros));
            self.schedule_unless_healed(delay + lasts, move |cluster| cluster.set_clock(machine, 0));
        }
    }

    /// Sets all clocks ahead, before the first node starts.
    pub(crate) fn set_clocks_ahead(&self) {
        self.world.trace_event("fault clock-born-ahead", &[]);
        for machine in 0..self.len() {
            self.set_clock(machine, FORMED_AHEAD_US);
        }
    }

    /// Lets repair raise the purge horizons and ballot floors while the clocks are ahead, corrects the clocks, and
    /// resets the horizons.
    pub(crate) async fn correct_clocks_after_purging(&self, keyspace: &str) -> Result<(), Violation> {
        let tables = self.options.conditions.into_iter().flat_map(|table| table.names());
        for table in tables.collect::<Vec<_>>() {
            let Some(running) = self.running(0) else { break };
            // A serial read creates the Paxos table.
            let read = format!("SELECT * FROM {keyspace}.{table} WHERE k = 'none' USING CONSISTENCY SERIAL");
            let task = async move { drop(running.node.session().execute(&read).await) };
            self.world.spawn(self.host(0), "statement", Box::pin(task));
        }
        self.world
            .sleep((self.options.repair_interval_s + 3 * self.options.purge_margin_s + 1) * SECOND)
            .await;
        for machine in 0..self.len() {
            self.set_clock(machine, 0);
        }
        self.world.sleep(RECOVERY).await;

        self.reset_horizons().await.map(drop).map_err(|message| Violation { rule: Rule::NOT_FORMED, message })
    }

    /// Runs `nodetool resethorizons` on the first machine, and returns the number of nodes that were reset.
    ///
    /// # Errors
    ///
    /// Returns the command's error.
    pub async fn reset_horizons(&self) -> Result<usize, String> {
        let node = self.running(0).ok_or("the node is down")?.node;
        let member = node.main().reset.clone();
        let task =
            spawn_detached(&*node.runtime, "operator", async move { member.reset_cluster(&|_| {}).await });
        task.await.map_err(|_| "the node has stopped")?
    }

    /// Checks that no lone node has a steady time, or uses a clock that is far off.
    pub(super) fn inspect_lone_nodes(&self, nodes: &[RunningNode]) {
        // Otherwise a majority, or that of a data centre, may have confirmed a wrong time before the restart.
        let has_saved_right_time =
            *self.clock_changes.lock() <= 1 && !self.options.is_born_ahead && self.options.replicas[1] == 0;

        for RunningNode { node, .. } in nodes.iter().filter(|running| running.node.view().is_lone) {
            let Some(now) = node.time.confirmed() else { continue };
            let name = &node.config.node.name;
            if node.time.steady().is_some() {
                self.report_violation(
                    Rule::LONE_CLOCK_USED,
                    format!("{name} is lone, and may delete by age"),
                );
            }

            let error_s = now.micros().0.abs_diff(self.true_micros()) / 1_000_000;
            if has_saved_right_time && error_s > LONE_DOWNTIME_MAX_S {
                let message = format!("{name} is lone, and uses a clock that is off by {error_s} s");
                self.report_violation(Rule::LONE_CLOCK_USED, message);
            }
        }
    }

    /// Checks that no purge horizon is ahead of true time.
    pub(super) fn inspect_horizons(&self) {
        if self.options.is_born_ahead {
            return;
        }
        for running in self.running_all() {
            let (node, view) = (&running.node, running.node.view());
            for table in view.tables() {
                let horizons =
                    view.owned(table).iter().map(|vnode| node.ranges.horizon(table.def.id, vnode.range));
                let ahead_us = horizons.max().unwrap_or_default().0.saturating_sub(self.true_micros());
                if ahead_us > HORIZON_AHEAD_MAX_US {
                    let (name, table, ahead_s) =
                        (&node.config.node.name, &table.def.name, ahead_us / 1_000_000);
                    let message =
                        format!("{name} may purge what expires in {table} within the next {ahead_s} s");
                    self.report_violation(Rule::DELETED_BY_WRONG_CLOCK, message);
                }
            }
        }
    }
}
