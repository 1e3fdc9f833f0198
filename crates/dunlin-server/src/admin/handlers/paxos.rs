//! Statistics of conditional statements, counters and serial reads, for `nodetool paxosstats` and `/metrics`.

use super::traffic;
use super::work::age_s;
use crate::admin::AdminError;
use dunlin_admin::{PaxosStatsResponse, StalledPartition, TopParams};
use dunlin_cas::PaxosStats;
use dunlin_node::Node;
use dunlin_node::observability::keys::partition_text;
use dunlin_node::observability::metrics::SampleWriter;
use dunlin_replication::load::hot_keys::KeyAccess;
use dunlin_replication::unfinished_registers::StalledRegister;
use std::sync::atomic::AtomicU64;

/// Maximum number of stalled partitions that are listed.
const LISTED_MAX: usize = 10;

/// The metric name, description and field of each counter.
const COUNTERS: [(&str, &str, fn(&PaxosStats) -> &AtomicU64); 11] = [
    ("paxos_applied", "Conditional statements and counter updates that were applied", |s| &s.applied),
    ("paxos_not_applied", "Conditional statements whose condition did not hold", |s| &s.not_applied),
    (
        "paxos_unknown_outcomes",
        "Conditional statements and counter updates that failed with applied=maybe",
        |s| &s.unknown_outcomes,
    ),
    ("paxos_serial_reads", "Reads at SERIAL or LOCAL_SERIAL", |s| &s.serial_reads),
    ("paxos_quick_reads", "Serial reads that needed no proposer", |s| &s.quick_reads),
    ("paxos_failovers", "Requests resent to another proposer", |s| &s.failovers),
    ("paxos_rounds", "Prepare and Accept rounds of this node's proposers", |s| &s.rounds),
    ("paxos_preemptions", "Ballots that were preempted by another proposer", |s| &s.preemptions),
    ("paxos_contended", "Requests that waited for others on their partition", |s| &s.contended),
    ("paxos_duplicates", "Retries that got the result of an earlier attempt", |s| &s.duplicates),
    ("paxos_recoveries", "Ballots that found unfinished changes of an earlier one", |s| &s.recoveries),
];

/// Returns the sum of a counter over all workers.
fn total(node: &Node, counter: fn(&PaxosStats) -> &AtomicU64) -> u64 {
    node.total(|worker| counter(&worker.clients.proposer.stats))
}

/// Writes the Paxos metrics.
pub(super) fn samples(node: &Node, out: &mut SampleWriter<'_>) {
    for (name, help, counter) in COUNTERS {
        out.counter(name, help, total(node, counter));
    }
    let help = "Partitions with unfinished Paxos changes, including those of running statements";
    out.gauge("paxos_unfinished", help, node.coordinator().core().unfinished.count());
}

/// Handles `paxosstats`.
pub(super) fn stats(node: &Node, params: &TopParams) -> Result<PaxosStatsResponse, AdminError> {
    let view = node.view();
    let unfinished = &node.coordinator().core().unfinished;
    let describe = |StalledRegister { table, partition, oldest_change }| {
        Some(StalledPartition {
            table: view.name_of_table(table),
            key: partition_text(view.schema.table_by_id(table)?, partition.as_bytes())?,
            age_s: age_s(node, oldest_change),
        })
    };
    let (contended, over_s) = traffic::most_frequent(node, params, KeyAccess::Contended)?;
    let counts = COUNTERS
        .map(|(name, _, counter)| (name.trim_start_matches("paxos_").to_owned(), total(node, counter)));
    Ok(PaxosStatsResponse {
        counts: counts.into(),
        contended,
        over_s,
        unfinished: unfinished.count() as u64,
        stalled: unfinished.stalled(LISTED_MAX).into_iter().filter_map(describe).collect(),
    })
}
