//! Conversion of a client's changes into cells.

use super::merge::{reconcile, sort_unique};
use super::{Row, RowCell};
use crate::host::HostId;
use crate::list;
use crate::mutation::{ElementChange, ElementOperation};
use crate::record::{LwwRecord, RecordValue};
use crate::time::{Hlc, Micros};
use bytes::Bytes;
use std::collections::BTreeSet;

/// Host that marks a new list element until its timestamp, and so its sort key, is known. It is never stored.
const UNPLACED: HostId = HostId([u8::MAX; 16]);

impl RowCell {
    fn new(column: u16, path: Bytes, host: HostId, mut value: RecordValue) -> RowCell {
        value.expires = value.expires.filter(|_| value.data.is_some());
        RowCell { column, path, latest: LwwRecord::new(host, value) }
    }

    fn from_element(change: &ElementChange, host: HostId, written: Hlc, expires: Option<Micros>) -> RowCell {
        let (path, host, data) = match change.operation.clone() {
            ElementOperation::Clear => (Bytes::new(), host, None),
            ElementOperation::Set { path, data } => (path, host, data),
            ElementOperation::AddToList { path, value } => (path, UNPLACED, Some(value)),
        };
        RowCell::new(change.column, path, host, RecordValue { written, expires, data })
    }
}

impl Row {
    /// Returns the row that one write sets. `cells` must be in ascending order of column; `None` deletes a cell.
    pub fn from_cells(
        host: HostId,
        written: Hlc,
        expires: Option<Micros>,
        cells: &[(u16, Option<Bytes>)],
    ) -> Row {
        let cell =
            |(column, data)| RowCell::new(column, Bytes::new(), host, RecordValue { written, expires, data });
        Row { cells: cells.iter().cloned().map(cell).collect(), ..Row::default() }
    }

    /// Adds the elements of a write to a `last_write_wins` table.
    pub fn add_elements(
        &mut self,
        host: HostId,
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
            RowCell::from_element(change, host, written, expires)
        }));
        self.place_list_elements(host);
        reconcile(&mut self.cells, self.deleted);
    }

    /// Returns the cells that successive writes to a `siblings` table leave, given the last write first. They all
    /// have timestamp zero until [`Row::inherit`] turns the row into a version.
    pub fn from_writes<'a>(
        last_first: impl Iterator<Item = (&'a [(u16, Option<Bytes>)], &'a [ElementChange], Option<Micros>)>,
    ) -> Row {
        let (mut all, mut cleared, mut writes) = (Vec::new(), BTreeSet::new(), last_first.peekable());
        while let Some((cells, elements, expires)) = writes.next() {
            let mut cells = Row::from_cells(HostId::NONE, Micros(0), expires, cells).cells;
            let kept = elements.iter().filter(|change| !cleared.contains(&change.column));
            cells.extend(kept.map(|change| RowCell::from_element(change, HostId::NONE, Micros(0), expires)));
            sort_unique(&mut cells, |new, old| new.rank() > old.rank());
            if writes.peek().is_some() {
                cleared.extend(cells.iter().filter(|cell| cell.path.is_empty()).map(|cell| cell.column));
            } else if all.is_empty() {
                return Row { cells, ..Row::default() };
            }
            all.append(&mut cells);
        }
        sort_unique(&mut all, |_, _| false);
        Row { cells: all, ..Row::default() }
    }

    /// Gives new list elements their sort keys, and the host of their write.
    pub(super) fn place_list_elements(&mut self, host: HostId) {
        for RowCell { path, latest, .. } in &mut self.cells {
            if latest.host == UNPLACED && !path.is_empty() {
                let sort_key = list::sort_key(path, latest.value.written);
                latest.value.data = latest.value.data.as_ref().map(|value| list::join(&sort_key, value));
                latest.host = host;
            }
        }
    }
}
