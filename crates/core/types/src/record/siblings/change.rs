//! Writes that leave some cells of the writes that they have seen: partial writes and renewals.
//!
//! Invariant V17: the result must be stored and sent whole. A dot stands for several cells, so a record that covered it
//! without having them would delete them.

use super::cell_map::{CellMap, DottedCell, decode};
use super::format6::{has_inherited, shown_rows};
use super::objects::{DOCUMENT_OBJECT, indexes_array, keep_expiries_of_objects};
use super::set::SiblingSet;
use crate::codec::DecodeError;
use crate::record::row::{AsRawCell, RawCell, RawColumn, RawRow, RemovedPaths, Row, RowCell, is_single_cell};
use crate::record::value::{Origin, RawValue, RecordValue};
use crate::schema::TableDef;
use crate::time::{Hlc, Micros};
use crate::version::{Context, Dot};

/// Reason why a partial write has changed nothing.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// A write to a document names an index of a member that is an array, without replacing that member.
    #[error(
        "the write names an element of an array, but an array is one value: write all of it, or put an object in its \
         place"
    )]
    IndexesArray,
    /// The result depends on whether the client has seen a write that its context [may have forgotten](Context::forgotten).
    #[error(
        "the context comes from a retry or from a long chain of writes between those of other clients, and no longer \
         tells whether you have seen the values that this write replaces: read the key again, and pass the context of \
         that read"
    )]
    Forgotten,
    /// The changes or the cell map are malformed.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// Returns whether a cell is the [removal](RemovedPaths) of elements, which is not stored. An element tombstone of a key column
/// is not: its path is the written form of the column's value.
fn is_removal(table: &TableDef, cell: RawCell<'_>) -> bool {
    !cell.path.is_empty() && cell.value.is_deletion() && !is_key(table, cell.column)
}

fn is_key(table: &TableDef, column: u16) -> bool {
    table.column_by_id(column).is_some_and(|column| column.kind.is_key())
}

/// Returns whether no read can tell if `old` stays beside `new`, which a write sets in its place.
fn is_repeated(table: &TableDef, old: RawValue<'_>, new: &RecordValue) -> bool {
    // A patch sets the objects around its members, and they keep their expiries.
    let is_object = table.members_column().is_some() && old.data == Some(DOCUMENT_OBJECT.as_bytes());
    let ends_first = new.expires.is_none_or(|new| old.expires.is_some_and(|old| old <= new));
    old.data == new.data.as_deref() && (is_object || ends_first)
}

/// Decodes the [changes of a client](Row::from_writes), and gives new list elements their places.
fn decode_changes(dot: Dot, changes: &RecordValue) -> Result<Row, DecodeError> {
    let mut row = Row::decode(dot.actor.host, changes)?;
    row.place_list_elements(Origin::Node(dot.actor.host));
    Ok(row)
}

/// Returns the row that the write `dot` stores, given the [changes of a client](Row::from_writes) with its write time.
///
/// # Errors
///
/// Fails if the changes are malformed.
#[inline]
pub fn own_row(table: &TableDef, dot: Dot, changes: RecordValue) -> Result<RecordValue, DecodeError> {
    if changes.data.as_deref().is_none_or(is_single_cell) {
        return Ok(changes);
    }
    let mut columns = RawRow::open(RawValue::new(Origin::Client, &changes))?;
    while let Some((_, entry)) = columns.next_column()? {
        if let RawColumn::Elements(_) = entry {
            let mut row = decode_changes(dot, &changes)?;
            row.retain(|cell| !is_removal(table, cell.as_raw()));
            return Ok(row.to_value(changes.written, dot.actor.host));
        }
    }
    Ok(changes)
}

impl SiblingSet {
    /// Applies a partial write at `now`: removes the cells that `seen` covers in the places of `changes`, and adds the
    /// write's own. Also drops the cells that expired before `horizon`. The caller must then cover `dot`.
    ///
    /// `changes` are the [changes of a client](Row::from_writes), with their write time. Returns whether the write has a
    /// rival: a cell that it has not seen, in a place that it sets.
    ///
    /// # Errors
    ///
    /// Fails with a [`ChangeError`]. The set is then unchanged.
    pub fn change(
        &mut self,
        table: &TableDef,
        seen: &Context,
        (dot, changes): (Dot, &RecordValue),
        (now, horizon): (Micros, Micros),
    ) -> Result<bool, ChangeError> {
        let mut own = decode_changes(dot, changes)?;
        let (mut has_rival, mut is_alone, mut is_adjusted) = (false, false, false);
        let (forgotten, mut is_undecided) = (seen.forgotten(), false);
        self.edit(table, now, &mut own, |cells, own| {
            if table.members_column().is_some() {
                if indexes_array(cells, own, now) {
                    return Err(ChangeError::IndexesArray);
                }
                is_adjusted = keep_expiries_of_objects(cells, own, seen, now);
            }

            let own = own.cells();
            let mut removed = RemovedPaths::default();
            let removals = own.iter().filter(|own| is_removal(table, own.as_raw()));
            removed.extend(removals.map(|own| (own.column, &own.path[..])));
            let mut of_column = (None, &own[..0]);
            cells.retain(|DottedCell { dot, cell, .. }| {
                if of_column.0 != Some(cell.column) {
                    let rest = &own[own.partition_point(|own| own.column < cell.column)..];
                    of_column =
                        (Some(cell.column), &rest[..rest.partition_point(|own| own.column == cell.column)]);
                }
                let own = of_column.1;
                let same_place =
                    own.binary_search_by(|own| own.path[..].cmp(cell.path)).ok().map(|at| &own[at]);
                // Assigning a column changes all its elements, and a key column is one place.
                let is_assigned = own.first().is_some_and(|own| {
                    own.path.is_empty() || own.value.data.is_none() && is_key(table, own.column)
                });
                let is_changed = is_assigned || same_place.is_some() || removed.cover(cell.column, cell.path);
                if cell.value.expires.is_some_and(|at| at < horizon) || is_changed && seen.covers(*dot) {
                    return false;
                }
                // Invariant V20.
                is_undecided |= is_changed
                    && forgotten.is_some_and(|until| cell.value.written <= until)
                    && cell.value.expires.is_none_or(|at| at > now)
                    && !same_place.is_some_and(|own| is_repeated(table, cell.value, &own.value));
                has_rival |= same_place.is_some_and(|own| !is_removal(table, own.as_raw()));
                true
            });
            if is_undecided {
                return Err(ChangeError::Forgotten);
            }

            is_alone = cells.is_empty();
            if !is_alone {
                let stored = own.iter().map(RowCell::as_raw).filter(|cell| !is_removal(table, *cell));
                cells.extend(stored.map(|cell| DottedCell::new(dot, cell)));
            }
            Ok(())
        })?;

        let adjusted = is_adjusted.then(|| own.to_value(changes.written, dot.actor.host));
        let changes = adjusted.as_ref().unwrap_or(changes);

        // The stamp of a write that has a value without a TTL dates nothing once a later write is in the record.
        self.values
            .retain(|(dot, value)| !seen.covers(*dot) && (value.data.is_none() || value.expires.is_some()));
        let value = if is_alone {
            own_row(table, dot, changes.clone())?
        } else {
            RecordValue::stamp(changes.written, changes.expires)
        };
        self.insert(dot, value);
        Ok(has_rival)
    }

    /// Gives the cells that are live at `now` a new expiry, under their own dots, so that a write which has seen them
    /// still removes them. `dot` and `written` are those of the renewal, which must have read all earlier writes of its
    /// actor.
    ///
    /// # Errors
    ///
    /// Fails if the cell map is malformed. The set is then unchanged.
    pub fn renew(
        &mut self,
        table: &TableDef,
        (dot, written): (Dot, Hlc),
        expires: Option<Micros>,
        now: Micros,
    ) -> Result<(), DecodeError> {
        self.edit(table, now, &mut Row::default(), |cells, _| {
            for cell in cells.iter_mut().filter(|cell| cell.cell.value.is_live(now)) {
                cell.renewal = dot.counter.max(cell.renewal.saturating_add(1));
                cell.cell.value.expires = expires;
            }
            Ok::<_, DecodeError>(())
        })?;
        // Invariant R8: a renewal may shorten a life, so its stamp counts as a deletion.
        self.values.retain(|(_, value)| value.data.is_none());
        self.insert(dot, RecordValue::stamp(written, Some(Micros(0))));
        self.seen.advance(dot.actor, dot.counter);
        Ok(())
    }

    /// Stores the rows of data format 6 as a read at `now` shows them, if one that `superseded` does not cover has
    /// inherited a value. That value then depends on no other write. Returns whether the set has changed.
    ///
    /// # Errors
    ///
    /// Fails if the cell map is malformed. The set is then unchanged.
    pub fn convert(
        &mut self,
        table: &TableDef,
        superseded: &Context,
        now: Micros,
    ) -> Result<bool, DecodeError> {
        let is_due = self.values.iter().any(|(dot, value)| !superseded.covers(*dot) && has_inherited(value));
        if is_due {
            self.edit(table, now, &mut Row::default(), |_, _| Ok::<_, DecodeError>(()))?;
        }
        Ok(is_due)
    }

    /// Moves the cells of all whole rows into the cell map, and leaves their stamps. `edit` may then change the cells, and
    /// add those of `own`. The cells of dropped columns are removed. After an error, the set is unchanged.
    fn edit<E: From<DecodeError>>(
        &mut self,
        table: &TableDef,
        now: Micros,
        own: &mut Row,
        edit: impl for<'a> FnOnce(&mut Vec<DottedCell<'a>>, &'a mut Row) -> Result<(), E>,
    ) -> Result<(), E> {
        let has_rows = self.values.iter().any(|(_, value)| value.has_cells());
        let rows = if has_rows { shown_rows(&self.values, now) } else { Vec::new() };
        let mut cells = decode(self.map_bytes())?;
        for (dot, row) in &rows {
            let stored = row.cells().iter().map(RowCell::as_raw).filter(|cell| !is_removal(table, *cell));
            cells.extend(stored.map(|cell| DottedCell::new(*dot, cell)));
        }
        // A column that this node does not know is kept: it was added more recently.
        if usize::from(table.columns.last_id()) > table.columns().len() {
            cells.retain(|cell| !table.columns.is_dropped(cell.cell.column));
        }

        edit(&mut cells, own)?;
        cells.sort_by(DottedCell::order);
        self.map = CellMap::of(&cells);
        for (_, value) in self.values.iter_mut().filter(|(_, value)| value.has_cells()) {
            *value = RecordValue::stamp(value.written, value.expires);
        }
        Ok(())
    }
}
