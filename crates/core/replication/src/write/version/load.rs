//! Versions of the rows of a bulk load.
//!
//! A load has one time, and [`loaded_record`] depends only on that time, its line and its values. Sending it again
//! therefore changes nothing, and no client's later write is superseded.
//!
//! In a `siblings` table, a row that sets every cell replaces the earlier loads into that table without reading them.
//! In all other cases a node reads the stored row, and calls [`supersede_loads`].

use super::{Author, PriorRow, Versioner};
use crate::coordinator::{PutRequest, WriteTime};
use crate::core::FoldedRows;
use crate::detached_dots::DetachedDots;
use crate::message::SiblingWrite;
use crate::message::rows::RowWrite;
use crate::write::large_siblings::LargeSiblingSets;
use dunlin_types::partition::key;
use dunlin_types::record::SiblingSet;
use dunlin_types::record::row::Row;
use dunlin_types::schema::ColumnId;
use dunlin_types::{
    Actor, ClusterError, ConflictMode, Consistency, Context, Dot, Durability, Generation, HostId, Key,
    Micros, Record, RecordValue, TableDef,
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
        // Earlier loads are replaced, unless they may have cells that this one would have to inherit.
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
/// inherit their cells.
pub fn replaced_loads(loaded: &Record) -> Option<Actor> {
    let Record::Siblings(set) = loaded else { return None };
    let (dot, _) = set.values().first()?;
    Some(preceding(dot.actor)).filter(|actor| set.seen().is_closed(*actor))
}

/// Returns the record that writes a `loaded` row over the siblings of other loads in `stored`, as an `INSERT` would.
/// Those of clients stay. `stored` must be read from all replicas that respond. `collections` are the multi-cell columns of the file,
/// in ascending order.
///
/// # Errors
///
/// Fails with the reason if the row is malformed or becomes too large, or if later loads have closed its actor.
pub fn supersede_loads(
    table: &TableDef,
    collections: &[ColumnId],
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
    // Invariant V1: a row that is sent again keeps the cells that it has inherited.
    if stored.seen().covers(*dot) {
        return Ok(Record::Siblings(stored.clone()));
    }

    let own = as_insertion(table, collections, key, (*dot, value))?;

    let mut context = context_of_loads(stored.seen(), dot.actor);
    let mut prior = SiblingSet::default();
    for (other, value) in stored.values().iter().filter(|(other, _)| is_load(other.actor)) {
        prior.merge(&SiblingSet::detached(&Context::new(), *other, value.clone()));
    }
    context.join(set.seen());

    let row = RowWrite {
        key: key.clone(),
        value: own.data,
        is_partial: false,
        is_rewrite: false,
        deleted_versions: None,
        expires: own.expires,
        context: Some(context),
    };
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
    added.map(|(record, _)| record).map_err(|error| error.message)
}

/// Returns a loaded sibling as the value of a write. A sibling does not show which collections it has overwritten. A
/// write does, with a tombstone for each.
fn as_insertion(
    table: &TableDef,
    collections: &[ColumnId],
    key: &Key,
    (dot, value): (Dot, &RecordValue),
) -> Result<RecordValue, String> {
    let is_static = table.split_key(key.as_bytes()).1 == [key::STATICS];
    let columns = if is_static { table.statics() } else { table.regulars() };
    let of_row = collections.iter().filter(|id| columns.iter().any(|column| column.id == **id));
    let tombstones: Vec<_> = of_row.map(|id| (*id, None)).collect();

    let mut cells = Row::decode(dot.actor.host, value).map_err(|error| error.to_string())?;
    cells.fill_from(Row::from_cells(dot.actor.host.into(), value.written, None, &tombstones));
    Ok(cells.to_value(value.written, dot.actor.host))
}

/// Returns the part of `seen` that covers loads, with room for the entry of `own` within [`OPEN_LOADS_MAX`].
fn context_of_loads(seen: &Context, own: Actor) -> Context {
    let mut context = Context::new();
    for &(actor, counter) in seen.vector().iter().filter(|(actor, _)| is_load(*actor)) {
        context.advance(actor, counter);
    }

    let mut earlier = seen.vector().iter().filter(|(actor, _)| actor.host == own.host && *actor < own);
    if let Some((excess, _)) = earlier.nth_back(OPEN_LOADS_MAX - 1) {
        context.close(*excess);
    }
    context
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
        folded_rows: &FoldedRows::default(),
    })
}
