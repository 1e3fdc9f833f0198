//! Operator actions that change token ownership regardless of data safety; [`crate::workload`] checks that no
//! data is lost.
//!
//! No disk is wiped here. A node that is removed or replaced is only stopped, so a rejected change loses
//! nothing.

use super::site::Site;
use super::{NotConverged, RunningNode, SimCluster};
use dunlin_cluster::{JoinMode, OperateError};
use dunlin_ring::{LayoutChain, StageError};
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::sync::Arc;

/// Time limit for the other nodes to detect that a node is down.
const DOWN_WITHIN: Nanos = 20 * SECOND;
/// Time limit for the cluster to stabilise after all topology changes are aborted.
const SETTLED_WITHIN: Nanos = 180 * SECOND;

impl SimCluster {
    /// After the faults have ended, waits a while for topology changes to complete. If faults have prevented them
    /// all, a node joins on the spare machine.
    pub async fn complete_a_topology_change(self: &Arc<Self>) {
        // A cluster that stays unhealthy is reported later.
        let is_healthy = self.wait_until_healthy(DOWN_WITHIN).await.is_ok();
        let was_altered = self.world.trace().coverage().contains_key("keyspace replication altered");
        if is_healthy && !was_altered && !self.replicas_may_have_moved() {
            let spare = self.len() - 1;
            self.world.trace_event("node joined after the faults", &[]);
            *self.machine(spare).retired.lock() = false;
            self.start(spare);
            let _ = self.wait_until_healthy(DOWN_WITHIN).await;
        }
    }

    /// Has a node double the vnodes, if it is running.
    pub(super) fn double_vnodes(&self, machine: u32) {
        let Some(running) = self.running(machine) else { return };
        let (world, membership) = (self.world.clone(), running.node.membership.clone());
        let command = async move {
            match membership.topology().double_vnodes().await {
                Ok(vnodes) => world.trace_event("vnodes doubled", &[u64::from(vnodes)]),
                Err(error) => tracing::info!(machine, %error, "the vnodes were not doubled"),
            }
        };
        self.world.spawn(running.host, "operator", Box::pin(command));
    }

    /// Restarts a node with a different data center, rack and weight.
    pub fn reconfigure(self: &Arc<Self>, machine: u32, site: Site) {
        *self.machine(machine).site.lock() = Some(site);
        self.crash_for(machine, false, 100 * MILLISECOND);
    }

    /// Decommissions several nodes at the same instant, so that each request is validated without knowledge
    /// of the others. `accepted` lists the keyspaces for which the operator accepts data loss.
    pub async fn decommission_at_once(&self, machines: &[u32], accepted: &[String]) {
        let nodes = machines.iter().filter_map(|machine| self.running(*machine));
        let commands = nodes.map(|running| {
            let membership = running.node.membership.clone();
            async move { membership.topology().decommission(accepted).await }
        });
        for result in futures::future::join_all(commands).await.iter() {
            self.note_outcome(result);
        }
    }

    /// Kills several nodes and removes them at the same instant, each through a different node. Restarts any
    /// node whose removal is rejected. `accepted` lists the keyspaces for which the operator accepts data
    /// loss.
    pub async fn remove_at_once(self: &Arc<Self>, machines: &[u32], accepted: &[String]) {
        let dead = self.kill_and_wait(machines).await;
        let operators: Vec<_> =
            self.running_all().iter().map(|running| running.node.membership.clone()).collect();
        let commands = dead.iter().zip(operators.iter().rev().cycle());
        let commands =
            commands.map(|((_, host), membership)| membership.topology().remove(*host, false, accepted));
        let results = futures::future::join_all(commands).await;
        for ((machine, _), result) in dead.iter().zip(results) {
            self.note_outcome(&result);
            if result.is_err() {
                self.start(*machine);
            }
        }
    }

    /// Kills a node and starts its replacement on the spare machine, unless the spare is in use. `accepted`
    /// lists the keyspaces for which the operator accepts data loss.
    pub async fn replace_by_spare(self: &Arc<Self>, machine: u32, accepted: &[String]) {
        let spare = self.len() - 1;
        if !*self.machine(spare).retired.lock() || self.kill_and_wait(&[machine]).await.is_empty() {
            return;
        }
        self.disk(spare).fs().wipe();
        *self.machine(spare).retired.lock() = false;
        *self.machine(spare).entry.lock() = JoinMode::Replace(format!("n{}", machine + 1));
        self.start(spare);
        self.world.sleep(SECOND).await;
        if let Some(membership) = self.running(spare).map(|running| running.node.membership.clone()) {
            self.note_outcome(&membership.topology().accept_data_loss(accepted).await);
        }
    }

    /// Starts a new node on the spare machine, unless that is in use.
    pub fn join_spare(self: &Arc<Self>) {
        let spare = self.len() - 1;
        if std::mem::replace(&mut *self.machine(spare).retired.lock(), false) {
            self.disk(spare).fs().wipe();
            self.start(spare);
        }
    }

    /// Kills nodes, and waits until the others have marked them down. Returns those that were running.
    pub async fn kill_and_wait(&self, machines: &[u32]) -> Vec<(u32, dunlin_types::HostId)> {
        let hosts =
            machines.iter().filter_map(|machine| Some((*machine, self.running(*machine)?.node.host())));
        let dead: Vec<_> = hosts.collect();
        for (machine, _) in &dead {
            self.crash(*machine, false);
        }
        let is_seen =
            |running: &RunningNode| dead.iter().any(|(_, host)| running.node.view().is_alive(*host));
        let deadline = self.world.now() + DOWN_WITHIN;
        while self.running_all().iter().any(is_seen) && self.world.now() < deadline {
            self.world.sleep(100 * MILLISECOND).await;
        }
        dead
    }

    fn note_outcome(&self, result: &Result<(), OperateError>) {
        match result {
            Ok(()) => self.world.trace_event("extreme topology change staged", &[]),
            Err(OperateError::Stage(StageError::DataLoss(_))) => {
                self.world.trace_event("change rejected for data loss", &[])
            }
            Err(error) => tracing::info!(%error, "extreme topology change was rejected"),
        }
    }

    /// Starts every node, aborts all pending topology and replication changes, and shuts down the nodes that
    /// are not members. Returns the members once the cluster is healthy.
    ///
    /// # Errors
    ///
    /// Returns the unmet condition if the cluster does not become healthy in time.
    pub async fn abort_all_changes(self: &Arc<Self>) -> Result<Vec<RunningNode>, NotConverged> {
        for machine in self.active_machines() {
            self.start(machine);
        }
        let deadline = self.world.now() + SETTLED_WITHIN;
        while self.world.now() < deadline {
            self.world.sleep(SECOND).await;
            let memberships = self.running_all().into_iter().map(|running| running.node.membership.clone());
            let chains = memberships.filter_map(|membership| Some((membership.chain()?, membership)));
            let members = chains.filter(|(chain, membership)| chain.completed().contains(membership.me()));
            let Some((chain, membership)) = members.max_by_key(|(chain, _)| chain.completed().version) else {
                continue;
            };
            if self.is_stable(&chain) {
                let is_member = |running: RunningNode| chain.completed().contains(running.node.host());
                for machine in
                    self.active_machines().into_iter().filter(|m| !self.running(*m).is_some_and(is_member))
                {
                    self.crash(machine, false);
                    self.retire_machine(machine);
                }
                break;
            }
            // A failed abort is retried in the next round.
            for (host, _) in chain.pending_changes() {
                let _ = membership.topology().abort_change(host).await;
            }
            for (name, _) in chain.pending_keyspaces() {
                let _ = membership.topology().abort_replication(name).await;
            }
        }
        let healthy = self.wait_until_healthy(SETTLED_WITHIN).await;
        self.set_healed();
        healthy
    }

    /// Returns whether `chain` has no topology change pending, and every member is ready and has the same `chain`.
    fn is_stable(&self, chain: &LayoutChain) -> bool {
        let nodes = self.running_all();
        let agrees = |running: &RunningNode| {
            running.node.readiness.summary().is_none()
                && running.node.membership.chain().as_ref() == Some(chain)
        };
        let mut members = chain.completed().members.iter();
        !chain.in_transition()
            && chain.pending_changes().count() + chain.pending_keyspaces().count() == 0
            && members.all(|member| {
                nodes.iter().any(|running| running.node.host() == member.host && agrees(running))
            })
    }
}
