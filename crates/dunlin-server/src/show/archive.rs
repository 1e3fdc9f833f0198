//! How far the archive of the commit log is behind.

use crate::metrics::Sample;
use crate::node::Node;

/// Several rounds of `dunlin backup archive`.
const LAG_MAX_S: u64 = 300;

fn lag_s(node: &Node) -> u64 {
    let Some(stats) = node.store.engine().archive_stats() else { return 0 };
    stats
        .oldest
        .map_or(node.uptime().as_secs(), |oldest| node.runtime.wall().0.saturating_sub(oldest.0) / 1_000_000)
}

pub(super) fn samples(node: &Node) -> [Sample; 3] {
    let stats = node.store.engine().archive_stats().unwrap_or_default();
    [
        Sample::gauge(
            "archive_lag_seconds",
            "Age of the oldest archived log that waits here; 0 without storage.archive",
            lag_s(node),
        ),
        Sample::gauge("archive_waiting_bytes", "Archived log that waits to be fetched", stats.bytes),
        Sample::counter("archive_gaps", "Times that a part of the log was lost to the archive", stats.gaps),
    ]
}

pub(super) fn attention(node: &Node) -> Vec<String> {
    let line = |lag| {
        format!(
            "the archived commit log was not fetched for {lag} s: does `dunlin backup archive` run on this node?"
        )
    };
    Some(lag_s(node)).filter(|lag| *lag > LAG_MAX_S).map(line).into_iter().collect()
}
