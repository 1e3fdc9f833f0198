//! Statistics of the `WATCH` statements that this node coordinates.

use dunlin_node::Node;
use dunlin_node::observability::metrics::MetricSample;
use dunlin_watch::{WatchResetReason, WatchStats};
use std::sync::atomic::AtomicU64;

fn total(node: &Node, counter: impl Fn(&WatchStats) -> &AtomicU64) -> u64 {
    node.total(|worker| counter(&worker.clients.watch.stats))
}

/// Returns the number of statements that are waiting for a change.
pub(super) fn polls_waiting(node: &Node) -> u64 {
    total(node, |stats| &stats.polls_waiting)
}

/// Returns the name of each reason for a reset, with its count.
pub(super) fn resets(node: &Node) -> impl Iterator<Item = (&'static str, u64)> {
    let reasons = WatchResetReason::ALL.into_iter().enumerate();
    reasons.map(|(at, reason)| (reason.name(), total(node, |stats| &stats.resets[at])))
}

/// Returns the metrics of `WATCH`.
pub(super) fn samples(node: &Node) -> impl Iterator<Item = MetricSample> {
    let help = "Times that a watcher had to start again with all rows";
    let resets = resets(node)
        .map(|(reason, count)| MetricSample::counter("watch_resets", help, count).with("reason", reason));
    resets.chain([
        MetricSample::gauge(
            "watch_polls_waiting",
            "WATCH statements that are waiting for a change",
            polls_waiting(node),
        ),
        MetricSample::counter(
            "watch_rows_delivered",
            "Rows that WATCH returned, including deleted ones",
            total(node, |stats| &stats.rows_delivered),
        ),
        MetricSample::counter(
            "watch_duplicates_skipped",
            "Changes that WATCH skipped because it had delivered them from another replica",
            total(node, |stats| &stats.duplicates_skipped),
        ),
        MetricSample::counter(
            "watch_quorum_reads",
            "Changes that WATCH had to repair because no quorum had the same record",
            total(node, |stats| &stats.quorum_reads),
        ),
    ])
}
