//! Warnings and trace lines of a statement: turns spans into lines for `TRACING ON`, and queues traces for export.

use crate::services::ClientServices;
use crate::tracking::trace_export::TracedStatement;
use dunlin_cql::text::reply::TraceLine;
use dunlin_planner::Operation;
use dunlin_replication::trace::{RequestTrace, SPANS_MAX, Span, SpanKind};
use dunlin_replication::view::View;
use dunlin_types::{Consistency, ErrorCode, Micros, MonoTime};

/// Warning in the responses of a [lone](View::is_lone) node.
pub const LONE_WARNING: &str = "this is a lone node: it has not reached a majority of the members since its start, so its \
    data, schema and roles may be outdated";

/// The warnings and trace lines of one statement.
pub(crate) struct StatementDiagnostics {
    /// Start of the statement, from which trace lines are timed.
    started: MonoTime,
    /// End of the statement, if the clock has been read for it already.
    pub ended: Option<MonoTime>,
    /// Trace lines; `None` if tracing is off.
    pub lines: Option<Vec<TraceLine>>,
    pub warnings: Vec<String>,
    /// See [`crate::QueryResponse::fallbacks`].
    pub fallbacks: u32,
}

impl StatementDiagnostics {
    pub fn new(started: MonoTime, tracing: bool) -> StatementDiagnostics {
        StatementDiagnostics {
            started,
            ended: None,
            lines: tracing.then(Vec::new),
            warnings: Vec::new(),
            fallbacks: 0,
        }
    }

    /// Adds a trace line; calls `text` only if tracing is on.
    pub fn trace(&mut self, services: &ClientServices, text: impl FnOnce() -> String) {
        let Some(lines) = &mut self.lines else { return };
        let since = services.runtime().mono().since(self.started);
        let view = services.view();
        lines.push(TraceLine {
            micros: u64::try_from(since.as_micros()).unwrap_or(u64::MAX),
            node: view.name_of(view.me),
            text: text(),
        });
    }
}

/// Starts a trace if the client requested one or the statement is sampled for export.
pub(crate) fn begin(
    services: &ClientServices,
    operation: &Operation,
    (name, consistency): (&str, Option<Consistency>),
    started: MonoTime,
    is_requested: bool,
) -> Option<Box<TracedStatement>> {
    let settings = &services.settings;
    let runtime = services.runtime();
    let is_sampled = || (runtime.random() as f64) < settings.trace_probability.get() * u64::MAX as f64;
    if !(is_requested || settings.exports_traces && is_sampled()) {
        return None;
    }
    let table = match operation {
        Operation::Write(write) => Some(write.table.clone()),
        Operation::Select(read) => Some(read.table.clone()),
        Operation::Watch(watch) => Some(watch.select.table.clone()),
        _ => None,
    };
    let trace = RequestTrace::begin(runtime.clone(), services.coordinator.core().me(), name, started);
    let id = u128::from(runtime.random()) << 64 | u128::from(runtime.random());
    let began = Micros(runtime.wall().0.saturating_sub(trace.elapsed_us()));
    Some(Box::new(TracedStatement { id, began, table, consistency, trace }))
}

impl TracedStatement {
    /// Finishes the trace and queues it for export. Appends its spans to `lines` if the client requested
    /// tracing.
    pub(crate) fn end(
        self,
        services: &ClientServices,
        code: Option<ErrorCode>,
        lines: Option<&mut Vec<TraceLine>>,
    ) {
        self.trace.end(code.map(|code| code.name().to_owned()));
        let exports = services.settings.exports_traces;
        if let Some(lines) = lines {
            let view = services.view();
            let spans = self.trace.spans();
            lines.extend(spans[1..].iter().flat_map(|span| lines_of(span, &view)));
            lines.sort_by_key(|line| line.micros);
            let cut = (spans.len() == SPANS_MAX).then(|| {
                "trace truncated: the span limit was reached, so later steps are omitted".to_owned()
            });
            let remarks = cut.into_iter().chain(exports.then(|| format!("trace id {:032x}", self.id)));
            let micros = self.trace.elapsed_us();
            lines.extend(remarks.map(|text| TraceLine { micros, node: view.name_of(view.me), text }));
        }
        if exports {
            services.traces.push(self);
        }
    }
}

/// Returns the trace lines for a span's start and, if it has ended, its end.
fn lines_of(span: &Span, view: &View) -> Vec<TraceLine> {
    let Span { name, start_us, .. } = span;
    let (began, ended) = match span.kind {
        SpanKind::Internal => ("started".to_owned(), "done".to_owned()),
        SpanKind::Server => ("received".to_owned(), "responded".to_owned()),
        SpanKind::Client(peer) => {
            (format!("sent to {}", view.name_of(peer)), format!("back from {}", view.name_of(peer)))
        }
    };
    let line = |micros, text| TraceLine { micros, node: view.name_of(span.host), text };
    let Some(end_us) = span.end_us else {
        return vec![line(*start_us, format!("{name} {began}, not waited for"))];
    };
    let took = end_us.saturating_sub(*start_us);
    if took == 0 && span.kind == SpanKind::Internal && span.error.is_none() {
        return vec![line(end_us, name.clone())];
    }
    let failed = span.error.as_ref().map(|error| format!(", failed: {error}")).unwrap_or_default();
    vec![
        line(*start_us, format!("{name} {began}")),
        line(end_us, format!("{name} {ended} after {took} us{failed}")),
    ]
}
