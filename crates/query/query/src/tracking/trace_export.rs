//! Queue of finished statement traces that await export.

use dunlin_peers::trace::RequestTrace;
use dunlin_types::{Consistency, Micros, TableDef};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of traces awaiting export; further ones are dropped.
const WAITING_MAX: usize = 2048;

/// A traced statement and its spans.
pub struct TracedStatement {
    /// Trace id.
    pub id: u128,
    /// Wall-clock time at which the statement started.
    pub began: Micros,
    /// Table that the statement addresses, if any.
    pub table: Option<Arc<TableDef>>,
    /// Consistency level of the statement, if it has one.
    pub consistency: Option<Consistency>,
    /// Recorded spans.
    pub trace: Arc<RequestTrace>,
}

/// Traces of completed statements that await export.
#[derive(Default)]
pub struct TraceExportQueue {
    waiting: Mutex<Vec<TracedStatement>>,
    /// Number of traces that did not reach the collector.
    pub dropped: AtomicU64,
}

impl TraceExportQueue {
    /// Queues a finished trace, or counts it as dropped if the queue is full.
    pub(crate) fn push(&self, traced: TracedStatement) {
        let mut waiting = self.waiting.lock();
        if waiting.len() >= WAITING_MAX {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        } else {
            waiting.push(traced);
        }
    }

    /// Removes up to `max` traces that no task is still adding to. Replicas may respond after the client has
    /// received its reply.
    pub fn take(&self, max: usize) -> Vec<TracedStatement> {
        self.waiting.lock().extract_if(.., |traced| Arc::strong_count(&traced.trace) == 1).take(max).collect()
    }
}
