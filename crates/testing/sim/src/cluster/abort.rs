//! Abort fault: an operator aborts a pending topology or replication change, which is later requested again.

use super::SimCluster;
use dunlin_ring::{LayoutChain, StagedChange};
use dunlin_types::HostId as NodeId;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::sync::Arc;

/// Pending change that can be aborted.
enum AbortableChange {
    Node(NodeId, StagedChange),
    Keyspace(String),
}

impl SimCluster {
    /// Aborts one staged or running topology or replication change, chosen by the random `number`. If there
    /// is none, waits up to 10 seconds for one. An aborted join is retried after `lasts`.
    pub(super) fn abort_pending_change(self: &Arc<Self>, number: u64, lasts: Nanos) {
        let cluster = self.clone();
        self.world.spawn_on_driver("operator", async move {
            let until = cluster.world.now() + 10 * SECOND;
            while cluster.world.now() < until && !cluster.is_healed() {
                if cluster.try_abort_one(number, lasts).await {
                    return;
                }
                cluster.world.sleep(50 * MILLISECOND).await;
            }
        });
    }

    async fn try_abort_one(self: &Arc<Self>, number: u64, lasts: Nanos) -> bool {
        let running = self.running_all();
        let Some(target) = running.get(number as usize % running.len().max(1)) else { return false };
        let membership = target.node.membership.clone();
        let Some(chain) = membership.chain() else { return false };
        let hosts = chain.pending_changes().map(|(host, change)| AbortableChange::Node(host, change.clone()));
        let keyspaces = chain.pending_keyspaces().map(|(name, _)| AbortableChange::Keyspace(name.to_owned()));
        let mut pending: Vec<AbortableChange> = hosts.chain(keyspaces).collect();
        if pending.is_empty() {
            return false;
        }
        let chosen = pending.swap_remove((number >> 32) as usize % pending.len());
        let done = match &chosen {
            AbortableChange::Node(host, _) => membership.topology().abort_change(*host).await,
            AbortableChange::Keyspace(name) => membership.topology().abort_replication(name).await,
        };
        if let Err(error) = done {
            tracing::info!(%error, "failed to abort the pending topology or replication change");
            return false;
        }
        self.world.trace_event("topology change aborted", &[]);
        if let AbortableChange::Node(host, change) = chosen {
            self.retry_aborted_change(&chain, host, change, lasts);
        }
        true
    }

    /// Requests an aborted topology change again: a joining node rejoins at its next start, and a dead node
    /// still has to be removed.
    fn retry_aborted_change(
        self: &Arc<Self>,
        chain: &LayoutChain,
        host: NodeId,
        change: StagedChange,
        lasts: Nanos,
    ) {
        match change {
            StagedChange::Join(member) | StagedChange::Replace(member) => {
                let Some(machine) = self.machine_named(&member.name) else { return };
                *self.machine(machine).join_aborted.lock() = true;
                if self.is_healed() {
                    self.restart_aborted_joiner(machine)
                } else {
                    self.schedule_unless_healed(lasts, move |cluster| cluster.restart_aborted_joiner(machine))
                }
            }
            StagedChange::Remove | StagedChange::ForceRemove => {
                let name = chain.completed().member(host).map(|member| member.name.clone());
                let Some(machine) = name.and_then(|name| self.machine_named(&name)) else { return };
                self.remove_dead_node(machine, host);
            }
            StagedChange::Leave => {}
        }
    }

    /// Restarts a node whose join was aborted, so that it tries to join again.
    pub(super) fn restart_aborted_joiner(self: &Arc<Self>, machine: u32) {
        if std::mem::take(&mut *self.machine(machine).join_aborted.lock()) {
            self.crash_for(machine, false, SECOND / 2);
        }
    }

    fn machine_named(&self, name: &str) -> Option<u32> {
        (0..self.len()).find(|number| format!("n{}", number + 1) == name)
    }
}
