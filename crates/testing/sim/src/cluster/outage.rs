//! Outages of one node on a cluster without other faults. They last until their caller ends them.

use super::{RunningNode, SimCluster};
use dunlin_types::HostId;
use dunlin_types::time::{Nanos, SECOND};
use std::sync::Arc;

/// Duration of a pause that is not ended.
const PAUSE_MAX: Nanos = 600 * SECOND;

/// Way in which a node goes down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    Kill,
    PowerLoss,
    Pause,
    Isolation,
}

/// All ways in which a node goes down.
pub(crate) const OUTAGES: [Outage; 4] = [Outage::Kill, Outage::PowerLoss, Outage::Pause, Outage::Isolation];

impl SimCluster {
    /// Takes a machine's node down for a while, if it is running.
    pub(crate) async fn interrupt(self: &Arc<Self>, machine: u32, outage: Outage, lasts: Nanos) {
        if self.begin_outage(machine, outage).is_some() {
            self.world.sleep(lasts).await;
            self.end_outage(machine, outage);
        }
    }

    /// Takes a machine's node down, and returns its host id; `None` if it was not running.
    pub(crate) fn begin_outage(&self, machine: u32, outage: Outage) -> Option<HostId> {
        let (id, host) = (self.running(machine)?.node.host(), self.host(machine));
        match outage {
            Outage::Kill | Outage::PowerLoss => _ = self.crash(machine, outage == Outage::PowerLoss),
            Outage::Pause => self.world.pause(host, PAUSE_MAX),
            Outage::Isolation => {
                for other in (0..self.len()).filter(|other| *other != machine) {
                    self.network.block(host, self.host(other));
                    self.network.block(self.host(other), host);
                }
            }
        }
        Some(id)
    }

    /// Reverts [`SimCluster::begin_outage`].
    pub(crate) fn end_outage(self: &Arc<Self>, machine: u32, outage: Outage) {
        match outage {
            Outage::Kill | Outage::PowerLoss => self.start(machine),
            Outage::Pause => self.world.unpause(self.host(machine)),
            Outage::Isolation => self.network.heal(),
        }
    }

    /// Returns the running nodes, except that of a machine.
    pub(crate) fn running_except(&self, machine: u32) -> Vec<RunningNode> {
        (0..self.len()).filter(|other| *other != machine).filter_map(|other| self.running(other)).collect()
    }
}
