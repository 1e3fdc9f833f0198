//! The context in the response to a write in a `siblings` table. It covers no cell in a conflict that the client has not
//! seen, because its next write would remove that cell.

use super::update_locally::Version;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::rows::RowWrite;
use dunlin_peers::message::{SiblingWrite, WriteMark};
use dunlin_types::record::SiblingSet;
use dunlin_types::{Context, Dot, DotInterval, Record, TableDef};

/// Number of intervals of each actor from which the context is shortened. A client that keeps writing beside a sibling,
/// each time with the context of its last write, would otherwise gain one with every write.
const INTERVALS_MAX: usize = 8;
/// Maximum number of further intervals in a shortened context, of all actors together. It must fit in an HTTP header.
const LIVE_INTERVALS_MAX: usize = 64;

/// Returns the client's context plus the dot of its write.
pub(super) fn context_with(row: &RowWrite, mark: WriteMark, table: &TableDef) -> Context {
    let mut context = row.given_context().cloned().unwrap_or_default();
    context.note_column(row.last_added_column(table));
    if let WriteMark::Dot(dot) = mark {
        context.add_dot(dot);
    }
    context
}

/// Returns the context for the response to a write that has resulted in `record`. It is the row's whole context if the
/// client has seen every write there, or after a new upsert that leaves no conflict. Otherwise it is [`context_with`].
///
/// Invariant V20: the retry of an upsert no longer knows what its first attempt has read. The older cells may be the
/// client's own, so they are [noted as forgotten](Context::note_forgotten).
pub(super) fn write_context(
    core: &ReplicationCore,
    version: Version,
    record: &Record,
    row: &RowWrite,
    table: &TableDef,
) -> Context {
    let mark = version.mark();
    let Some(set) = SiblingWrite::siblings_in(record, row) else { return context_with(row, mark, table) };
    let is_new_upsert = matches!(version, Version::New(_)) && row.context.is_none();
    let is_seen =
        |dot| mark == WriteMark::Dot(dot) || row.given_context().is_some_and(|given| given.covers(dot));
    let has_no_conflict = || !set.has_cell_map() || !set.has_conflict(core.runtime.wall());

    // A read would return the same. Single dots instead would accumulate in a chain of writes.
    let is_complete = is_new_upsert && has_no_conflict() || set.all_writes(is_seen);
    let mut context = if is_complete { set.seen().clone() } else { context_with(row, mark, table) };
    if !is_complete && row.context.is_none() && set.has_cell_map() && has_no_conflict() {
        let (own, others): (Vec<_>, Vec<_>) = set.writes().into_iter().partition(|(dot, _)| is_seen(*dot));
        let until = own.first().map_or_else(|| set.written_max(), |(_, written)| *written);
        if let Some(time) = others.iter().map(|(_, written)| *written).filter(|at| *at <= until).max() {
            context.note_forgotten(time);
        }
    }
    if context.intervals().len() > INTERVALS_MAX { shortened(&context, set) } else { context }
}

/// Returns `context` with only its latest intervals, and those of the writes that remain in `set`. Without these, the client
/// would conflict with itself. They are joined where only removed writes lie between them.
///
/// Invariant V20: if those are too many, the oldest are [noted as forgotten](Context::note_forgotten).
fn shortened(context: &Context, set: &SiblingSet) -> Context {
    let mut short = context.clone();
    short.keep_latest_intervals(INTERVALS_MAX);
    let span =
        |first: Dot, last: Dot| DotInterval { actor: first.actor, first: first.counter, last: last.counter };
    let writes = set.writes();
    let runs = writes.chunk_by(|(a, _), (b, _)| {
        a.actor == b.actor
            && context.covers(*a)
            && context.covers(*b)
            && set.seen().covers_interval(span(*a, *b))
    });
    let mut live: Vec<_> = runs
        .filter(|run| context.covers(run[0].0))
        .map(|run| (run.iter().map(|(_, written)| *written).max(), span(run[0].0, run[run.len() - 1].0)))
        .filter(|(_, dots)| dots.last > context.counter(dots.actor))
        .collect();
    live.sort_unstable();

    let (old, latest) = live.split_at(live.len().saturating_sub(LIVE_INTERVALS_MAX));
    for (_, dots) in latest {
        short.add_interval(*dots);
    }
    // Nothing shows that a write which `set` has not seen was removed.
    let is_unknown = |dots: &DotInterval| !short.covers_interval(*dots) && !set.seen().covers_interval(*dots);
    let forgotten = if context.intervals().iter().any(is_unknown) {
        Some(set.written_max())
    } else {
        old.iter().rfind(|(_, dots)| !short.covers_interval(*dots)).and_then(|(written, _)| *written)
    };
    if let Some(time) = forgotten {
        short.note_forgotten(time);
    }
    short
}
