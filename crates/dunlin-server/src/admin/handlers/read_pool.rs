//! Statistics of the read pool, as JSON for `nodetool tpstats` and as samples for `/metrics`.

use dunlin_admin::ReadQueueStats;
use dunlin_node::observability::metrics::MetricSample;
use dunlin_store::{ReadPool, ReadPoolStats, ReadPriority};

const PRIORITIES: [(&str, ReadPriority); 2] =
    [("client", ReadPriority::Client), ("background", ReadPriority::Background)];

/// Returns one row for each priority.
pub(super) fn rows(pool: &ReadPool) -> Vec<ReadQueueStats> {
    let row = |(name, priority): (&str, ReadPriority)| {
        let ReadPoolStats { active, pending, completed, rejected, dropped } = pool.stats(priority);
        ReadQueueStats {
            task: format!("{name}-reads"),
            running: active,
            pending,
            completed,
            rejected,
            dropped,
        }
    };
    PRIORITIES.into_iter().map(row).collect()
}

/// Appends the metrics of each priority.
pub(super) fn samples(pool: &ReadPool, all: &mut Vec<MetricSample>) {
    for (name, priority) in PRIORITIES {
        let ReadPoolStats { active, pending, completed, rejected, dropped } = pool.stats(priority);
        let samples = [
            MetricSample::gauge("read_pool_active", "Reads running on the read pool", active as u64),
            MetricSample::gauge(
                "read_pool_pending",
                "Reads waiting for a thread of the read pool",
                pending as u64,
            ),
            MetricSample::counter("read_pool_completed", "Reads that ran on the read pool", completed),
            MetricSample::counter(
                "read_pool_rejected",
                "Reads rejected because the read pool's queue was full",
                rejected,
            ),
            MetricSample::counter(
                "read_pool_dropped",
                "Queued reads that were dropped after a timeout",
                dropped,
            ),
        ];
        all.extend(samples.map(|sample| sample.with("priority", name)));
    }
}
