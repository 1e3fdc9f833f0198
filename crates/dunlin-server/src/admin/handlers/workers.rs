//! Load of each worker, as JSON for `nodetool tpstats` and as samples for `/metrics`.

use crate::node::{Node, Worker};
use crate::observability::metrics::MetricSample;
use crate::runtime::TokioRuntime;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Counters of one worker.
struct WorkerLoad {
    connections: u64,
    statements: u64,
    replica_requests: u64,
    in_flight: u64,
    waiting: u64,
    /// Time for which the worker has run tasks.
    busy: Duration,
}

impl WorkerLoad {
    /// Returns the counters of each worker. Without its runtime, a worker's busy time is zero.
    fn of_all(node: &Node, runtimes: &[Arc<TokioRuntime>]) -> Vec<WorkerLoad> {
        let busy =
            runtimes.iter().map(|runtime| runtime.busy_time()).chain(std::iter::repeat(Duration::ZERO));
        node.workers.iter().zip(busy).map(|(worker, busy)| WorkerLoad::of(worker, busy)).collect()
    }

    fn of(worker: &Worker, busy: Duration) -> WorkerLoad {
        let (clients, admission) = (&worker.clients.stats, worker.clients.admission.stats());
        let handled = &worker.handler.stats;
        WorkerLoad {
            connections: clients.connections.load(Ordering::Relaxed) as u64,
            statements: clients.statements.load(Ordering::Relaxed),
            replica_requests: handled.requests.load(Ordering::Relaxed) + handled.bulk.load(Ordering::Relaxed),
            in_flight: admission.in_flight as u64,
            waiting: admission.waiting as u64,
            busy,
        }
    }
}

/// Returns the `workers` table of `tpstats`.
pub(super) fn rows(node: &Node, runtimes: &[Arc<TokioRuntime>]) -> Vec<Value> {
    let row = |(number, load): (usize, &WorkerLoad)| {
        json!({
            "worker": number, "connections": load.connections, "statements": load.statements,
            "replica_requests": load.replica_requests, "in_flight": load.in_flight, "waiting": load.waiting,
            "busy_us": load.busy.as_micros() as u64,
        })
    };
    WorkerLoad::of_all(node, runtimes).iter().enumerate().map(row).collect()
}

/// Returns the metrics that have a `worker` label.
pub(super) fn samples(node: &Node, runtimes: &[Arc<TokioRuntime>]) -> Vec<MetricSample> {
    let workers = WorkerLoad::of_all(node, runtimes);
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
                load.busy.as_secs_f64(),
            ),
        ];
        all.extend(samples.map(|sample| sample.with("worker", number.to_string())));
    }
    all
}
