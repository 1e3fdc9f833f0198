//! The audit log and the slow query log, as bounded queues of JSON lines. The server writes them to files.
//!
//! No request waits for the log. A record that does not fit into its queue is counted, and the writer reports the gap.

mod record;

pub(crate) use record::is_rejection;
pub use record::{AuditCategory, AuditFilter, AuditRecord, AuditStream};

use crate::error::QueryError;
use arc_swap::ArcSwap;
use dunlin_types::ErrorCode;
use dunlin_types::runtime::SharedRuntime;
use parking_lot::Mutex;
use serde::Serialize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

/// Maximum size of the lines that one stream has queued, in bytes.
const QUEUE_BYTES_MAX: usize = 8 << 20;

/// The records of a stream that await the writer.
#[derive(Debug, Default)]
pub struct QueuedRecords {
    /// JSON objects, each followed by a line feed.
    pub lines: Vec<u8>,
    /// Number of later records that did not fit.
    pub dropped: u64,
}

/// The audit log of a node, shared by its workers.
pub struct AuditLog {
    /// The selection in effect.
    filter: ArcSwap<AuditFilter>,
    /// The categories of `filter`, one bit each, which every statement checks.
    categories: AtomicU8,
    /// Held while both are replaced.
    replacing: Mutex<()>,
    /// Number of records that were lost to a full queue or a failed write.
    pub lost: AtomicU64,
    runtime: SharedRuntime,
    queues: [Mutex<QueuedRecords>; AuditStream::ALL.len()],
}

#[derive(Serialize)]
struct TimedRecord<'r, R> {
    time: String,
    #[serde(flatten)]
    record: &'r R,
}

fn category_bits(filter: &AuditFilter) -> u8 {
    filter.categories.iter().fold(0, |bits, category| bits | 1 << *category as u8)
}

impl AuditLog {
    /// Creates an empty log, whose records are dated by `runtime`.
    pub fn new(runtime: SharedRuntime, filter: AuditFilter) -> Arc<AuditLog> {
        Arc::new(AuditLog {
            categories: AtomicU8::new(category_bits(&filter)),
            filter: ArcSwap::from_pointee(filter),
            replacing: Mutex::default(),
            lost: AtomicU64::new(0),
            runtime,
            queues: Default::default(),
        })
    }

    /// Returns the selection in effect.
    pub fn filter(&self) -> Arc<AuditFilter> {
        self.filter.load_full()
    }

    /// Replaces the selection.
    pub fn set_filter(&self, filter: AuditFilter) {
        let _replacing = self.replacing.lock();
        self.categories.store(category_bits(&filter), Ordering::Relaxed);
        self.filter.store(Arc::new(filter));
    }

    /// Returns whether a category is selected.
    #[inline]
    pub fn records(&self, category: AuditCategory) -> bool {
        self.categories.load(Ordering::Relaxed) & 1 << category as u8 != 0
    }

    /// Encodes a struct or map as a line that starts with the current time. Times have one length, so lines sort by
    /// them.
    pub fn line(&self, record: &impl Serialize) -> Vec<u8> {
        let micros = i64::try_from(self.runtime.wall().0).unwrap_or_default();
        let time = format!("{:.6}", jiff::Timestamp::from_microsecond(micros).unwrap_or_default());
        let mut line = Vec::with_capacity(512);
        serde_json::to_writer(&mut line, &TimedRecord { time, record })
            .expect("a record is a map of plain values");
        line.push(b'\n');
        line
    }

    pub(crate) fn push(&self, stream: AuditStream, record: &impl Serialize) {
        let line = self.line(record);
        let mut queue = self.queues[stream as usize].lock();
        // After a loss nothing is queued, so that the gap has one position.
        if queue.dropped == 0 && queue.lines.len() + line.len() <= QUEUE_BYTES_MAX {
            queue.lines.extend_from_slice(&line);
        } else {
            queue.dropped += 1;
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns whether no stream has queued or dropped a record since it was last taken.
    pub fn is_empty(&self) -> bool {
        self.queues.iter().map(Mutex::lock).all(|queue| queue.lines.is_empty() && queue.dropped == 0)
    }

    /// Empties the queue of a stream.
    pub fn take(&self, stream: AuditStream) -> QueuedRecords {
        std::mem::take(&mut *self.queues[stream as usize].lock())
    }

    /// Begins the record of a request, whether or not the filter selects it.
    pub fn begin(self: &Arc<Self>, record: AuditRecord) -> PendingRecord {
        let stream = match record.category {
            AuditCategory::Role | AuditCategory::Schema | AuditCategory::Admin => AuditStream::Changes,
            AuditCategory::Read | AuditCategory::Write => AuditStream::Data,
            AuditCategory::Login => AuditStream::Unauthenticated,
            AuditCategory::Rejected => AuditStream::Rejected,
        };
        PendingRecord { record, stream, log: Arc::clone(self) }
    }
}

/// The record of a request in progress. It is queued on drop, so a client cannot avoid it by disconnecting.
pub struct PendingRecord {
    /// The record.
    pub record: AuditRecord,
    /// The stream that gets the record, unless its outcome selects another.
    pub stream: AuditStream,
    log: Arc<AuditLog>,
}

impl PendingRecord {
    /// Queues the record with the request's outcome: `None` for success.
    pub fn finish(mut self, error: Option<&QueryError>) {
        self.record.outcome = error.map_or("OK", |error| error.code.name());
        self.stream = match (self.stream, error) {
            (AuditStream::Unauthenticated, None) => AuditStream::Logins,
            (AuditStream::Unauthenticated, _) | (_, None) => self.stream,
            (_, Some(error)) if error.code == ErrorCode::Unauthenticated => AuditStream::Unauthenticated,
            (_, Some(error)) if error.may_have_applied() => self.stream,
            (AuditStream::Data, Some(error)) if !is_rejection(error.code) => AuditStream::Data,
            _ => AuditStream::Rejected,
        };
    }
}

impl Drop for PendingRecord {
    fn drop(&mut self) {
        self.log.push(self.stream, &self.record);
    }
}
