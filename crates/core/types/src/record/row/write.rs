//! Conversion of a client's changes into cells.

use super::cells::{Row, RowCell};
use super::list;
use super::merge::{reconcile, sort_unique};
use super::removals::RemovedPaths;
use crate::mutation::{ElementChange, ElementOperation};
use crate::record::value::{Origin, RecordValue};
use crate::time::{Hlc, Micros};
use bytes::Bytes;

impl RowCell {
    fn new(column: u16, path: Bytes, origin: Origin, mut value: RecordValue) -> RowCell {
        value.expires = value.expires.filter(|_| value.data.is_some());
        RowCell { column, path, origin, value }
    }

    fn from_element(
        change: &ElementChange,
        origin: Origin,
        written: Hlc,
        expires: Option<Micros>,
    ) -> RowCell {
        let (path, origin, data) = match change.operation.clone() {
            ElementOperation::Clear => (Bytes::new(), origin, None),
            ElementOperation::Set { path, data } => (path, origin, data),
            ElementOperation::AddToList { path, value } => (path, Origin::Unplaced, Some(value)),
        };
        RowCell::new(change.column, path, origin, RecordValue { written, expires, data })
    }
}

impl Row {
    /// Returns the row that one write sets. `cells` must be in ascending order of column; `None` deletes a cell.
    pub fn from_cells(
        origin: Origin,
        written: Hlc,
        expires: Option<Micros>,
        cells: &[(u16, Option<Bytes>)],
    ) -> Row {
        let cell = |(column, data)| {
            RowCell::new(column, Bytes::new(), origin, RecordValue { written, expires, data })
        };
        Row { cells: cells.iter().cloned().map(cell).collect(), ..Row::default() }
    }

    /// Adds the elements of a write to a `last_write_wins` table.
    pub fn add_elements(
        &mut self,
        origin: Origin,
        written: Hlc,
        expires: Option<Micros>,
        elements: &[ElementChange],
    ) {
        if elements.is_empty() {
            return;
        }
        let is_clear = |change: &ElementChange| change.operation == ElementOperation::Clear;
        // Nothing precedes timestamp zero, but a row without cells would be a row tombstone.
        let clears = written > Micros(0) || (self.cells.is_empty() && elements.iter().all(is_clear));
        self.cells.extend(elements.iter().filter(|change| clears || !is_clear(change)).map(|change| {
            let written = Micros(written.0.saturating_sub(is_clear(change).into()));
            RowCell::from_element(change, origin, written, expires)
        }));
        self.place_list_elements(origin);
        reconcile(&mut self.cells, self.deleted);
    }

    /// Returns the cells that successive writes to a `siblings` table leave, given the last write first. They all
    /// have timestamp zero until the write gets its version.
    pub fn from_writes<'a>(
        last_first: impl Iterator<Item = (&'a [(u16, Option<Bytes>)], &'a [ElementChange], Option<Micros>)>,
    ) -> Row {
        let mut all = Vec::new();
        let mut removed = RemovedPaths::default();
        let mut writes = last_first.peekable();
        while let Some((columns, elements, expires)) = writes.next() {
            let mut cells = Row::from_cells(Origin::Client, Micros(0), expires, columns).cells;
            let kept = elements.iter().filter(|change| !removed.cover(change.column, change.parts().0));
            cells
                .extend(kept.map(|change| RowCell::from_element(change, Origin::Client, Micros(0), expires)));
            sort_unique(&mut cells, |new, old| new.rank() > old.rank());

            if writes.peek().is_some() {
                let removals = elements.iter().filter(|change| change.parts().1.is_none());
                removed.extend(removals.map(|change| (change.column, change.parts().0)));
                removed.extend(columns.iter().map(|(column, _)| (*column, &[][..])));
            } else if all.is_empty() {
                return Row { cells, ..Row::default() };
            }
            all.append(&mut cells);
        }

        // Among the cells of one column and path the first stays, which is that of the last write.
        sort_unique(&mut all, |_, _| false);
        Row { cells: all, ..Row::default() }
    }

    /// Gives new list elements their sort keys, and the origin of their write.
    pub(in crate::record) fn place_list_elements(&mut self, origin: Origin) {
        for RowCell { path, origin: own, value, .. } in &mut self.cells {
            if *own == Origin::Unplaced && !path.is_empty() {
                let sort_key = list::sort_key(path, value.written);
                value.data = value.data.as_ref().map(|element| list::join(&sort_key, element));
                *own = origin;
            }
        }
    }
}
