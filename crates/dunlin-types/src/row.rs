//! Rows: the cells stored under one primary key.
//!
//! Each cell carries the timestamp and host of its own write, so replicas merge a row cell by cell and writes
//! to different columns do not conflict. A row tombstone deletes all cells whose timestamp is not later than
//! its own. The row is encoded as the payload of the record's value; cells omit the timestamp, host and
//! expiry when they equal those of the record.

mod raw;
mod siblings;

pub use raw::{RawRow, RawValue};
pub use siblings::sibling_rows;

use crate::codec::{DecodeError, put_bytes, put_varint};
use crate::host::HostId;
use crate::record::{LwwRecord, RecordValue, rank};
use crate::time::{Hlc, Micros};
use bytes::Bytes;
use raw::flags;

/// Column number of the row marker, a cell that keeps a row alive when it has no other cells. `INSERT` writes
/// it; `UPDATE` does not.
pub const MARKER: u16 = 0;

/// Column of a plain value, which is the compact encoding of a write of the row marker and this column.
pub const PLAIN_COLUMN: u16 = 1;

/// One column's value or tombstone within a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowCell {
    /// Column number, starting at 1; 0 is the row [`MARKER`].
    pub column: u16,
    /// The cell's value and the node that coordinated its write.
    pub latest: LwwRecord,
}

/// Decoded row: its cells, cell tombstones and row tombstone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Row {
    /// Latest row tombstone. All cells are newer than it, except those written by a concurrent sibling.
    deleted: Option<(Hlc, HostId)>,
    /// Cells, sorted by column number.
    cells: Vec<RowCell>,
}

impl Row {
    /// Encodes the payload of a write to the given columns, which must be in ascending order; `None` deletes
    /// a cell. The cells take their timestamp, host and expiry from the enclosing record.
    pub fn encode_write(cells: impl ExactSizeIterator<Item = (u16, Option<Bytes>)>) -> Bytes {
        let mut out = Vec::with_capacity(64);
        // Zero means that there is no row tombstone.
        put_varint(&mut out, 0);
        put_varint(&mut out, cells.len() as u64);
        for (column, data) in cells {
            put_varint(&mut out, column.into());
            match data {
                Some(data) => {
                    out.push(flags::DATA | flags::EXPIRES);
                    put_bytes(&mut out, &data);
                }
                None => out.push(0),
            }
        }
        out.into()
    }

    /// Decodes the row stored in a record value that was written through `host`.
    ///
    /// # Errors
    ///
    /// Fails if the payload is not a valid row.
    pub fn decode(host: HostId, value: &RecordValue) -> Result<Row, DecodeError> {
        let RecordValue { written, expires, data: payload } = value;
        let mut raw =
            RawRow::open(RawValue { host, written: *written, expires: *expires, data: payload.as_deref() })?;
        let mut cells = Vec::with_capacity(raw.remaining());
        while let Some((column, RawValue { host, written, expires, data })) = raw.next_cell()? {
            let data = payload.as_ref().zip(data).map(|(payload, data)| payload.slice_ref(data));
            cells.push(RowCell {
                column,
                latest: LwwRecord::new(host, RecordValue { written, expires, data }),
            });
        }
        Ok(Row { deleted: raw.deleted, cells })
    }

    /// Returns the row that a plain value stands for: a write of the marker and [`PLAIN_COLUMN`]. A plain
    /// tombstone deletes just these two cells, so that merging before or after the conversion is the same.
    pub fn from_plain(host: HostId, value: &RecordValue) -> Row {
        let cell =
            |column, data| RowCell { column, latest: LwwRecord::new(host, RecordValue { data, ..*value }) };
        let marker = value.data.as_ref().map(|_| Bytes::new());
        Row { deleted: None, cells: vec![cell(MARKER, marker), cell(PLAIN_COLUMN, value.data.clone())] }
    }

    /// Returns the cells and cell tombstones, sorted by column.
    pub fn cells(&self) -> &[RowCell] {
        &self.cells
    }

    /// Returns the row that one write sets. `cells` must be in ascending order of column; `None` deletes a cell.
    pub fn from_cells(
        host: HostId,
        written: Hlc,
        expires: Option<Micros>,
        cells: &[(u16, Option<Bytes>)],
    ) -> Row {
        let cell = |(column, data): &(u16, Option<Bytes>)| {
            let value =
                RecordValue { written, expires: expires.filter(|_| data.is_some()), data: data.clone() };
            RowCell { column: *column, latest: LwwRecord::new(host, value) }
        };
        Row { deleted: None, cells: cells.iter().map(cell).collect() }
    }

    /// Gives the cell tombstones of a client's write a [local deletion time](HostId::from_local_deletion_time).
    pub fn set_local_deletion_time(&mut self, time: Micros) {
        for cell in self.cells.iter_mut().filter(|cell| cell.latest.value.data.is_none()) {
            cell.latest.host = HostId::from_local_deletion_time(time);
        }
    }

    /// Removes the cells of the columns for which `keep` returns `false`.
    pub fn retain_columns(&mut self, keep: impl Fn(u16) -> bool) {
        self.cells.retain(|cell| keep(cell.column));
    }

    /// Returns the number of cells that hold a value, excluding the row marker.
    pub fn value_count(&self) -> usize {
        let has_value = |cell: &&RowCell| cell.column != MARKER && cell.latest.value.data.is_some();
        self.cells.iter().filter(has_value).count()
    }

    /// Merges another replica's row, cell by cell. Commutative, associative and idempotent.
    pub fn merge(&mut self, other: Row) {
        self.deleted = self.deleted.max(other.deleted);
        for cell in other.cells {
            match self.cells.binary_search_by_key(&cell.column, |mine| mine.column) {
                Ok(at) => {
                    if rank_of(&self.cells[at]) < rank_of(&cell) {
                        self.cells[at] = cell;
                    }
                }
                Err(at) => self.cells.insert(at, cell),
            }
        }
        if let Some((deleted, _)) = self.deleted {
            self.cells.retain(|cell| cell.latest.value.written > deleted);
        }
    }

    /// Inherits the deletion time of an earlier row, and its cells that this row does not have. The cells of
    /// this row must have been written later than everything in `earlier`.
    pub fn fill_from(&mut self, earlier: Row) {
        self.deleted = self.deleted.max(earlier.deleted);
        for cell in earlier.cells {
            if let Err(at) = self.cells.binary_search_by_key(&cell.column, |mine| mine.column) {
                self.cells.insert(at, cell);
            }
        }
    }

    /// Encodes the row canonically as a record value with its host. The value expires when the last cell
    /// does, and is a tombstone if the row has no cells.
    pub fn to_record(&self) -> LwwRecord {
        let of_cells = self.cells.iter().map(|cell| (cell.latest.value.written, cell.latest.host));
        let (written, host) = of_cells.chain(self.deleted).max().unwrap_or((Micros(0), HostId([0; 16])));
        if self.cells.is_empty() {
            return LwwRecord::new(host, RecordValue { written, expires: None, data: None });
        }
        // The values that were written with a backdated tombstone then need no time and host of their own.
        let host = if host.local_deletion_time() > Micros(0) { HostId::NONE } else { host };
        let expires = self.expires();
        let sizes = self.cells.iter().map(|cell| 8 + cell.latest.value.data.as_ref().map_or(0, Bytes::len));
        let mut out = Vec::with_capacity(32 + sizes.sum::<usize>());
        match self.deleted {
            None => put_varint(&mut out, 0),
            Some((at, host)) => {
                // Stored plus one, because zero means that there is no row tombstone.
                put_varint(&mut out, at.0 + 1);
                out.extend_from_slice(&host.0);
            }
        }
        put_varint(&mut out, self.cells.len() as u64);
        for RowCell { column, latest } in &self.cells {
            let value = &latest.value;
            let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
            let is_own = (value.written, latest.host) != (written, host);
            let own_expiry = value.expires.filter(|at| Some(*at) != expires);
            put_varint(&mut out, (*column).into());
            out.push(
                bit(value.data.is_some(), flags::DATA)
                    | bit(is_own, flags::OWN_WRITE)
                    | bit(value.expires.is_some(), flags::EXPIRES)
                    | bit(own_expiry.is_some(), flags::OWN_EXPIRY),
            );
            if is_own {
                put_varint(&mut out, value.written.0);
                out.extend_from_slice(&latest.host.0);
            }
            if let Some(at) = own_expiry {
                put_varint(&mut out, at.0);
            }
            if let Some(data) = &value.data {
                put_bytes(&mut out, data);
            }
        }
        LwwRecord::new(host, RecordValue { written, expires, data: Some(out.into()) })
    }

    /// Returns the time from which no cell is visible, or `None` if some cell never expires. Cell tombstones
    /// are never visible.
    fn expires(&self) -> Option<Micros> {
        let with_data = self.cells.iter().filter(|cell| cell.latest.value.data.is_some());
        let last = with_data.map(|cell| cell.latest.value.expires.unwrap_or(Micros(u64::MAX))).max();
        match last {
            None => Some(Micros(0)),
            Some(Micros(u64::MAX)) => None,
            last => last,
        }
    }

    /// Returns a column's value at `now`, or `None` if it was never written, was deleted, or has expired.
    pub fn cell(&self, column: u16, now: Micros) -> Option<&RecordValue> {
        let at = self.cells.binary_search_by_key(&column, |cell| cell.column).ok()?;
        let value = &self.cells[at].latest.value;
        value.visible(now).map(|_| value)
    }

    /// Returns whether the row has any live cell at `now`.
    pub fn is_visible(&self, now: Micros) -> bool {
        self.cells.iter().any(|cell| cell.latest.value.visible(now).is_some())
    }

    /// Returns whether both rows have the same visible cells at `now`.
    pub fn has_same_visible_cells(&self, other: &Row, now: Micros) -> bool {
        let visible_cells = |row: &Row| -> Vec<(u16, Bytes)> {
            let cells = row.cells.iter();
            cells.filter_map(|cell| Some((cell.column, cell.latest.value.visible(now)?.clone()))).collect()
        };
        visible_cells(self) == visible_cells(other)
    }

    /// Returns mutable references to the cell values; their column numbers cannot be changed.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut RecordValue> {
        self.cells.iter_mut().map(|cell| &mut cell.latest.value)
    }

    /// Removes the cells and the row tombstone that are not later than `deleted`. Returns whether any remain.
    pub(crate) fn retain_after(&mut self, deleted: Hlc) -> bool {
        self.deleted = self.deleted.filter(|(at, _)| *at > deleted);
        self.cells.retain(|cell| cell.latest.value.written > deleted);
        self.deleted.is_some() || !self.cells.is_empty()
    }
}

fn rank_of(cell: &RowCell) -> impl Ord + '_ {
    let LwwRecord { host, value, .. } = &cell.latest;
    rank(value.written, *host, value.data.as_deref(), value.expires)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn host(n: u8) -> HostId {
        HostId([n; 16])
    }

    /// Generates a decoded write to some columns, or a row tombstone.
    fn written() -> impl Strategy<Value = Row> {
        let cells = prop::collection::btree_map(0u16..4, prop::option::of(0u8..3), 1..4);
        (prop::option::weighted(0.8, cells), 1u64..6, 0u8..3, prop::option::of(3u64..9)).prop_map(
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
        rows.iter().for_each(|row| all.merge((*row).clone()));
        all
    }

    proptest! {
        #[test]
        fn rows_merge_in_any_order(a in written(), b in written(), c in written()) {
            let all = merged(&[&a, &b, &c]);
            prop_assert_eq!(&merged(&[&c, &a, &b]), &all);
            prop_assert_eq!(&merged(&[&merged(&[&a, &b]), &merged(&[&b, &c]), &all]), &all);
            let kept = all.to_record();
            prop_assert_eq!(&Row::decode(kept.host, &kept.value).unwrap(), &all, "{:?}", kept);
            for now in (0..10).map(Micros) {
                let shows = kept.value.visible(now).is_some();
                prop_assert_eq!(shows, all.is_visible(now), "at {}: {:?}", now.0, all);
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
