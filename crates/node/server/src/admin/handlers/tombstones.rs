//! `nodetool tombstones`: the tombstones of each table and the reasons they cannot be purged yet. Also the
//! repair metrics.

use super::counted_hints::purge_obstacles;
use super::tasks::OperatorTasks;
use super::warnings::held_clock_step;
use super::work::{self, age_s};
use crate::admin::AdminError;
use dunlin_admin::{
    ResetHorizonsResult, TableScope, TableTombstones, TaskStatus, TombstoneReport, endpoint as api,
};
use dunlin_node::Node;
use dunlin_node::observability::metrics::SampleWriter;
use dunlin_peers::view::{TableView, View};
use dunlin_ranges::purge::OwnedVnode;
use dunlin_types::{HostId, Micros};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Lag of deletions behind the cluster's time, in seconds, from which it is listed as a reason.
const DELETION_LAG_S_MIN: u64 = 10;
/// Reason for keeping a tombstone that is old enough and repaired, in a table with a Paxos table.
const KEPT_BY_PAXOS: &str = "its Paxos table must be repaired, and older proposals finished, first";
/// The same in any other table.
const KEPT_BY_MARGIN: &str = "purging waits for the safety margin after a repair, and does not count this node's \
                              downtime or forward steps of the clocks";

/// Repair progress and tombstone purge state of a table, aggregated over the vnodes that this node owns.
struct TableRepairState {
    vnodes: usize,
    /// Time up to which every owned vnode is known to have been in sync with all its other replicas; `None`
    /// if some vnode is unrepaired.
    repaired_at: Option<Micros>,
    /// Per peer, the number of vnodes not repaired against it, either ever or since this node started.
    missing: BTreeMap<HostId, usize>,
    /// Number of vnodes whose local data is lost or stale and must be refetched from the other replicas.
    stale: usize,
    /// Earliest purge horizon of the owned vnodes.
    allowed: Micros,
}

impl TableRepairState {
    fn of(node: &Node, view: &View, table: &TableView) -> TableRepairState {
        let id = table.def.id;
        let lost = node.ranges.untrusted().remove(&id).unwrap_or_default();
        let owned = view.owned(table);
        let limits =
            node.ranges.read(|states| states.statuses(id, owned)).into_iter().map(|status| status.limit);
        let mut earliest = Micros(u64::MAX);
        let mut missing: BTreeMap<HostId, usize> = BTreeMap::new();
        for &OwnedVnode { range, ref peers } in owned {
            for peer in peers {
                match node.ranges.repaired_at(id, range, &[*peer].into()) {
                    Ok(at) => earliest = earliest.min(at),
                    Err(peer) => *missing.entry(peer).or_default() += 1,
                }
            }
        }
        TableRepairState {
            vnodes: owned.len(),
            repaired_at: missing.is_empty().then_some(earliest),
            missing,
            stale: owned.iter().filter(|vnode| lost.overlaps(vnode.range)).count(),
            allowed: limits.min().unwrap_or(Micros(u64::MAX)),
        }
    }
}

/// Handles `resethorizons`: starts a task that resets the purge horizons of all members.
pub(super) fn reset_horizons(node: &Arc<Node>, tasks: &Arc<OperatorTasks>) -> Result<TaskStatus, AdminError> {
    let member = node.main().reset.clone();
    tasks.start_on_worker(node, api::ResetHorizons, String::new(), move |report| {
        Box::pin(
            async move { Ok(ResetHorizonsResult { nodes_reset: member.reset_cluster(&*report).await? }) },
        )
    })
}

/// Describes the pause in purging that follows a step back of the clocks, for tombstones that are kept for `kept_s`.
fn recent_step_back(node: &Node, kept_s: u64) -> Option<String> {
    let ends = node.time.marks().last_step_back.after(Duration::from_secs(kept_s));
    let left_s = ends.0.checked_sub(node.runtime.wall().0)? / 1_000_000;
    Some(format!("the clocks have stepped back, so older tombstones are kept for another {left_s} s"))
}

/// Handles `tombstones`: per table, the tombstone count, the age of the oldest, and the reasons it is still
/// kept.
pub(super) fn tombstones(node: &Node, scope: &TableScope) -> Result<TombstoneReport, AdminError> {
    let view = node.view();
    let wanted = work::tables(node, scope)?;
    let stats = node.store.engine().stats();
    let margin_s = node.config.repair.purge_margin_s;

    let mut tables = Vec::new();
    for table in view.tables().filter(|t| wanted.contains(&t.def.id)) {
        let def = &table.def;
        let state = TableRepairState::of(node, &view, table);
        let found = stats.tables.iter().find(|t| t.table == def.id);
        let oldest = found.and_then(|t| t.tombstone_oldest);
        let kept_s = u64::from(def.gc_grace_s) + margin_s;

        let mut kept_by = Vec::new();
        if oldest.is_some_and(|at| age_s(node, at) < kept_s) {
            kept_by
                .push(format!("gc_grace_seconds plus a safety margin ({kept_s} s in total) has not elapsed"));
        }
        kept_by.extend(oldest.and_then(|_| held_clock_step(node, DELETION_LAG_S_MIN)));
        kept_by.extend(oldest.and_then(|_| recent_step_back(node, kept_s)));
        kept_by.extend(oldest.iter().flat_map(|_| purge_obstacles(node, &view, table)));
        for (peer, vnodes) in &state.missing {
            let up = if view.is_alive(*peer) { "up" } else { "down" };
            kept_by.push(format!(
                "{vnodes} of {} vnodes have not been repaired against {}, which is {up}",
                state.vnodes,
                view.name_of(*peer)
            ));
        }
        if state.stale > 0 {
            kept_by.push(format!(
                "data of {} vnodes was lost on this node and has not been recovered yet",
                state.stale
            ));
        }
        if let (Some(repaired), Some(oldest)) = (state.repaired_at, oldest)
            && repaired <= oldest
        {
            kept_by.push(
                "not every vnode has been repaired since the oldest tombstone was written or received"
                    .to_owned(),
            );
        }
        if oldest.is_some_and(|at| at >= state.allowed) && kept_by.is_empty() {
            kept_by.push(if def.has_paxos_table { KEPT_BY_PAXOS } else { KEPT_BY_MARGIN }.to_owned());
        }
        if node.repairer.interval().is_zero() {
            kept_by.push("repair.interval_s is 0: repair runs only through `nodetool repair`".to_owned());
        }

        let repaired_s = state.repaired_at.filter(|at| *at < Micros(u64::MAX)).map(|at| age_s(node, at));
        let has_horizon = state.allowed > Micros(0) && state.allowed < Micros(u64::MAX);
        tables.push(TableTombstones {
            table: format!("{}.{}", def.keyspace, def.name),
            tombstones: found.map_or(0, |t| t.tombstones),
            tombstones_or_expiring: found.map_or(0, |t| t.dead_or_expiring),
            oldest_s: oldest.map(|at| age_s(node, at)),
            gc_grace_s: def.gc_grace_s,
            margin_s,
            vnodes: state.vnodes,
            repaired_s_ago: repaired_s,
            purgeable_if_older_s: has_horizon.then(|| age_s(node, state.allowed)),
            kept_by,
        });
    }

    let note = "counts are summed over SSTables: a key counts once for each SSTable that contains it";
    Ok(TombstoneReport { tables, note: note.to_owned() })
}

/// Writes the metrics of repair: its exchanges, divergence from peers, repair age, and the Merkle trees.
pub(super) fn samples(node: &Node, out: &mut SampleWriter<'_>) {
    let view = node.view();
    for ((table, peer), last) in node.repairer.divergence() {
        if view.table(table).is_none() {
            continue;
        }
        let found = last.found;
        let mut out = out.with("peer", view.name_of(peer));
        let mut out = out.with("table", view.name_of_table(table));
        let help = "Vnodes that differed at the last repair";
        out.gauge("repair_divergent_ranges", help, found.ranges_differing);
        let help = "Keys that differed at the last repair";
        out.gauge("repair_divergent_records", help, found.outcome.records_differing);
        let help = "Time since a table was last repaired against a peer";
        out.gauge("repair_compared_age_seconds", help, age_s(node, last.at));
    }

    // Use the purge task's cached result: a ring may have many vnodes, and client requests share this thread.
    for (table, proved) in node.purge.coverage().iter().filter(|(table, _)| view.table(**table).is_some()) {
        let mut out = out.with("table", view.name_of_table(*table));
        out.gauge("unrepaired_vnodes", "Vnodes not yet repaired against every other owner", proved.missing);
        if let Some(at) = proved.since.filter(|at| *at < Micros(u64::MAX)) {
            let help = "Longest time since any vnode was last found equal on all its owners";
            out.gauge("repaired_age_seconds", help, age_s(node, at));
        }
    }

    let stats = &node.repairer.stats;
    out.counter("repair_comparisons", "Repair exchanges of one table with one peer", &stats.comparisons);
    out.counter("repair_failures", "Repair exchanges that failed", &stats.failures);
    let help = "Ranges in which repair found differences";
    out.counter("repair_ranges_differing", help, &stats.ranges_differing);
    out.counter("repair_records_sent", "Records sent by repair", &stats.records_sent);
    out.counter("repair_records_received", "Records received by repair", &stats.records_received);
    out.counter("repair_bytes", "Bytes of records transferred by repair", &stats.bytes);
    out.counter("repair_records_read", "Records that repair read to compare them", &*stats.records_read);
    let help = "Bytes of all messages in the repair exchanges that this node started";
    out.counter("repair_message_bytes", help, &stats.message_bytes);

    out.gauge("merkle_leaves", "Merkle tree leaves in memory", node.repairer.trees().leaves());
    let help = "Merkle tree leaves read by rolling verification";
    out.counter("merkle_leaves_verified", help, &stats.leaves_verified);
    let help = "Merkle tree leaves that did not match their data";
    out.counter("merkle_leaves_wrong", help, &stats.leaves_wrong);
    let help = "Merkle tree leaves whose data could not be read";
    out.counter("merkle_leaves_unreadable", help, &stats.leaves_unreadable);
}
