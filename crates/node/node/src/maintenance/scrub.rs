//! The scrub of a table on a running node.

use crate::node::Node;
use dunlin_ranges::RangeEvent;
use dunlin_storage::{Engine, EngineError, EngineProgressCallback, SstScrubReport};
use dunlin_types::{TableId, TokenRange, TokenRanges};
use std::sync::Weak;

/// Verifies a table, and rewrites its corrupt SSTables without the data that cannot be read. Returns the number of
/// corrupt locations and the engine's report, or `None` if there is no corruption. Blocks on disk I/O.
///
/// Invariant R7: corrupt ranges are durably marked as lost before any data is dropped, so that a crash in between
/// cannot make the table look complete. The reference is weak, so that a scrub does not keep a stopped node alive.
///
/// # Errors
///
/// Fails like [`Engine::scrub`], or if the lost ranges cannot be recorded. `name` names the table in that error.
pub fn scrub_table(
    node: &Weak<Node>,
    engine: &Engine,
    table: TableId,
    name: &str,
    on_progress: EngineProgressCallback<'_>,
) -> Result<Option<(usize, SstScrubReport)>, EngineError> {
    let corruption = engine.verify(table, on_progress)?;
    if corruption.is_empty() {
        return Ok(None);
    }

    let what = format!("record the lost ranges of {name}");
    let not_recorded = move |reason: String| EngineError::Io { what: what.clone(), reason };
    let stopped = not_recorded("the node is shutting down".to_owned());
    let states = node.upgrade().ok_or_else(|| stopped.clone())?.ranges.clone();
    let node = node.clone();
    let mark_lost = move |ranges: &TokenRanges| {
        let node = node.upgrade().ok_or_else(|| stopped.clone())?;
        node.mark_lost(table, ranges).map_err(|error| not_recorded(error.to_string()))
    };

    mark_lost(&corruption.iter().map(|found| found.range.unwrap_or(TokenRange::ALL)).collect())?;

    // Invariant R7: a resynchronisation that overlaps the scrub clears nothing.
    states.apply(table, RangeEvent::ScrubStarted);
    // The scrub may find more than the verification did.
    let scrubbed = engine
        .scrub(table, mark_lost.clone(), on_progress)
        .and_then(|scrubbed| mark_lost(&scrubbed.lost).map(|()| scrubbed));
    states.apply(table, RangeEvent::ScrubEnded);
    Ok(Some((corruption.len(), scrubbed?)))
}
