//! A rolling upgrade from the previous release's protocol revision, in which each of the first nodes is restarted at a random time.

use super::SimCluster;
use crate::random::RandomPurpose;
use dunlin_check::oracle::Rule;
use dunlin_peers::message::REVISION_MIN;
use dunlin_types::random::SeededRng;
use dunlin_types::time::{MILLISECOND, SECOND};
use std::sync::Arc;

impl SimCluster {
    /// Returns the revision with which a machine starts now, unless it is that of this build.
    pub(super) fn earlier_revision(&self, machine: u32) -> Option<u32> {
        let upgrades = self.options.places.is_some_and(|table| table.upgrades);
        let is_old = upgrades && machine < self.options.nodes && !*self.machine(machine).is_upgraded.lock();
        is_old.then_some(REVISION_MIN)
    }

    /// Upgrades every node within the first half of the workload. Reports a violation if one uses the new revision while
    /// a member has yet to be upgraded.
    pub async fn upgrade(self: Arc<Self>) {
        let mut rng = SeededRng::new(self.options.seed, RandomPurpose::Upgrade);
        let pause_max = self.options.duration / 2 / u64::from(self.options.nodes);
        for machine in 0..self.options.nodes {
            self.world.sleep(rng.below(pause_max)).await;
            if let Some(old) = self.running(machine).filter(|old| old.node.identity.cluster().is_some()) {
                let is_early = |view: Arc<dunlin_peers::view::View>| {
                    view.revision > REVISION_MIN && view.peers.contains_key(&old.node.identity.host())
                };
                if self.running_all().iter().any(|other| is_early(other.node.view())) {
                    let message = format!("a new revision is in use before n{} is upgraded", machine + 1);
                    self.report_violation(Rule::NODE_HEALTH, message);
                }
            }
            *self.machine(machine).is_upgraded.lock() = true;
            self.world.trace_event("node upgraded", &[machine.into()]);
            self.crash_for(machine, false, rng.between(100 * MILLISECOND, SECOND));
        }
    }
}
