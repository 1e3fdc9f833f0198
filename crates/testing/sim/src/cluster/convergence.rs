//! Waits for the cluster to become healthy and converge, at startup and after all injected faults have ended.

use super::stored::stored_keys;
use super::{RunningNode, SimCluster, inspect};
use crate::values::unpadded;
use bytes::Bytes;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_peers::store::ReplicaStore;
use dunlin_ring::StagedChange;
use dunlin_types::record::raw::RecordView;
use dunlin_types::record::trim::{trim_dropped, trim_expired};
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use dunlin_types::{HostId as NodeId, Key, KeyRef, Micros, Record, RecordValue, TableDef, TableId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Time limit for a stopping node to finish its tasks: the longest that an internode request may take.
const STOP_WITHIN: Nanos = 30 * SECOND;

/// Reason why the cluster is not yet healthy or converged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotConverged {
    /// Rule that is violated if the condition persists.
    pub rule: Rule,
    /// Description of the unmet condition.
    pub message: String,
}

fn not_converged<T>(rule: Rule, message: String) -> Result<T, NotConverged> {
    Err(NotConverged { rule, message })
}

/// The record of each key on which all its replicas agree; `None` if they store none.
pub type ConvergedRecords = BTreeMap<Key, Option<Record>>;

impl SimCluster {
    /// Ends all faults and starts all nodes.
    pub fn heal(self: &Arc<Self>) {
        self.set_healed();
        self.world.trace_event("healed", &[]);
        self.world.set_buggify(false);
        self.network.heal();
        self.stop_duplicate_node();
        for number in 0..self.len() {
            let host = self.host(number);
            self.world.set_poll_cost(host, 0);
            self.world.set_drift(host, 0);
            self.set_clock(number, 0);
            self.disk(number).heal();
            self.world.resume_disk(host);
        }
        for number in self.active_machines() {
            self.restart_read_only(number);
            self.restart_aborted_joiner(number);
            self.stop_node_without_seeds(number);
            self.start_later(number, MILLISECOND);
        }
    }

    /// Waits until every active node serves clients, sees all other nodes, and has a single active ring
    /// layout that contains them all.
    ///
    /// # Errors
    ///
    /// Returns the unmet condition if the cluster is not healthy within `within`.
    pub async fn wait_until_healthy(
        self: &Arc<Self>,
        within: Nanos,
    ) -> Result<Vec<RunningNode>, NotConverged> {
        let healthy = self.poll_until(within, || self.check_healthy()).await;
        if healthy.is_err() {
            for running in self.running_all() {
                let (node, chain) = (&running.node.config.node.name, running.node.membership.chain());
                tracing::debug!(node, ?chain, "ring state of an unhealthy cluster");
            }
        }
        healthy
    }

    /// Waits until the cluster is healthy, no hints remain, and all replicas store the same records of
    /// a table.
    ///
    /// # Errors
    ///
    /// Returns the unmet condition if the cluster has not converged within `within`.
    pub async fn wait_until_converged(
        self: &Arc<Self>,
        within: Nanos,
        table: (&str, &str),
    ) -> Result<ConvergedRecords, NotConverged> {
        let deadline = self.world.now() + within;
        loop {
            let state = match self.check_healthy().and_then(|nodes| hints_are_empty(&nodes).map(|()| nodes)) {
                Ok(nodes) => equal_records(&nodes, table, self.options.skews_clocks()).await,
                Err(reason) => Err(reason),
            };
            match state {
                Err(_) if self.world.now() < deadline => self.world.sleep(SECOND / 2).await,
                state => return state,
            }
        }
    }

    /// Waits until the cluster is healthy, and no hints or logged batches remain.
    pub(crate) async fn wait_until_drained(self: &Arc<Self>, within: Nanos) -> Result<(), NotConverged> {
        self.poll_until(within, || hints_are_empty(&self.check_healthy()?)).await
    }

    /// Stops every node cleanly and checks that it leaves nothing running.
    ///
    /// # Errors
    ///
    /// Returns a violation if a node lost track of a hint, has a stale Merkle tree, leaks a task, or still counts
    /// work in progress.
    pub async fn stop_all(self: &Arc<Self>) -> Result<(), Violation> {
        self.inspect_labels();
        for number in self.active_machines() {
            let Some(running) = self.running(number) else { continue };
            account_for_hints(&running)?;
            inspect::check_trees(&running.node)?;
            let RunningNode { node, host, process, .. } = running;
            let stopped = node.clone();
            let stop = async move { stopped.stop().await };
            let stopping = self.world.spawn(host, "clean stop", Box::pin(stop));
            let deadline = self.world.now() + STOP_WITHIN;
            let ended = || self.world.is_finished(stopping) && self.world.task_names(host).is_empty();
            while !ended() && self.world.now() < deadline {
                self.world.sleep(100 * MILLISECOND).await;
            }
            let left = self.world.task_names(host);
            if !left.is_empty() && self.world.is_running(host, process) {
                let message =
                    format!("n{} has stopped, but these tasks are still running: {left:?}", number + 1);
                return Err(Violation { rule: Rule::TASK_LEAKED, message });
            }
            if self.world.is_running(host, process) {
                inspect::check_drained(&node)?;
            }
            self.crash(number, false);
            *self.machine(number).active.lock() = false;
        }
        Ok(())
    }

    async fn poll_until<T>(
        self: &Arc<Self>,
        within: Nanos,
        check: impl Fn() -> Result<T, NotConverged>,
    ) -> Result<T, NotConverged> {
        let deadline = self.world.now() + within;
        loop {
            match check() {
                Err(_) if self.world.now() < deadline => self.world.sleep(100 * MILLISECOND).await,
                state => return state,
            }
        }
    }

    /// Shuts down decommissioned nodes once they have no hints and no other node's ring layouts list them.
    fn retire_decommissioned_nodes(&self) {
        let leaving: Vec<u32> =
            self.active_machines().into_iter().filter(|n| *self.machine(*n).leaving.lock()).collect();
        for number in leaving {
            let Some(running) = self.running(number) else { continue };
            let me = running.node.host();
            // An abort that was concurrent with the end of the decommission makes the node join again.
            let chain = running.node.membership.chain();
            if chain.is_some_and(|chain| matches!(chain.staging().change(me), Some(StagedChange::Join(_)))) {
                continue;
            }
            let others = self.active_machines().into_iter().filter(|other| *other != number);
            let removed = others.map(|other| self.running(other)).all(|other| {
                other.is_some_and(|other| other.node.view().layouts.iter().all(|layout| !layout.contains(me)))
            });
            // The last node stays: its decommission was aborted, and there is no other node to ask.
            if removed && self.active_machines().len() > 1 && running.node.hints.count() == 0 {
                self.world.trace_event("decommission completed", &[u64::from(number)]);
                self.crash(number, false);
                self.retire_machine(number);
            }
        }
    }

    fn check_healthy(self: &Arc<Self>) -> Result<Vec<RunningNode>, NotConverged> {
        self.retire_decommissioned_nodes();
        let mut nodes = Vec::new();
        for number in self.active_machines() {
            let name = number + 1;
            let Some(running) = self.running(number) else {
                return not_converged(Rule::NOT_HEALED, format!("n{name} is not running"));
            };
            if running.node.view().is_lone {
                return not_converged(Rule::NOT_HEALED, format!("n{name} is lone"));
            }
            if let Some(why) = running.node.readiness.summary() {
                // The node learned of the abort only after the one restart that was meant to retry its join.
                if self.options.has_fault("abort") && why.contains("nodetool abort") {
                    self.crash_for(number, false, SECOND / 2);
                }
                return not_converged(Rule::NOT_HEALED, format!("n{name} is not ready: {why}"));
            }
            if *self.machine(number).needs_scrub.lock() {
                return not_converged(Rule::NOT_HEALED, format!("n{name} has not been scrubbed yet"));
            }
            if running.awaits_resync_of(running.node.host()) {
                return not_converged(Rule::NOT_HEALED, format!("n{name} has not resynchronised yet"));
            }
            if let Some(reason) = running.node.store.engine().failure() {
                return not_converged(Rule::NOT_HEALED, format!("n{name} does not accept writes: {reason}"));
            }
            nodes.push(running);
        }
        let all_hosts: BTreeSet<NodeId> = nodes.iter().map(|running| running.node.host()).collect();
        for running in &nodes {
            let (view, name) = (running.node.view(), &running.node.config.node.name);
            let missing: Vec<String> =
                all_hosts.iter().filter(|host| !view.is_alive(**host)).map(ToString::to_string).collect();
            if !missing.is_empty() {
                return not_converged(
                    Rule::NOT_HEALED,
                    format!("{name} does not see these nodes as up: {}", missing.join(", ")),
                );
            }
            if !view.missed.is_empty() {
                let message =
                    format!("{name} knows of members that have missed transfers: {:?}", view.missed);
                return not_converged(Rule::NOT_HEALED, message);
            }
            let versions: Vec<u64> = view.layouts.iter().map(|layout| layout.version).collect();
            let [layout] = &view.layouts[..] else {
                return not_converged(
                    Rule::NOT_HEALED,
                    format!(
                        "{name} should have exactly one active ring layout, but has versions {versions:?}"
                    ),
                );
            };
            let members: BTreeSet<NodeId> = layout.members.iter().map(|member| member.host).collect();
            if view.schema != nodes[0].node.view().schema {
                return not_converged(
                    Rule::NOT_HEALED,
                    format!("the schema of {name} differs from that of the first node"),
                );
            }
            if members != all_hosts {
                let message = format!(
                    "ring layout {versions:?} of {name} has members {members:?}, expected {all_hosts:?}"
                );
                return not_converged(Rule::NOT_HEALED, message);
            }
        }
        Ok(nodes)
    }
}

/// Checks that every hint no longer stored was delivered, handed to another node, or dropped for a valid
/// reason.
fn account_for_hints(running: &RunningNode) -> Result<(), Violation> {
    for stats in running.node.hints.stats() {
        let dropped = stats.dropped.total() - stats.dropped.rejected();
        let accounted = stats.count + stats.delivered + stats.moved + dropped;
        // A hint whose write failed may still be found in its file and be counted twice.
        if !(stats.added..=stats.added + stats.dropped.failed).contains(&accounted) {
            let name = &running.node.config.node.name;
            let message = format!("the hint counters of {name} do not add up: {stats:?}");
            return Err(Violation { rule: Rule::HINT_UNACCOUNTED, message });
        }
    }
    Ok(())
}

fn hints_are_empty(nodes: &[RunningNode]) -> Result<(), NotConverged> {
    for running in nodes {
        let hints = running.node.hints.count() + running.node.hints.batches.count();
        if hints > 0 {
            let name = &running.node.config.node.name;
            return not_converged(
                Rule::NOT_HEALED,
                format!("{name} still has {hints} hints or logged batches"),
            );
        }
    }
    Ok(())
}

/// Compares the replicas of each key byte for byte. Replicas that differ only in tombstones or expired values
/// old enough to be purged count as having no record.
async fn equal_records(
    nodes: &[RunningNode],
    (keyspace, table): (&str, &str),
    clocks_skewed: bool,
) -> Result<ConvergedRecords, NotConverged> {
    let mut records = ConvergedRecords::new();
    let view = nodes[0].node.view();
    let Some(def) = view.schema.table(keyspace, table) else {
        return not_converged(Rule::NOT_HEALED, "the workload table is missing from the schema".to_owned());
    };
    let id: TableId = def.id;
    let (Some(table_view), Some(layout)) = (view.table(id), view.read_layout()) else {
        return not_converged(
            Rule::NOT_HEALED,
            "the node knows no replica placement for the workload table".to_owned(),
        );
    };
    let keys = stored_keys(nodes.iter().map(|running| &*running.node).collect(), id).await;
    let keys = keys.or_else(|error| not_converged(Rule::NOT_HEALED, format!("a scan failed: {error}")))?;
    for key in &keys {
        let token = layout.token(def, key);
        // Tombstones were purged by the shorter period, even if the statement that restores it has failed.
        let grace_s =
            Some(u64::from(def.gc_grace_s)).filter(|grace_s| *grace_s != crate::options::RAISED_GC_GRACE_S);
        let purge_before = purge_horizon(&nodes[0], grace_s.unwrap_or(0), clocks_skewed);
        let replicas = view.replicas(table_view, token);
        let mut first: Option<(String, Option<Record>, Bytes)> = None;
        for host in &replicas.hosts {
            let Some(running) = nodes.iter().find(|running| running.node.host() == *host) else {
                return not_converged(
                    Rule::NOT_HEALED,
                    format!("replica {host} of {key:?} is not a cluster member"),
                );
            };
            let name = running.node.config.node.name.clone();
            let record = match running.node.store.get(KeyRef::new(id, token, &key)).await {
                Ok(record) => record,
                Err(error) => {
                    return not_converged(Rule::NOT_HEALED, format!("{name} cannot read {key:?}: {error}"));
                }
            };
            let record = record.map(|record| without_dropped(record, def));
            let bytes = record.as_ref().map(Record::to_bytes).unwrap_or_default();
            // Replicas trim expired cells and siblings at different times.
            let trimmed = trim_expired(&bytes, Micros(purge_before));
            let bytes = trimmed.ok().flatten().unwrap_or(bytes);
            match &mut first {
                Some((_, _, their_bytes)) if *their_bytes == bytes => {}
                // Repair does not reconcile purgeable records: the replica that retains an expired value need
                // not be the most recent.
                Some((_, theirs, _))
                    if is_purgeable(theirs.as_ref(), purge_before)
                        && is_purgeable(record.as_ref(), purge_before) =>
                {
                    *theirs = None;
                }
                Some((other, theirs, _)) => {
                    let (theirs, ours) = (show(theirs.as_ref()), show(record.as_ref()));
                    let message =
                        format!("replicas of {key:?} differ: {other} has {theirs}; {name} has {ours}");
                    return not_converged(Rule::DIVERGENCE, message);
                }
                None => first = Some((name, record, bytes)),
            }
        }
        records.insert(key.clone(), first.and_then(|(_, record, _)| record));
    }
    Ok(records)
}

/// Returns a record without the data of dropped columns, which replicas remove at different times.
fn without_dropped(record: Record, def: &TableDef) -> Record {
    let trimmed = trim_dropped(&record.to_bytes(), &def.columns.dropped());
    trimmed.and_then(|bytes| Record::decode(&bytes).ok()).unwrap_or(record)
}

/// Returns the time, in microseconds, before which replicas may have purged tombstones and expired values.
fn purge_horizon(running: &RunningNode, gc_grace_s: u64, clocks_skewed: bool) -> u64 {
    // With clock skew, one replica may have purged a record that is still in the future for another.
    if clocks_skewed {
        u64::MAX
    } else {
        running.node.runtime.wall().0.saturating_sub(gc_grace_s * 1_000_000)
    }
}

/// Returns whether a replica may have purged this record: it was written before `purge_before` and was
/// deleted or expired by then.
fn is_purgeable(record: Option<&Record>, purge_before: u64) -> bool {
    record.is_none_or(|record| {
        let dead_at = record.with_bytes(RecordView::parse).ok().and_then(|view| view.dead_at);
        record.written_max().0 < purge_before && dead_at.is_some_and(|at| at.0 <= purge_before)
    })
}

/// Formats a record for a violation message, without the padding of its values.
fn show(record: Option<&Record>) -> String {
    match record {
        None => "nothing".to_owned(),
        Some(Record::Siblings(set)) => {
            let values = set.values().iter().map(|(dot, value)| (dot, show_value(value)));
            format!("{:?} seen {:?}", values.collect::<Vec<_>>(), set.seen())
        }
        Some(Record::Latest(latest)) => format!("{} of {:?}", show_value(&latest.value), latest.origin),
        Some(record @ (Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_))) => {
            format!("{record:?}")
        }
    }
}

fn show_value(value: &RecordValue) -> String {
    let data = value.data.as_deref().map(|data| unpadded(&String::from_utf8_lossy(data)));
    format!("{} at {}", data.as_deref().unwrap_or("deleted").escape_debug(), value.written.0)
}
