//! Metrics and warnings about the lag of the commit log archive.

use dunlin_node::Node;
use dunlin_node::observability::metrics::MetricSample;

/// Archive lag in seconds above which a warning is shown; several rounds of `dunlin backup archive`.
const LAG_MAX_S: u64 = 300;

fn lag_s(node: &Node) -> u64 {
    let Some(stats) = node.store.engine().archive_stats() else { return 0 };
    stats
        .oldest
        .map_or(node.uptime().as_secs(), |oldest| node.runtime.wall().0.saturating_sub(oldest.0) / 1_000_000)
}

pub(super) fn samples(node: &Node) -> [MetricSample; 3] {
    let stats = node.store.engine().archive_stats().unwrap_or_default();
    [
        MetricSample::gauge(
            "archive_lag_seconds",
            "Age of the oldest archived commit log chunk not yet fetched; 0 without storage.archive",
            lag_s(node),
        ),
        MetricSample::gauge(
            "archive_waiting_bytes",
            "Size of the archived commit log waiting to be fetched",
            stats.bytes,
        ),
        MetricSample::counter(
            "archive_gaps",
            "Times that part of the commit log was lost from the archive",
            stats.gaps,
        ),
    ]
}

pub(super) fn warnings(node: &Node) -> Vec<String> {
    let line = |lag| {
        format!(
            "the archived commit log has not been fetched for {lag} s: check that `dunlin backup archive` \
             is running on this node"
        )
    };
    Some(lag_s(node)).filter(|lag| *lag > LAG_MAX_S).map(line).into_iter().collect()
}
