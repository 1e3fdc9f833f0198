//! Load of each worker, as JSON for `nodetool tpstats` and as samples for `/metrics`.

use dunlin_admin::WorkerStats;
use dunlin_node::observability::metrics::MetricSample;
use dunlin_node::runtime::TokioRuntime;
use dunlin_node::{Node, Worker};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Returns the load of each worker. Without its runtime, a worker's busy time is zero.
pub(super) fn rows(node: &Node, runtimes: &[Arc<TokioRuntime>]) -> Vec<WorkerStats> {
    let row = |(number, worker): (usize, &Worker)| {
        let admission = worker.clients.admission.stats();
        let handled = &worker.handler.stats;
        WorkerStats {
            worker: number,
            connections: worker.clients.stats.connections.load(Ordering::Relaxed) as u64,
            statements: worker.clients.stats.statements.load(Ordering::Relaxed),
            replica_requests: handled.requests.load(Ordering::Relaxed) + handled.bulk.load(Ordering::Relaxed),
            in_flight: admission.in_flight as u64,
            waiting: admission.waiting as u64,
            busy_us: runtimes.get(number).map_or(0, |runtime| runtime.busy_time().as_micros() as u64),
        }
    };
    node.workers.iter().enumerate().map(row).collect()
}

/// Returns the metrics that have a `worker` label.
pub(super) fn samples(node: &Node, runtimes: &[Arc<TokioRuntime>]) -> Vec<MetricSample> {
    let workers = rows(node, runtimes);
    let mut all = vec![MetricSample::gauge("workers", "Threads that serve requests", workers.len() as u64)];
    for (number, load) in workers.iter().enumerate() {
        let samples = [
            MetricSample::gauge(
                "worker_connections",
                "Open client connections of a worker",
                load.connections,
            ),
            MetricSample::counter("worker_statements", "Statements that a worker received", load.statements),
            MetricSample::counter(
                "worker_replica_requests",
                "Requests that a worker received from other nodes, without gossip",
                load.replica_requests,
            ),
            MetricSample::gauge(
                "worker_statements_in_flight",
                "Statements executing on a worker",
                load.in_flight,
            ),
            MetricSample::gauge(
                "worker_statements_waiting",
                "Statements waiting in a worker's admission queue",
                load.waiting,
            ),
            MetricSample::counter(
                "worker_busy_seconds",
                "Time for which a worker has run tasks",
                load.busy_us as f64 / 1e6,
            ),
        ];
        all.extend(samples.map(|sample| sample.with("worker", number.to_string())));
    }
    all
}
