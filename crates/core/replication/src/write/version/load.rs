//! Versions of the rows of a bulk load.
//!
//! A load has one time, and [`loaded_record`] depends only on that time, its line and its values. Sending it again
//! therefore changes nothing, and no client's later write is superseded.
//!
//! In a `siblings` table, a row that sets every cell replaces the earlier loads into that table without reading them.
//! In all other cases a node reads the stored row, and calls [`supersede_loads`].

use super::{Author, PriorRow, Versioner};
use crate::coordinator::{PutRequest, WriteTime};
use dunlin_peers::message::SiblingWrite;
use dunlin_peers::message::rows::RowWrite;
use dunlin_peers::node::detached_dots::DetachedDots;
use dunlin_peers::node::large_siblings::LargeSiblingSets;
use dunlin_types::partition::key;
use dunlin_types::record::SiblingSet;
use dunlin_types::{
    Actor, ClusterError, ConflictMode, Consistency, Context, Dot, Durability, Generation, HostId, Key,
    Micros, Record, TableDef,
};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// First half of the host ids under which loads write. It is stored, and must not change.
const LOAD_HOST: [u8; 8] = *b"load....";
/// Maximum number of loads into one table that have their own entries in a row's version vector. Earlier ones are closed,
/// so this many loads of different columns may be unfinished at once.
const OPEN_LOADS_MAX: usize = 8;

/// Returns the key and record of an insertion, which is on `line`, from 1, of the load with this `time`. One of a
/// row and its static values is a bundle. Invariant V1: a line must have the same values whenever it has that time.
///
/// # Errors
///
/// Fails if the request is invalid or exceeds a limit.
pub fn loaded_record(
    request: &PutRequest,
    time: Micros,
    line: u64,
) -> Result<(Key, Record), Box<ClusterError>> {
    request.validate(time)?;
    let key = request.key()?;
    let table = &*request.table;
    let host = HostId::from_words(u64::from_be_bytes(LOAD_HOST), table.id.0);
    let actor = Actor { host, generation: Generation(time.0) };
    let at = WriteTime { wall: time, written: time };

    if table.conflicts == ConflictMode::LastWriteWins {
        return Ok((key, with_versioner(table, actor, |versioner| versioner.timestamp(request, at).record)));
    }

    let mut write = request.sibling_write(time)?;
    for row in &mut write.rows {
        // Earlier loads are replaced, unless they may have cells that this one must leave.
        let mut earlier = Context::new();
        if !row.omits_columns(table) {
            earlier.close(preceding(actor));
        }
        row.context = Some(earlier);
    }

    let priors = write.rows.iter().map(|_| PriorRow::default()).collect();
    let author = Author::Load { dot: Dot { actor, counter: line } };
    let (record, _) =
        with_versioner(table, actor, |versioner| versioner.add_sibling(&write, priors, author, at))?;
    Ok((key, record))
}

/// Returns whether an actor is that of a load into any table.
pub fn is_load(actor: Actor) -> bool {
    actor.host.0.starts_with(&LOAD_HOST)
}

/// Returns the actor up to which a loaded row replaces the earlier loads into its table unread; `None` if it may have to
/// leave some of their cells.
pub fn replaced_loads(loaded: &Record) -> Option<Actor> {
    let Record::Siblings(set) = loaded else { return None };
    let (dot, _) = set.values().first()?;
    Some(preceding(dot.actor)).filter(|actor| set.seen().is_closed(*actor))
}

/// Returns the record that writes a `loaded` row over the siblings of other loads in `stored`, as an `INSERT` would.
/// Those of clients stay. `stored` must be read from all replicas that respond.
///
/// # Errors
///
/// Fails with the reason if the row is malformed or becomes too large, or if later loads have closed its actor.
pub fn supersede_loads(
    table: &TableDef,
    key: &Key,
    loaded: &Record,
    stored: &SiblingSet,
) -> Result<Record, String> {
    let Record::Siblings(set) = loaded else { return Err("it has no version vector".to_owned()) };
    let [(dot, value)] = set.values() else { return Err("it must have one version".to_owned()) };
    if stored.seen().is_closed(dot.actor) {
        return Err(
            "loads that began later have replaced it, or a clock has stepped back: delete the checkpoint, \
             and load the file again"
                .to_owned(),
        );
    }
    // Invariant V1: a row that is sent again removes nothing more.
    if stored.seen().covers(*dot) {
        return Ok(Record::Siblings(stored.clone()));
    }

    let mut context = context_of_loads(stored.seen());
    context.join(set.seen());
    let excess = excess_loads(stored.seen(), dot.actor);
    excess.inspect(|last| context.close(*last));

    let row = RowWrite {
        key: key.clone(),
        value: value.data.clone(),
        is_partial: false,
        is_rewrite: false,
        deleted_versions: None,
        expires: value.expires,
        context: Some(context),
    };
    let prior = if row.needs_rows(table) { stored.clone() } else { SiblingSet::default() };
    let write = SiblingWrite {
        table: table.id,
        prefix: None,
        rows: [row].into(),
        request_id: None,
        consistency: Consistency::All,
        durability: Durability::Synced,
        is_strict: true,
    };

    let at = WriteTime { wall: value.written, written: value.written };
    let added = with_versioner(table, dot.actor, |versioner| {
        versioner.add_sibling(&write, [prior.into()].into(), Author::Load { dot: *dot }, at)
    });
    let (mut record, _) = added.map_err(|error| error.message)?;
    // A partial write joins no context. It has all cells that remain of those loads.
    if let (Record::Siblings(set), Some(last)) = (&mut record, excess) {
        set.close(last);
    }
    Ok(record)
}

/// Returns the part of `seen` that covers loads.
fn context_of_loads(seen: &Context) -> Context {
    let mut context = Context::new();
    for &(actor, counter) in seen.vector().iter().filter(|(actor, _)| is_load(*actor)) {
        context.advance(actor, counter);
    }
    context
}

/// Returns the load up to which `seen` must be closed to leave room for the entry of `own` within [`OPEN_LOADS_MAX`].
fn excess_loads(seen: &Context, own: Actor) -> Option<Actor> {
    let mut earlier = seen.vector().iter().filter(|(actor, _)| actor.host == own.host && *actor < own);
    earlier.nth_back(OPEN_LOADS_MAX - 1).map(|(actor, _)| *actor)
}

/// Returns the latest actor that an earlier load into the same table can have.
fn preceding(load: Actor) -> Actor {
    Actor { generation: Generation(load.generation.0.saturating_sub(1)), ..load }
}

/// Calls `work` with a versioner that has no state of a node.
fn with_versioner<T>(table: &TableDef, actor: Actor, work: impl FnOnce(&Versioner<'_>) -> T) -> T {
    work(&Versioner {
        table,
        actor,
        dots: &AtomicU64::default(),
        detached_dots: &DetachedDots::default(),
        time: None,
        backdated_after: Duration::MAX,
        tombstone_period_bits: key::PERIOD_BITS,
        large_siblings: &LargeSiblingSets::default(),
    })
}
