//! The check that a node reports its hung disk.

use crate::bug::Bug;
use crate::cluster::SimCluster;
use dunlin_check::oracle::Rule;
use dunlin_types::NotReadyReason;
use dunlin_types::runtime::timeout;
use std::sync::Arc;
use std::time::Duration;

/// A node has this many steps of [`STEP`] for its report. A pause of its process takes only one of them.
const STEPS: u32 = 25;
const STEP: Duration = Duration::from_millis(200);

impl SimCluster {
    /// Checks that the serving node of a machine whose disk has just hung reports that in time, unless the disk resumes or the
    /// node stops first.
    pub(in crate::cluster) fn expect_stall_report(self: &Arc<Self>, machine: u32) {
        let Some(running) = self.running(machine) else { return };
        if running.node.readiness.not_ready_reason().is_some() {
            return;
        }
        if self.options.planted == Some(Bug::StallUnreported)
            && let Some(monitor) = self.world.find_task(self.host(machine), "disk-monitor")
        {
            self.world.abort(monitor);
        }

        let cluster = Arc::clone(self);
        let runtime = running.node.runtime.clone();
        let readiness = running.node.readiness.clone();
        let message = format!("{} does not report its hung disk", running.node.config.node.name);
        running.node.spawn_background("stall-check", async move {
            // The start of the work shows that the disk has resumed; its completion may be delayed further.
            let (started, mut has_started) = futures::channel::oneshot::channel();
            drop(runtime.run_blocking(Box::new(move || _ = started.send(()))));
            for _ in 0..STEPS {
                if timeout(&*runtime, STEP, &mut has_started).await.is_some()
                    || readiness.reasons().contains_key(&NotReadyReason::DiskStalled)
                {
                    return;
                }
            }
            cluster.report_violation(Rule::STALL_UNREPORTED, message);
        });
    }
}
