//! Decoded rows and their cells.

use super::encode::{AsRawCell, encode_cells, encode_record, encode_value};
use super::folded::FoldedRanges;
use super::merge::{apply_folded, reconcile, sort_unique};
use super::raw::{RawCell, RawRow};
use crate::codec::DecodeError;
use crate::record::value::{Origin, RawValue, RecordValue};
use crate::schema::{MARKER, TableDef};
use crate::time::{Hlc, Micros};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The value or tombstone of a column, or of one of its elements.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowCell {
    /// Column number, starting at 1; 0 is the row [`MARKER`].
    pub column: u16,
    /// Identifies an element within its column; empty for a simple cell and a collection tombstone.
    pub path: Bytes,
    /// Source of the cell's timestamp.
    pub origin: Origin,
    /// The cell's value or tombstone.
    pub value: RecordValue,
}

impl RowCell {
    /// Minimum size of an encoded element without its path and data: the flags and the length of the path.
    pub(crate) const OVERHEAD_BYTES_MIN: usize = 2;

    /// Returns whether the cell is an element that has a value, which may have expired.
    pub fn adds_element(&self) -> bool {
        !self.path.is_empty() && self.value.data.is_some()
    }

    /// Returns a lower bound of the cell's encoded size, in bytes.
    pub(crate) fn encoded_bytes_min(&self) -> usize {
        RowCell::OVERHEAD_BYTES_MIN + self.path.len() + self.value.data_bytes()
    }
}

/// Decoded row: its cells, cell tombstones and row tombstone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Row {
    /// Latest row tombstone. All cells are newer than it, except those written by a concurrent sibling.
    pub(super) deleted: Option<(Hlc, Origin)>,
    /// Cells, sorted by column and path.
    pub(super) cells: Vec<RowCell>,
    /// Deletions that replace the dead elements of folded collections. Siblings have none.
    pub(super) folded: FoldedRanges,
}

impl Row {
    /// Encodes the payload of a write to the given columns, which must be in ascending order; `None` deletes
    /// a cell. The cells take their timestamp, origin and expiry from the enclosing record.
    pub fn encode_write(cells: impl ExactSizeIterator<Item = (u16, Option<Bytes>)>) -> Bytes {
        encode_cells(Micros(0), Some(Micros(0)), &Vec::from_iter(cells)).data.unwrap_or_default()
    }

    /// Decodes the row stored in a record value of this origin.
    ///
    /// # Errors
    ///
    /// Fails if the payload is not a valid row.
    pub fn decode(origin: impl Into<Origin>, value: &RecordValue) -> Result<Row, DecodeError> {
        let mut raw = RawRow::open(RawValue::new(origin.into(), value))?;
        let mut cells = Vec::with_capacity(raw.remaining());
        let share = |part| value.data.as_ref().map_or_else(Bytes::new, |payload| payload.slice_ref(part));
        while let Some(RawCell { column, path, value }) = raw.next_cell()? {
            let RawValue { origin, written, expires, data } = value;
            let value = RecordValue { written, expires, data: data.map(share) };
            cells.push(RowCell { column, path: share(path), origin, value });
        }
        let mut folded = FoldedRanges::default();
        folded.merge_encoded(raw.unread())?;
        Ok(Row { deleted: raw.deleted, cells, folded })
    }

    /// Returns the cells and cell tombstones, sorted by column and path.
    pub fn cells(&self) -> &[RowCell] {
        &self.cells
    }

    /// Returns the cell or tombstone at a path, which is empty for a simple cell.
    pub fn find(&self, column: u16, path: &[u8]) -> Option<&RecordValue> {
        let at = self.cells.binary_search_by_key(&(column, path), |cell| (cell.column, &cell.path)).ok()?;
        Some(&self.cells[at].value)
    }

    /// Gives the cell tombstones of a client's write a [local deletion time](Origin::Backdated).
    pub fn set_local_deletion_time(&mut self, time: Micros) {
        for cell in self.cells.iter_mut().filter(|cell| cell.value.data.is_none()) {
            cell.origin = Origin::Backdated(time);
        }
    }

    /// Removes the cells for which `keep` returns `false`.
    pub fn retain(&mut self, keep: impl FnMut(&RowCell) -> bool) {
        self.cells.retain(keep);
    }

    /// Returns the number of cells that hold a value, excluding the row marker.
    pub fn value_count(&self) -> usize {
        let has_value = |cell: &&RowCell| cell.column != MARKER && cell.value.data.is_some();
        self.cells.iter().filter(has_value).count()
    }

    /// Merges another replica's row, cell by cell. Commutative, associative and idempotent.
    pub fn merge(&mut self, other: Row) {
        self.deleted = self.deleted.max(other.deleted);
        self.cells.extend(other.cells);
        self.folded.0.merge(&other.folded.0);
        reconcile(&mut self.cells, self.deleted);
        apply_folded(&mut self.cells, self.deleted, &mut self.folded);
    }

    /// Returns the row that deletes the `dead` elements of one column of this row, and the paths between them,
    /// but no element of `kept`. Both must be in ascending order.
    pub(crate) fn deletion_of(&self, column: u16, dead: &[&RowCell], kept: &[&RowCell]) -> Row {
        let written = self.fold_time(column, dead);
        let kept = kept.iter().filter(|cell| cell.value.written <= written).map(|cell| &cell.path[..]);
        Row { folded: FoldedRanges::around(column, kept, written), ..Row::default() }
    }

    /// Returns the time of the ranges that replace the `dead` elements of a column.
    pub(crate) fn fold_time(&self, column: u16, dead: &[&RowCell]) -> Hlc {
        // Not before an earlier fold, whose ranges then merge with the new ones.
        dead.iter().map(|cell| cell.value.written).chain(self.floor(column)).max().unwrap_or_default()
    }

    /// Returns the time up to which a column is folded, or is about to be. Its ranges may hide any element that is
    /// added with a timestamp at or below this floor.
    pub fn floor(&self, column: u16) -> Option<Hlc> {
        self.folded.floor_of(column)
    }

    /// Returns whether a fold of `other` may hide an element of this row that is live at `now`, although `other` has
    /// no tombstone for it.
    pub fn loses_elements_to(&self, other: &Row, now: Micros) -> bool {
        let mut live =
            self.cells.iter().filter(|cell| !cell.path.is_empty() && cell.value.visible(now).is_some());
        live.any(|RowCell { column, path, value, .. }| {
            let cleared = other.find(*column, &[]).map(|tombstone| tombstone.written);
            let deleted = cleared.max(other.deleted.map(|(at, _)| at));
            let written = Some(value.written);
            deleted < written && written <= other.floor(*column) && other.find(*column, path).is_none()
        })
    }

    /// Raises the [floor](Row::floor) of a column to at least `to`. This hides no element.
    pub fn raise_floor(&mut self, column: u16, to: Hlc) {
        self.folded.0.merge(&FoldedRanges::floor(column, to).0);
    }

    /// Removes the folded ranges and the floors. The row then no longer hides the elements that were folded.
    pub fn clear_folds(&mut self) {
        self.folded = FoldedRanges::default();
    }

    /// Adds the row marker to a row that has none.
    #[must_use]
    pub fn with_marker(mut self, marker: RowCell) -> Row {
        debug_assert!(marker.column == MARKER && self.find(MARKER, &[]).is_none(), "a row has one marker");
        self.cells.insert(0, marker);
        self
    }

    /// Returns the expiry of each value of a column, in the order of their paths.
    pub fn expiries_mut(&mut self, column: u16) -> impl Iterator<Item = &mut Option<Micros>> {
        let values =
            self.cells.iter_mut().filter(move |cell| cell.column == column && cell.value.data.is_some());
        values.map(|cell| &mut cell.value.expires)
    }

    /// Reduces sibling rows to one. Each place gets its latest value that is live at `now`, else its latest tombstone.
    /// Of concurrent assignments of a collection, only one is used.
    pub fn reduce(mut siblings: Vec<Row>, now: Micros) -> Row {
        if siblings.len() <= 1 {
            return siblings.pop().unwrap_or_default();
        }
        let columns = || siblings.iter().flat_map(|row| row.cells.chunk_by(|a, b| a.column == b.column));
        fn assignment(cells: &[RowCell]) -> Option<RawValue<'_>> {
            Some(cells[0].as_raw()).filter(|cell| cell.path.is_empty()).map(|cell| cell.value)
        }
        let rank = |cells| {
            let is_live = <[RowCell]>::iter(cells).any(|cell| cell.value.visible(now).is_some());
            (is_live, assignment(cells).map(RawValue::rank))
        };

        let mut latest: BTreeMap<u16, &[RowCell]> = BTreeMap::new();
        for cells in columns() {
            let best = latest.entry(cells[0].column).or_insert(cells);
            if rank(cells) > rank(best) {
                *best = cells;
            }
        }
        let shown = columns().filter(|cells| assignment(cells) == assignment(latest[&cells[0].column]));
        let mut cells: Vec<RowCell> = shown.flatten().cloned().collect();
        sort_unique(&mut cells, |new, old| (new.is_live(now), new.rank()) > (old.is_live(now), old.rank()));
        Row::of_sorted(cells)
    }

    /// Creates a row of cells that are sorted by column and path, with one in each place.
    pub(in crate::record) fn of_sorted(cells: Vec<RowCell>) -> Row {
        Row { cells, ..Row::default() }
    }

    pub(in crate::record) fn into_cells(self) -> Vec<RowCell> {
        self.cells
    }

    /// Returns the time and origin of the row tombstone.
    pub(in crate::record) fn deleted(&self) -> Option<(Hlc, Origin)> {
        self.deleted
    }

    /// Encodes the row under the timestamp and origin of its latest write.
    pub(in crate::record) fn to_latest(&self) -> (Origin, RecordValue) {
        encode_record(&self.cells, self.deleted, &self.folded)
    }

    /// Encodes the row as a sibling with this timestamp and origin. The value is never a tombstone.
    pub fn to_value(&self, written: Hlc, origin: impl Into<Origin>) -> RecordValue {
        encode_value(&self.cells, self.deleted, &self.folded, written, origin.into())
    }

    /// Returns a column's value at `now`, or `None` if it was never written, was deleted, or has expired.
    pub fn cell(&self, column: u16, now: Micros) -> Option<&RecordValue> {
        self.find(column, &[]).filter(|value| value.visible(now).is_some())
    }

    /// Returns whether a read of `table` at `now` shows the row.
    pub fn exists_in(&self, table: &TableDef, now: Micros) -> bool {
        self.cells.iter().any(|cell| cell.value.visible(now).is_some() && table.makes_row_exist(cell.column))
    }

    /// Returns whether the row has any live cell at `now`.
    pub fn is_visible(&self, now: Micros) -> bool {
        self.cells.iter().any(|cell| cell.value.visible(now).is_some())
    }

    /// Returns when the last value expires; the greatest time if one never does.
    pub fn end_of_life(&self) -> Micros {
        let values = self.cells.iter().filter(|cell| cell.value.data.is_some());
        values.map(|cell| cell.value.expires.unwrap_or(Micros(u64::MAX))).max().unwrap_or_default()
    }

    /// Returns mutable references to the cell values; their column numbers cannot be changed.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut RecordValue> {
        self.cells.iter_mut().map(|cell| &mut cell.value)
    }

    /// Returns this last_write_wins row without the data of the dropped columns.
    ///
    /// A value gets the rank of a trimmed one, and a collection tombstone the lowest origin. Neither then replaces a
    /// deletion with the same write time, so the result does not depend on which copies were merged first.
    pub(crate) fn without_dropped(&self, is_dropped: impl Fn(u16) -> bool) -> Row {
        let elements = self.cells.iter().filter(|cell| !cell.path.is_empty());
        let times = elements.map(|cell| (cell.column, cell.value.written)).chain(self.folded.column_times());
        let tombstones = times.filter(|(column, _)| is_dropped(*column)).map(|(column, written)| {
            let value = RecordValue::tombstone(written);
            RowCell { column, path: Bytes::new(), origin: Origin::Client, value }
        });
        let mut row = self.clone();
        row.merge(tombstones.collect());
        for RowCell { column, value, .. } in &mut row.cells {
            if is_dropped(*column) && value.data.take().is_some() {
                value.expires = Some(value.expires.unwrap_or_default());
            }
        }
        row
    }

    /// Returns the row of a sibling with this timestamp and origin, with one empty cell for each dropped column.
    ///
    /// That cell lives as long as the column's values did. A live sibling must not become purgeable: it may have
    /// arrived after the last repair, and the versions that it superseded would then return (invariant R8).
    pub(crate) fn with_dropped_emptied(
        &self,
        is_dropped: impl Fn(u16) -> bool,
        written: Hlc,
        origin: Origin,
    ) -> Row {
        let mut cells = Vec::with_capacity(self.cells.len());
        for of_column in self.cells.chunk_by(|a, b| a.column == b.column) {
            let column = of_column[0].column;
            if !is_dropped(column) {
                cells.extend_from_slice(of_column);
                continue;
            }
            let values =
                of_column.iter().map(|cell| cell.as_raw().value).filter(|value| !value.is_deletion());
            let last =
                values.max_by_key(|value| (value.expires.is_none(), value.expires, value.data.is_some()));
            let (expires, data) = last.map_or((None, None), |last| (last.expires, last.data));
            let value = RecordValue { written, expires, data: data.map(|_| Bytes::new()) };
            cells.push(RowCell { column, path: Bytes::new(), origin, value });
        }
        Row { deleted: self.deleted, cells, folded: self.folded.clone() }
    }

    /// Removes the cells and the row tombstone that are not later than `deleted`. Returns whether any remain.
    pub(crate) fn retain_after(&mut self, deleted: Hlc) -> bool {
        self.deleted = self.deleted.filter(|(at, _)| *at > deleted);
        self.cells.retain(|cell| cell.value.written > deleted);
        self.folded.retain_after(|_| Some(deleted));
        self.deleted.is_some() || !self.cells.is_empty() || !self.folded.0.is_empty()
    }
}

/// Merges cells that are given in any order.
impl FromIterator<RowCell> for Row {
    fn from_iter<I: IntoIterator<Item = RowCell>>(cells: I) -> Row {
        let mut cells = Vec::from_iter(cells);
        reconcile(&mut cells, None);
        Row { cells, ..Row::default() }
    }
}

impl AsRawCell for RowCell {
    #[inline]
    fn as_raw(&self) -> RawCell<'_> {
        RawCell { column: self.column, path: &self.path, value: RawValue::new(self.origin, &self.value) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HostId;
    use crate::record::LwwRecord;
    use proptest::prelude::*;

    fn host(n: u8) -> HostId {
        HostId([n; 16])
    }

    /// Generates a decoded write to some columns, or a row tombstone.
    fn written() -> impl Strategy<Value = Row> {
        let cells = prop::collection::btree_map(0u16..4, prop::option::of(0u8..3), 1..4);
        (prop::option::weighted(0.8, cells), 1u64..6, 1u8..4, prop::option::of(3u64..9)).prop_map(
            |(cells, written, from, expires)| {
                let cells = cells.map(|cells| {
                    let cells: Vec<_> = cells
                        .into_iter()
                        .map(|(column, data)| (column, data.map(|d| vec![d].into())))
                        .collect();
                    Row::encode_write(cells.into_iter())
                });
                let value =
                    RecordValue { written: Micros(written), expires: expires.map(Micros), data: cells };
                Row::decode(host(from), &value).unwrap()
            },
        )
    }

    fn merged(rows: &[&Row]) -> Row {
        let mut all = Row::default();
        for row in rows {
            all.merge((*row).clone());
        }
        all
    }

    proptest! {
        #[test]
        fn rows_merge_in_any_order(a in written(), b in written(), c in written()) {
            let all = merged(&[&a, &b, &c]);
            prop_assert_eq!(&merged(&[&c, &a, &b]), &all);
            prop_assert_eq!(&merged(&[&merged(&[&a, &b]), &merged(&[&b, &c]), &all]), &all);
            let kept = LwwRecord::from_row(&all);
            prop_assert_eq!(&Row::decode(kept.origin, &kept.value).unwrap(), &all, "{:?}", kept);
            for now in (0..10).map(Micros) {
                let shows = kept.value.visible(now).is_some();
                let is_unexpired = |cell: &RowCell| cell.value.expires.is_some_and(|at| at > now);
                prop_assert_eq!(shows, all.is_visible(now) || all.cells.iter().any(is_unexpired), "at {}: {:?}", now.0, all);
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(data: Vec<u8>) {
            let value = RecordValue { written: Micros(1), expires: None, data: Some(data.into()) };
            let _ = Row::decode(host(1), &value);
        }
    }

    #[test]
    fn writes_to_different_columns_do_not_conflict() {
        let write = |at: u64, column: u16, data: &'static str| {
            let data = Row::encode_write([(column, Some(Bytes::from(data)))].into_iter());
            Row::decode(host(1), &RecordValue { written: Micros(at), expires: None, data: Some(data) })
                .unwrap()
        };
        let deleted =
            Row::decode(host(2), &RecordValue { written: Micros(5), expires: None, data: None }).unwrap();
        let row = merged(&[
            &write(7, 1, "new"),
            &deleted,
            &write(3, 2, "old"),
            &write(6, 2, "b"),
            &write(4, 1, "a"),
        ]);
        let shown = |column| row.cell(column, Micros(9)).and_then(|value| value.data.clone());
        assert_eq!((shown(1), shown(2), shown(3)), (Some("new".into()), Some("b".into()), None));
    }
}
