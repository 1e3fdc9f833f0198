//! Increments and deletions of the [counters](crate::record::row::counter) of a `siblings` table.
//!
//! Both are partial writes that have seen the whole record, so invariant V17 applies. A row of counters has all its cells
//! in the cell map. `design/decisions/available-counters.md` has the argument.

use super::cell_map::{CellMap, DottedCell};
use super::set::SiblingSet;
use crate::codec::DecodeError;
use crate::record::row::counter::{self, INCREMENT};
use crate::record::row::{AsRawCell, Row, RowCell};
use crate::record::value::{Origin, RecordValue};
use crate::schema::{ColumnId, TableDef};
use crate::time::{Hlc, Micros};
use crate::version::Dot;
use bytes::Bytes;
use smallvec::SmallVec;

/// The cells that one write adds.
type NewCells = SmallVec<RowCell, 2>;

/// Reason why an increment has changed nothing.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IncrementError {
    /// The value of the counter in this column would leave the range of 64 bits.
    #[error("overflow in column {0}")]
    Overflow(ColumnId),
    /// The record or an amount is malformed.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

impl SiblingSet {
    /// Applies the [increments](counter::increment) in `changes`: each replaces the share of the actor of `dot` by its new
    /// total, or begins a run. The caller must then cover `dot` with a version vector entry.
    ///
    /// Invariant V18: the caller must be that actor, and this set must have all its earlier writes of the row.
    ///
    /// # Errors
    ///
    /// Fails if a value would overflow, or the cell map or an amount is malformed. The set is then unchanged.
    pub fn increment(
        &mut self,
        table: &TableDef,
        (dot, written): (Dot, Hlc),
        changes: &Row,
    ) -> Result<(), IncrementError> {
        self.replace_cells(table, dot, RecordValue::stamp(written, None), |cells| {
            let mut new = NewCells::new();
            for RowCell { column, path, value, .. } in changes.cells() {
                if is_key(table, *column) {
                    // The path is the written form of a clustering value.
                    cells.retain(|old| old.cell.column != *column);
                    new.push(new_cell(*column, path.clone(), written, None));
                } else if path == INCREMENT {
                    let amount = value.data.as_deref().and_then(counter::decode_number);
                    let amount = amount.ok_or(DecodeError { what: "amount of an increment", offset: 0 })?;
                    let (path, total) = continue_run(cells, *column, dot, amount)?;
                    new.push(new_cell(*column, path, written, Some(counter::encode_number(total))));
                }
            }
            Ok(new)
        })
    }

    /// Deletes the columns that meet the predicate: replaces each share by an offset, and removes the earlier offsets of
    /// its actor. The caller must then cover `dot`.
    ///
    /// Invariant V19: `dot` must be detached, so that no later write covers it without having its offsets.
    ///
    /// # Errors
    ///
    /// Fails if the cell map is malformed. The set is then unchanged.
    pub fn delete_counters(
        &mut self,
        table: &TableDef,
        (dot, written): (Dot, Hlc),
        is_deleted: impl Fn(ColumnId) -> bool,
    ) -> Result<(), DecodeError> {
        // Invariant R8: the stamp counts as a deletion.
        self.replace_cells(table, dot, RecordValue::stamp(written, Some(Micros(0))), |cells| {
            let (mut offsets, mut actors) = (NewCells::new(), Vec::new());
            for DottedCell { dot, cell, .. } in cells.iter().filter(|old| is_deleted(old.cell.column)) {
                if let Some(total) = cell.value.data {
                    let path = counter::offset_path(cell.path, *dot, total);
                    offsets.push(new_cell(cell.column, path, written, None));
                    actors.push((cell.column, counter::actor_of(cell.path)));
                }
            }

            // The cells are sorted, and so are `actors`. Another actor may be continuing the run of its offset.
            cells.retain(|DottedCell { cell, .. }| {
                !is_deleted(cell.column)
                    || !is_key(table, cell.column)
                        && actors.binary_search(&(cell.column, counter::actor_of(cell.path))).is_err()
            });
            Ok(offsets)
        })
    }

    /// Returns whether a counter of the row has a value.
    pub fn has_shares(&self) -> bool {
        self.stored_rows().any(|row| row.expires.is_none())
    }

    /// Applies the write `dot`, which has seen all others. `change` removes cells, and returns those to add.
    fn replace_cells<E: From<DecodeError>>(
        &mut self,
        table: &TableDef,
        dot: Dot,
        stamp: RecordValue,
        change: impl FnOnce(&mut Vec<DottedCell<'_>>) -> Result<NewCells, E>,
    ) -> Result<(), E> {
        let map = {
            let mut cells = self.mapped()?;
            cells.retain(|old| !table.columns.is_dropped(old.cell.column));
            let new = change(&mut cells)?;
            cells.extend(new.iter().map(|cell| DottedCell::new(dot, cell.as_raw())));
            cells.sort_by(DottedCell::order);
            CellMap::of(&cells)
        };
        self.map = map;
        self.values.clear();
        self.values.push((dot, stamp));
        Ok(())
    }
}

/// Removes the share of the actor of `dot` from a column, and returns the path and total of the share that replaces it.
fn continue_run(
    cells: &mut Vec<DottedCell<'_>>,
    column: ColumnId,
    dot: Dot,
    amount: i64,
) -> Result<(Bytes, i64), IncrementError> {
    let of_column = cells.iter().map(|old| old.cell).filter(|cell| cell.column == column);
    let value = counter::value(of_column.map(|cell| (cell.path, cell.value.data)));
    value.unwrap_or(0).checked_add(amount).ok_or(IncrementError::Overflow(column))?;

    let is_own = |old: &DottedCell<'_>| {
        old.cell.column == column && old.dot.actor == dot.actor && old.cell.value.data.is_some()
    };
    let Some(at) = cells.iter().position(is_own) else { return Ok((counter::share_path(dot), amount)) };
    let share = cells.remove(at).cell;
    let total = share.value.data.and_then(counter::decode_number);
    let total = total.ok_or(DecodeError { what: "total of a counter", offset: 0 })?;
    Ok((Bytes::copy_from_slice(share.path), total.wrapping_add(amount)))
}

fn new_cell(column: ColumnId, path: Bytes, written: Hlc, data: Option<Bytes>) -> RowCell {
    RowCell { column, path, origin: Origin::Client, value: RecordValue { written, expires: None, data } }
}

fn is_key(table: &TableDef, column: ColumnId) -> bool {
    table.column_by_id(column).is_some_and(|column| column.kind.is_key())
}
