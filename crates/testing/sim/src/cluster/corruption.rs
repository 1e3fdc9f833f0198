//! Faults that destroy fsynced data, and the operator actions that recover from them.

use super::SimCluster;
use dunlin_cluster::{JoinMode, Membership};
use dunlin_node::maintenance::scrub::scrub_table;
use dunlin_storage::snapshot;
use dunlin_types::time::{Nanos, SECOND};
use dunlin_types::{HostId as NodeId, Micros};
use std::ops::ControlFlow;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Name of the snapshot used by the restore fault.
const SNAPSHOT: &str = "sim";
/// Interval at which the operator checks that a dead node's removal is still pending or complete.
const REMOVAL_CHECK_INTERVAL: Nanos = 20 * SECOND;

impl SimCluster {
    /// Destroys a machine permanently and removes its node from the cluster.
    pub(super) fn lose_machine(self: &Arc<Self>, machine: u32) {
        let Some(running) = self.running(machine) else { return };
        let host = running.node.host();
        drop(running);
        self.mark_data_lost(machine);
        self.crash(machine, true);
        self.retire_machine(machine);
        self.remove_dead_node(machine, host);
    }

    /// Replaces a machine's disk with an empty one. Its old node must be removed before the new node of the
    /// same name can join.
    pub(super) fn wipe(self: &Arc<Self>, machine: u32) {
        let Some(running) = self.running(machine) else { return };
        let host = running.node.host();
        drop(running);
        self.lose_disk(machine);
        self.start_later(machine, SECOND);
        self.remove_dead_node(machine, host);
    }

    /// Destroys a machine's disk and starts a replacement node on machine `by`, which is the same machine or
    /// an unused one.
    pub(super) fn replace(self: &Arc<Self>, machine: u32, by: u32) {
        if self.running(machine).is_none() {
            return;
        }
        self.lose_disk(machine);
        if by != machine {
            self.retire_machine(machine);
        }
        *self.machine(by).entry.lock() = JoinMode::Replace(format!("n{}", machine + 1));
        self.start_later(by, SECOND);
    }

    /// Crashes a machine and wipes its disk, which also discards any pending corruption.
    fn lose_disk(self: &Arc<Self>, machine: u32) {
        self.mark_data_lost(machine);
        self.crash(machine, true);
        self.disk(machine).fs().wipe();
        *self.machine(machine).wipes.lock() += 1;
        *self.machine(machine).needs_offline_scrub.lock() = false;
    }

    /// Retries removing a dead node through the other nodes until one of them considers it down and accepts.
    /// Starts again if the node later is still a member and no removal is pending.
    pub(super) fn remove_dead_node(self: &Arc<Self>, machine: u32, gone: NodeId) {
        let cluster = self.clone();
        self.world.spawn_on_driver("operator", async move {
            loop {
                cluster.request_removal(machine, gone).await;
                // The request is lost if the only disk that has it is rolled back, or if an abort takes
                // effect although it reports a failure.
                loop {
                    cluster.world.sleep(REMOVAL_CHECK_INTERVAL).await;
                    let chains: Vec<_> =
                        cluster.memberships_except(machine).iter().filter_map(|node| node.chain()).collect();
                    if chains.iter().any(|chain| chain.pending_changes().any(|(host, _)| host == gone)) {
                        continue;
                    }
                    if chains.iter().any(|chain| chain.completed().contains(gone)) {
                        break;
                    }
                    if !chains.is_empty() {
                        return;
                    }
                }
            }
        });
    }

    async fn request_removal(&self, machine: u32, gone: NodeId) {
        loop {
            self.world.sleep(SECOND).await;
            for membership in self.memberships_except(machine) {
                match membership.topology().remove(gone, false, &[]).await {
                    Ok(()) => return self.world.trace_event("removenode started", &[u64::from(machine)]),
                    Err(error) => tracing::debug!(machine, %error, "node removal was rejected; will retry"),
                }
            }
        }
    }

    fn memberships_except(&self, machine: u32) -> Vec<Arc<Membership>> {
        // A member that is cut off accepts a removal, but cannot pass it on.
        let absent = self.options.absence.map(|absence| absence.machine);
        let others =
            self.active_machines().into_iter().filter(|other| *other != machine && Some(*other) != absent);
        others.filter_map(|number| Some(self.running(number)?.node.membership.clone())).collect()
    }

    /// Takes a snapshot now. After `after`, stops the node and restores the snapshot; restarts the node
    /// `lasts` later.
    pub(super) fn restore(self: &Arc<Self>, machine: u32, after: Nanos, lasts: Nanos) {
        let Some(running) = self.running(machine) else { return };
        let now = Micros(self.world.wall_micros(running.host));
        // Discard the snapshot of an earlier restore fault.
        let _ = running.node.store.engine().clear_snapshot(SNAPSHOT);
        if let Err(error) = running.node.store.engine().snapshot(SNAPSHOT, now, None, &Vec::new) {
            return tracing::info!(machine, %error, "failed to take the snapshot");
        }
        drop(running);
        self.schedule_unless_healed(after, move |cluster| {
            if !cluster.crash(machine, false) {
                return;
            }
            // A restore that fails halfway is completed by the next start.
            cluster.mark_data_lost(machine);
            let now = Micros(cluster.world.wall_micros(cluster.host(machine)));
            match snapshot::restore(cluster.disk(machine).fs(), SNAPSHOT, now) {
                Ok(_) => cluster.world.trace_event("snapshot restored", &[u64::from(machine)]),
                Err(error) => {
                    tracing::info!(machine, %error, "failed to restore the snapshot");
                    cluster.end_power_loss(machine);
                }
            }
            cluster.start_later(machine, lasts);
        });
    }

    /// Crashes a node (with a power loss if `power`), then flips a bit in its commit log or deletes an
    /// SSTable, a manifest or the table catalog. Restarts the node after `lasts`.
    pub(super) fn flip_log(self: &Arc<Self>, machine: u32, power: bool, lasts: Nanos) {
        if !self.crash(machine, power) {
            return;
        }
        let is_segment = |path: &str| path.starts_with("commitlog/") && path.ends_with(".log");
        let is_table_file = |path: &str| path.starts_with("tables/") || path == "catalog";
        if self.disk(machine).lose_file(0.4, is_table_file) {
            self.mark_data_lost(machine);
            self.world.trace_event("file lost", &[u64::from(machine)]);
            *self.machine(machine).needs_offline_scrub.lock() = true;
            self.end_power_loss(machine);
            // A rebuilt manifest lists every SSTable in the directory, including a corrupt one that a scrub
            // replaced but whose deletion was not yet durable.
            if *self.machine(machine).had_corrupt_sstable.lock() {
                self.scrub_tables_later(machine, lasts);
            }
        } else if self.flip(machine, is_segment) {
            *self.machine(machine).needs_offline_scrub.lock() = true;
        }
        self.start_later(machine, lasts);
    }

    /// Flips a bit in one of a node's SSTables. After `lasts`, a simulated operator scrubs the node.
    pub(super) fn flip_table(self: &Arc<Self>, machine: u32, lasts: Nanos) {
        let Some(running) = self.running(machine) else { return };
        if let Err(error) = running.node.store.engine().flush(None) {
            tracing::info!(machine, %error, "flush failed");
        }
        if !self.flip(machine, |path| path.ends_with(".sst")) {
            return;
        }
        *self.machine(machine).had_corrupt_sstable.lock() = true;
        self.scrub_tables_later(machine, lasts);
    }

    /// Starts a simulated operator who waits for `after`, then scrubs the node until a scrub succeeds.
    pub(super) fn scrub_tables_later(self: &Arc<Self>, machine: u32, after: Nanos) {
        *self.machine(machine).needs_scrub.lock() = true;
        let cluster = self.clone();
        self.world.spawn_on_driver("operator", async move {
            cluster.world.sleep(after).await;
            while !cluster.scrub_tables(machine).await {
                cluster.world.sleep(SECOND).await;
            }
            *cluster.machine(machine).needs_scrub.lock() = false;
            cluster.world.trace_event("tables scrubbed", &[u64::from(machine)]);
        });
    }

    fn flip(&self, machine: u32, wanted: impl Fn(&str) -> bool) -> bool {
        let flipped = self.disk(machine).flip_bit(|path| wanted(path) && !path.starts_with("snapshots/"));
        if flipped {
            self.mark_data_lost(machine);
            self.world.trace_event("bit flipped", &[u64::from(machine)]);
        }
        flipped
    }

    /// Scrubs all tables of a running node. Returns whether it succeeded and no corrupt SSTable is known
    /// afterwards; the caller repeats it until then.
    async fn scrub_tables(&self, machine: u32) -> bool {
        if *self.machine(machine).retired.lock() {
            return true;
        }
        let Some(running) = self.running(machine) else { return false };
        let (sender, ended) = oneshot::channel();
        let (host, node) = (running.host, running.node);
        let scrub = async move {
            let view = node.view();
            let weak = Arc::downgrade(&node);
            let job = node.store.run_long(Box::new(move |engine| {
                let mut on_progress = |_| {
                    if weak.upgrade().is_none_or(|node| node.store.stopping()) {
                        ControlFlow::Break(())
                    } else {
                        ControlFlow::Continue(())
                    }
                };
                view.tables().try_for_each(|table| {
                    scrub_table(&weak, engine, table.def.id, &table.def.name, &mut on_progress).map(drop)
                })
            }));
            let done = job.await;
            tracing::info!(machine, ?done, "scrub");
            let clean = node.store.engine().corrupt_sstables().is_empty();
            _ = sender.send(done.is_ok() && clean);
        };
        self.world.spawn(host, "online scrub", Box::pin(scrub));
        ended.await.unwrap_or(false)
    }

    pub(super) fn mark_data_lost(&self, machine: u32) {
        let had_lost_data = std::mem::replace(&mut *self.machine(machine).lost_data.lock(), true);
        if !had_lost_data && self.disks_lost() > 1 {
            self.world.trace_event("second machine lost data", &[u64::from(machine)]);
        }
    }
}
