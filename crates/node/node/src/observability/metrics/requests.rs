//! Latency histograms and error counters of requests. Each worker records its own, and they are summed when
//! they are read.

use super::histogram::RequestHistogram;
use super::sample::SampleWriter;
use dunlin_peers::load::latencies::LatencyBuckets;
use dunlin_query::TableAccess;
use dunlin_transport::Lane;
use dunlin_types::{Consistency, ErrorCode, TableId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Values of the `operation` label. The last is for statements rejected before their kind was known.
const OPERATIONS: [&str; 14] = [
    "get",
    "put",
    "delete",
    "slice",
    "get_many",
    "scan",
    "batch",
    "cas",
    "counter",
    "serial_read",
    "schema",
    WATCH,
    OTHER,
    REJECTED,
];
/// Only the errors of this operation are recorded: its duration is the time until the next change.
const WATCH: &str = "watch";
const OTHER: &str = "other";
const REJECTED: &str = "refused";
/// Number of single-key operations, which come first in [`OPERATIONS`].
const SINGLE_KEY_OPERATIONS: usize = 3;
/// Number of values of the `consistency` label: every level, and last the empty one.
const LEVELS: usize = Consistency::ALL.len() + 1;

/// Latency histograms, keyed by operation name.
pub type ByOperation = BTreeMap<String, LatencyBuckets>;

/// Latency histograms and error counters of the requests that one worker has completed.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct RequestMetrics(Mutex<WorkerRequests>);

#[derive(Debug, Default)]
struct WorkerRequests {
    all: Recorded,
    /// Statements by the lineage of their table. Only a table's first statement allocates.
    tables: BTreeMap<TableId, TableRequests>,
}

#[derive(Debug, Default)]
pub(super) struct Recorded {
    /// Latencies of statements, indexed by operation and consistency level.
    statements: Box<[[RequestHistogram; LEVELS]; OPERATIONS.len()]>,
    /// Number of failed statements, by operation and name of the error code.
    errors: BTreeMap<(&'static str, &'static str), u64>,
    /// Latencies of requests from other nodes in the `Request` and in the `Bulk` traffic class.
    calls: [RequestHistogram; 2],
}

/// The statements on one table that a node has coordinated.
#[derive(Clone, Copy, Debug, Default)]
pub struct TableRequests {
    /// Latencies of the reads, including those that failed.
    pub reads: RequestHistogram,
    /// Latencies of the writes, including those that failed. A batch counts once.
    pub writes: RequestHistogram,
    /// Number of reads that failed.
    pub read_errors: u64,
    /// Number of writes that failed.
    pub write_errors: u64,
    /// Number of deleted or expired rows that reads skipped.
    pub tombstones: u64,
}

impl TableRequests {
    /// Returns the sum of what the workers have recorded, by the lineage of each table.
    pub(super) fn sum(workers: &[Arc<RequestMetrics>]) -> BTreeMap<TableId, TableRequests> {
        let mut all = BTreeMap::<TableId, TableRequests>::new();
        for worker in workers {
            for (table, part) in &worker.0.lock().tables {
                let sum = all.entry(*table).or_default();
                sum.reads.join(&part.reads);
                sum.writes.join(&part.writes);
                sum.read_errors += part.read_errors;
                sum.write_errors += part.write_errors;
                sum.tombstones += part.tombstones;
            }
        }
        all
    }

    fn record(&mut self, access: &TableAccess, took: Duration, has_failed: bool) {
        let (latencies, errors) = if access.is_write {
            (&mut self.writes, &mut self.write_errors)
        } else {
            (&mut self.reads, &mut self.read_errors)
        };
        latencies.observe(took);
        *errors += u64::from(has_failed);
        self.tombstones += access.tombstones;
    }
}

impl RequestMetrics {
    /// Records the latency and, if it failed, the error code of a completed client statement.
    pub fn client_request(
        &self,
        operation: &'static str,
        consistency: Option<Consistency>,
        took: Duration,
        code: Option<ErrorCode>,
        access: &TableAccess,
    ) {
        let row = OPERATIONS.iter().position(|known| *known == operation).unwrap_or(OPERATIONS.len() - 2);
        let mut worker = self.0.lock();
        for table in &access.tables {
            worker.tables.entry(*table).or_default().record(access, took, code.is_some());
        }
        let recorded = &mut worker.all;
        if operation != WATCH {
            recorded.statements[row][consistency.map_or(LEVELS - 1, |level| level as usize)].observe(took);
        }
        if let Some(code) = code {
            *recorded.errors.entry((OPERATIONS[row], code.name())).or_default() += 1;
        }
    }

    /// Counts a client statement that was rejected before execution.
    pub fn client_rejected(&self, code: ErrorCode) {
        *self.0.lock().all.errors.entry((REJECTED, code.name())).or_default() += 1;
    }

    /// Records the latency of `count` handled requests from another node. Gossip is not measured.
    pub fn replica_requests(&self, lane: Lane, took: Duration, count: u32) {
        if lane != Lane::Gossip {
            self.0.lock().all.calls[usize::from(lane == Lane::Bulk)].observe_many(took, count);
        }
    }

    pub(super) fn retain_tables(&self, lineages: &BTreeSet<TableId>) {
        self.0.lock().tables.retain(|table, _| lineages.contains(table));
    }
}

impl Recorded {
    /// Returns the sum of what the workers have recorded.
    pub(super) fn sum(workers: &[Arc<RequestMetrics>]) -> Recorded {
        let mut all = Recorded::default();
        for worker in workers {
            let recorded = &worker.0.lock().all;
            let sums = all.statements.iter_mut().flatten().chain(&mut all.calls);
            for (sum, part) in sums.zip(recorded.statements.iter().flatten().chain(&recorded.calls)) {
                sum.join(part);
            }
            for (labels, count) in &recorded.errors {
                *all.errors.entry(*labels).or_default() += count;
            }
        }
        all
    }

    /// Returns the latencies of each operation, over all consistency levels.
    pub(super) fn by_operation(&self) -> ByOperation {
        let mut all = ByOperation::new();
        for (operation, levels) in OPERATIONS.iter().zip(self.statements.iter()) {
            let sum = all.entry((*operation).to_owned()).or_default();
            for level in levels {
                sum.join(&level.buckets);
            }
        }
        all
    }

    /// Writes the histograms and the error counters.
    pub(super) fn write_samples(&self, out: &mut SampleWriter<'_>) {
        for (row, operation) in OPERATIONS.into_iter().enumerate() {
            let mut out = out.with("operation", operation);
            for level in Consistency::ALL.into_iter().map(Some).chain([None]) {
                let histogram = &self.statements[row][level.map_or(LEVELS - 1, |level| level as usize)];
                // These series exist from the start, so that alerts see their first increment.
                let is_usual = row < SINGLE_KEY_OPERATIONS && level == Some(Consistency::default());
                if is_usual || histogram.buckets.count() > 0 {
                    let mut out = out.with("consistency", level.map_or("", Consistency::name));
                    out.histogram("client_request_seconds", "Latency of client statements.", histogram);
                }
            }
            for code in ErrorCode::ALL {
                let count = self.errors.get(&(operation, code.name())).copied().unwrap_or(0);
                let help = "Client statements that returned an error.";
                out.with("code", code.name()).counter("client_errors", help, count);
            }
        }
        for (lane, histogram) in ["request", "bulk"].into_iter().zip(&self.calls) {
            let help = "Time taken by this node to handle a request from another node.";
            out.with("lane", lane).histogram("replica_request_seconds", help, histogram);
        }
    }
}
