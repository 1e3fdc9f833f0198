//! An operator who changes the topology several times while one member is absent, and then brings it back.
//!
//! Invariant: a change that has its quorums completes without that member.

use super::client::SimClient;
use super::{KEYSPACE, statement};
use crate::cluster::{Outage, RunningNode};
use crate::fault::{PlannedFault, SimFault};
use crate::table_options::{SimAbsence, SimRingChange};
use dunlin_check::oracle::{Rule, Violation};
use dunlin_ring::Layout;
use dunlin_types::schema::Replication;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::sync::Arc;

/// Time limit for one change. The run's other faults end long before it.
const CHANGE_WITHIN: Nanos = 90 * SECOND;
/// Interval at which a command is repeated, because a fault may have lost it.
const REPEAT_INTERVAL: Nanos = SECOND;
const POLL_INTERVAL: Nanos = 50 * MILLISECOND;

impl SimClient {
    /// Takes a member away, injects `faults` from then on, makes the changes, and brings the member back.
    ///
    /// # Errors
    ///
    /// Returns a violation if a change does not complete in time.
    pub async fn change_during_absence(
        mut self,
        absence: SimAbsence,
        faults: &[PlannedFault],
    ) -> Result<(), Violation> {
        let cluster = self.cluster.clone();
        let (world, options) = (&cluster.world, &cluster.options);

        // The member's ranges are purged only while it is present, which takes a few seconds.
        let presence_max = if options.purges_tombstones() { 6 * SECOND } else { 2 * SECOND };
        world.sleep(self.rng.between(SECOND, presence_max)).await;
        let outage = self.draw_lasting_outage(faults);
        cluster.begin_outage(absence.machine, outage);
        cluster.schedule_faults(faults);

        // The seeds are the last to depart, because new nodes need them.
        let may_depart = |machine: &u32| *machine != absence.machine && options.data_center_of(*machine) == 0;
        let (mut departing, mut joining) = ((0..options.nodes).filter(may_depart), options.nodes..);
        let mut machine_for = |change| {
            let machine = match change {
                SimRingChange::Join => joining.next(),
                SimRingChange::Leave | SimRingChange::Remove | SimRingChange::Replace => {
                    departing.next_back()
                }
                SimRingChange::Factor(_) | SimRingChange::Double => departing.clone().next(),
            };
            machine.expect("every sequence of changes has enough nodes")
        };

        let mut changes = absence.changes.to_vec();
        if let Some(earlier) = absence.doubles_after {
            changes.insert(earlier, SimRingChange::Double);
        }
        for change in changes {
            self.complete_ring_change(change, machine_for(change)).await?;
            world.trace_event(completion_event(change), &[]);
        }
        if let Some(change) = absence.change_at_return {
            self.request_ring_change(change, machine_for(change));
        }
        world.sleep(self.rng.below(SECOND)).await;

        self.count_missed_transfers();
        cluster.end_outage(absence.machine, outage);
        world.sleep(self.rng.between(SECOND, 3 * SECOND)).await;
        Ok(())
    }

    /// Draws an outage that none of `faults` ends. The end of a partition would reconnect an isolated node.
    fn draw_lasting_outage(&mut self, faults: &[PlannedFault]) -> Outage {
        let is_partition = |planned: &PlannedFault| {
            matches!(planned.fault, SimFault::Split { .. } | SimFault::OneWay { .. } | SimFault::Cut { .. })
        };
        if self.rng.chance(0.7) && !faults.iter().any(is_partition) {
            self.cluster.world.trace_event("absence: cut off", &[]);
            Outage::Isolation
        } else {
            self.cluster.world.trace_event("absence: down", &[]);
            self.rng.pick(&[Outage::Kill, Outage::PowerLoss])
        }
    }

    /// Requests a change until some node has completed it.
    async fn complete_ring_change(&self, change: SimRingChange, machine: u32) -> Result<(), Violation> {
        let (deadline, mut request_at) = (self.now() + CHANGE_WITHIN, self.now());
        let is_repeatable =
            matches!(change, SimRingChange::Leave | SimRingChange::Factor(_) | SimRingChange::Double);
        // The machine's first node; a replacement is its second.
        let mut host = None;

        while self.now() < deadline {
            host = host.or_else(|| Some(self.cluster.running(machine)?.node.host()));
            let shows_change = |(running, layout): (RunningNode, Arc<Layout>)| match change {
                SimRingChange::Join => host.is_some_and(|host| layout.contains(host)),
                SimRingChange::Leave | SimRingChange::Remove | SimRingChange::Replace => {
                    host.is_some_and(|host| !layout.contains(host))
                }
                SimRingChange::Factor(factor) => {
                    let view = running.node.view();
                    let keyspace = view.schema.keyspace(KEYSPACE);
                    keyspace.is_some_and(|def| *layout.replication_of(def) == Replication::Simple(factor))
                }
                SimRingChange::Double => layout.doublings > 0,
            };
            if self.cluster.latest_completed().is_some_and(shows_change) {
                return Ok(());
            }

            if self.now() >= request_at && self.request_ring_change(change, machine) {
                request_at = if is_repeatable { self.now() + REPEAT_INTERVAL } else { Nanos::MAX };
            }
            self.cluster.world.sleep(POLL_INTERVAL).await;
        }
        let message = format!("{change:?} on n{} has not completed while one member was absent", machine + 1);
        Err(Violation { rule: Rule::CHANGE_STALLED, message })
    }

    /// Starts a change of or through a machine. Returns `false` if its node is not ready for that.
    fn request_ring_change(&self, change: SimRingChange, machine: u32) -> bool {
        let cluster = &self.cluster;
        if change != SimRingChange::Join && !cluster.is_ready(machine) {
            return false;
        }
        tracing::info!(?change, machine, "topology change requested");
        match change {
            SimRingChange::Join => cluster.inject(SimFault::Join { machine }),
            SimRingChange::Leave => cluster.inject(SimFault::Leave { machine }),
            SimRingChange::Remove => cluster.inject(SimFault::Remove { machine }),
            SimRingChange::Replace => cluster.inject(SimFault::Replace { machine, by: machine }),
            SimRingChange::Double => cluster.inject(SimFault::DoubleVnodes { machine }),
            SimRingChange::Factor(factor) => {
                let Some(RunningNode { node, host, .. }) = cluster.running(machine) else { return false };
                let alter = statement::replicate([factor as usize, 0]);
                let task = async move { drop(node.session().execute(&alter).await) };
                cluster.world.spawn(host, "operator", Box::pin(task));
            }
        }
        true
    }

    fn count_missed_transfers(&self) {
        let Some((running, _)) = self.cluster.latest_completed() else { return };
        let view = running.node.view();
        let events = [
            (!view.missed.gains.is_empty(), "absence: ended with missed gains"),
            (!view.missed.handovers.is_empty(), "absence: ended with ranges to hand over"),
            (view.layouts.len() > 1, "absence: ended during a change"),
        ];
        for (_, event) in events.into_iter().filter(|(has_happened, _)| *has_happened) {
            self.cluster.world.trace_event(event, &[]);
        }
    }
}

fn completion_event(change: SimRingChange) -> &'static str {
    match change {
        SimRingChange::Join => "absence: join completed",
        SimRingChange::Leave => "absence: decommission completed",
        SimRingChange::Remove => "absence: removal completed",
        SimRingChange::Replace => "absence: replacement completed",
        SimRingChange::Factor(_) => "absence: replication factor changed",
        SimRingChange::Double => "absence: vnodes doubled",
    }
}
