//! Traced statements: their spans become lines for `TRACING ON`, and wait for whoever exports them.

use super::services::ClientServices;
use dunlin_cql::Operation;
use dunlin_cql::reply::TraceLine;
use dunlin_replication::trace::{SPANS_MAX, Span, SpanKind, Trace};
use dunlin_replication::view::View;
use dunlin_types::{Consistency, ErrorCode, Micros, Mono, TableDef};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Traces that wait; more are dropped.
const WAITING_MAX: usize = 2048;

/// A statement that is traced.
pub(crate) struct Traced {
    pub id: u128,
    pub began: Micros,
    pub table: Option<Arc<TableDef>>,
    pub consistency: Option<Consistency>,
    pub trace: Arc<Trace>,
}

/// Those that were answered.
#[derive(Default)]
pub(crate) struct Outbox {
    waiting: Mutex<Vec<Traced>>,
    /// Those that did not reach the collector.
    pub dropped: AtomicU64,
}

impl Outbox {
    /// Up to so many for which nothing is at work any more: replicas may answer after the client was answered.
    pub(crate) fn take(&self, most: usize) -> Vec<Traced> {
        self.waiting
            .lock()
            .extract_if(.., |traced| Arc::strong_count(&traced.trace) == 1)
            .take(most)
            .collect()
    }
}

/// Begins a trace if the client has asked for one, or the lot falls on this statement.
pub(super) fn begin(
    services: &ClientServices,
    operation: &Operation,
    (name, consistency): (&str, Option<Consistency>),
    started: Mono,
    is_asked: bool,
) -> Option<Box<Traced>> {
    let (settings, runtime) = (&services.settings, services.runtime());
    let is_drawn = || (runtime.random() as f64) < settings.trace_probability.get() * u64::MAX as f64;
    if !(is_asked || settings.exports_traces && is_drawn()) {
        return None;
    }
    let table = match operation {
        Operation::Write(write) => Some(write.table.clone()),
        Operation::Read(read) => Some(read.table.clone()),
        Operation::Scan(scan) => Some(scan.table.clone()),
        _ => None,
    };
    let trace = Trace::begin(runtime.clone(), services.coordinator.core().me(), name, started);
    let id = u128::from(runtime.random()) << 64 | u128::from(runtime.random());
    let began = Micros(runtime.wall().0.saturating_sub(trace.elapsed_us()));
    Some(Box::new(Traced { id, began, table, consistency, trace }))
}

impl Traced {
    /// The statement is answered; `lines` are those of a client that has asked for them.
    pub(super) fn end(
        self,
        services: &ClientServices,
        code: Option<ErrorCode>,
        lines: Option<&mut Vec<TraceLine>>,
    ) {
        self.trace.end(code.map(|code| code.name().to_owned()));
        let exports = services.settings.exports_traces;
        if let Some(lines) = lines {
            let (view, spans) = (services.view(), self.trace.spans());
            lines.extend(spans[1..].iter().flat_map(|span| lines_of(span, &view)));
            lines.sort_by_key(|line| line.micros);
            let cut =
                (spans.len() == SPANS_MAX).then(|| "the trace is full: later steps are left out".to_owned());
            let remarks = cut.into_iter().chain(exports.then(|| format!("trace id {:032x}", self.id)));
            let micros = self.trace.elapsed_us();
            lines.extend(remarks.map(|text| TraceLine { micros, node: view.name_of(view.me), text }));
        }
        let mut waiting = services.traces.waiting.lock();
        if waiting.len() >= WAITING_MAX {
            services.traces.dropped.fetch_add(1, Ordering::Relaxed);
        } else if exports {
            waiting.push(self);
        }
    }
}

/// One for its start, one for its end.
fn lines_of(span: &Span, view: &View) -> Vec<TraceLine> {
    let Span { name, start_us, .. } = span;
    let (began, ended) = match span.kind {
        SpanKind::Internal => ("begun".to_owned(), "done".to_owned()),
        SpanKind::Server => ("received".to_owned(), "answered".to_owned()),
        SpanKind::Client(peer) => {
            (format!("sent to {}", view.name_of(peer)), format!("back from {}", view.name_of(peer)))
        }
    };
    let line = |micros, text| TraceLine { micros, node: view.name_of(span.host), text };
    let Some(end_us) = span.end_us else {
        return vec![line(*start_us, format!("{name} {began}, not waited for"))];
    };
    let took = end_us.saturating_sub(*start_us);
    let failed = span.error.as_ref().map(|error| format!(", failed: {error}")).unwrap_or_default();
    vec![
        line(*start_us, format!("{name} {began}")),
        line(end_us, format!("{name} {ended} after {took} us{failed}")),
    ]
}
