//! Warnings and trace lines that a statement collects while it executes.

use crate::services::ClientServices;
use dunlin_cql::text::reply::TraceLine;
use dunlin_types::MonoTime;

/// The warnings and trace lines of one statement.
pub(crate) struct StatementDiagnostics {
    /// Start of the statement, from which trace lines are timed.
    started: MonoTime,
    /// Trace lines; `None` if tracing is off.
    pub lines: Option<Vec<TraceLine>>,
    pub warnings: Vec<String>,
}

impl StatementDiagnostics {
    pub fn new(started: MonoTime, tracing: bool) -> StatementDiagnostics {
        StatementDiagnostics { started, lines: tracing.then(Vec::new), warnings: Vec::new() }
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
