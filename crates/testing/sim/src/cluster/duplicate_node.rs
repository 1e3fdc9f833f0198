//! Duplicate node fault: a second process with a node's name and certificate, from a copied configuration and
//! an empty data directory.

use super::SimCluster;
use dunlin_types::time::Nanos;
use std::sync::Arc;

impl SimCluster {
    /// Starts a duplicate of a machine's node on the spare machine, unless a process already runs there.
    pub(super) fn start_duplicate_node(self: &Arc<Self>, machine: u32, lasts: Nanos) {
        self.launch(self.len() - 1, format!("n{}", machine + 1));
        self.schedule_unless_healed(lasts, |cluster| cluster.stop_duplicate_node());
    }

    /// Stops the duplicate node. Reports a violation if it is serving clients or if any node has accepted it
    /// as a member.
    pub(super) fn stop_duplicate_node(&self) {
        let spare = self.len() - 1;
        if let Some(duplicate) = self.running(spare) {
            let (name, host) = (&duplicate.node.config.node.name, duplicate.node.host());
            if duplicate.node.readiness.not_ready_reason().is_none() {
                self.report_unhealthy_node(format!("a duplicate of node {name} is serving clients"));
            }
            for other in self.running_all().into_iter().filter(|other| other.node.host() != host) {
                if other.node.membership.status().nodes().iter().any(|node| node.host == host) {
                    let other = &other.node.config.node.name;
                    self.report_unhealthy_node(format!(
                        "{other} accepted a duplicate of node {name} as a cluster member"
                    ));
                }
            }
        }
        if self.crash(spare, true) {
            self.disk(spare).fs().wipe();
        }
    }
}
