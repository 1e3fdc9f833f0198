//! Restarts of nodes: after a crash, a clean stop, or an exit of the process.

use super::SimCluster;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::sync::Arc;

impl SimCluster {
    /// Starts a node on a machine after `delay`, unless one is running by then.
    pub fn start_later(self: &Arc<Self>, number: u32, delay: Nanos) {
        let cluster = self.clone();
        self.world.after(delay, move || cluster.start(number));
    }

    /// Restarts nodes whose processes exit on their own, like a service manager. Never returns.
    pub async fn supervise(self: Arc<Self>) {
        loop {
            let exit = self.world.next_exit().await;
            let Some(number) = self.machines.iter().position(|m| m.host == exit.host) else { continue };
            let number = number as u32;
            tracing::info!(machine = number, reason = exit.reason, "process exited");
            self.reap(number, false);
            let pause = if self.is_healed() { 500 * MILLISECOND } else { 2 * SECOND };
            self.start_later(number, pause);
        }
    }

    pub(super) fn crash_for(self: &Arc<Self>, machine: u32, power: bool, lasts: Nanos) {
        if self.crash(machine, power) {
            self.start_later(machine, lasts);
        }
    }

    /// Restarts a node whose storage engine no longer accepts writes, as an operator would. A node that is
    /// only out of disk space recovers by itself.
    pub(super) fn restart_read_only(self: &Arc<Self>, machine: u32) {
        let failure = self.running(machine).and_then(|r| r.node.store.engine().failure());
        if failure.is_some_and(|reason| !reason.is_resource_exhausted()) {
            self.world.trace_event("restarted after a failed sync", &[u64::from(machine)]);
            self.crash_for(machine, false, SECOND / 2);
        }
    }

    pub(super) fn restart_cleanly(self: &Arc<Self>, machine: u32, lasts: Nanos) {
        let Some(running) = self.running(machine) else { return };
        let cluster = self.clone();
        let stop = async move {
            running.node.stop().await;
            if !cluster.world.is_running(running.host, running.process) {
                return;
            }
            let after = cluster.clone();
            // Ending a process from within its own task would drop the task while it is running.
            cluster.world.after(0, move || {
                if after.world.is_running(running.host, running.process) {
                    after.world.trace_event("stopped cleanly", &[u64::from(machine)]);
                    // Simulate a power loss as well: everything must be durable after a clean stop.
                    after.crash_for(machine, true, lasts);
                }
            });
        };
        self.world.spawn(self.host(machine), "clean stop", Box::pin(stop));
    }
}
