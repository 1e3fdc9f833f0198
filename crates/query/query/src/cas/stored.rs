//! The rows on which a conditional write is evaluated.

use crate::error::QueryError;
use crate::row_state::{RowDigest, RowState};
use crate::select::row::{LiveCells, RowDecoder, cell_value, corrupt_record};
use bytes::Bytes;
use dunlin_cql::limits::CONDITION_BYTES_MAX;
use dunlin_types::partition::key::{STATICS, is_row};
use dunlin_types::record::row::Row;
use dunlin_types::schema::{ColumnDef, ColumnId};
use dunlin_types::{Context, ErrorCode, Micros, Record, TableDef};
use smallvec::SmallVec;
use std::cell::Cell;

/// The rows that the proposer has read. They are decoded on demand, within a limit on the total work.
pub(super) struct StoredRows<'a> {
    pub table: &'a TableDef,
    /// Time by which TTLs are evaluated.
    pub now: Micros,
    current: Option<&'a Record>,
    /// See [`RowDecoder::reduces`].
    reduces: bool,
    bytes_left: Cell<usize>,
}

impl<'a> StoredRows<'a> {
    pub fn new(
        table: &'a TableDef,
        current: Option<&'a Record>,
        now: Micros,
        reduces: bool,
    ) -> StoredRows<'a> {
        StoredRows { table, now, current, reduces, bytes_left: Cell::new(CONDITION_BYTES_MAX) }
    }

    /// Looks up a column that the statement reads. The proposer's schema is never older than the statement's.
    pub fn column(&self, id: ColumnId) -> Result<&'a ColumnDef, QueryError> {
        let dropped =
            || QueryError::not_applied(ErrorCode::Invalid, "a column of the statement has been dropped");
        self.table.column_by_id(id).ok_or_else(dropped)
    }

    /// Returns the key suffixes of the rows other than the static row, in ascending order. They need not be live.
    pub fn suffixes(&self) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let members = if let Some(Record::Bundle(bundle)) = self.current { bundle.members() } else { &[] };
        members.iter().map(|(suffix, _)| suffix).filter(|suffix| is_row(suffix))
    }

    fn record(&self, suffix: &[u8]) -> Option<&'a Record> {
        match self.current? {
            Record::Bundle(bundle) => bundle.get(suffix),
            record => suffix.is_empty().then_some(record),
        }
    }

    fn has_live_row(&self) -> bool {
        let mut rows = self.suffixes().filter_map(|suffix| self.record(suffix));
        rows.any(|row| row.combined_row(self.now).is_ok_and(|row| row.is_visible(self.now)))
    }

    /// Returns the live siblings of a row, as a read by the same client shows them.
    pub fn versions(&self, suffix: &[u8]) -> Result<SmallVec<LiveCells, 1>, QueryError> {
        let Some(record) = self.record(suffix).map(Record::to_bytes) else { return Ok(SmallVec::new()) };
        // Beside a row, reads in both protocols show only the latest static values.
        let reduces = self.reduces || suffix == [STATICS] && self.has_live_row();
        let decoder = RowDecoder { table: self.table, now: self.now, needs_context: false, reduces };
        Ok(decoder.decode(&record, &record)?.versions)
    }

    /// Returns the digest that a read of a row would put in its context token.
    pub fn digest(&self, suffix: &[u8]) -> Result<RowDigest, QueryError> {
        let Some(record) = self.record(suffix) else { return Ok(RowDigest::default()) };
        Ok(RowState::of_record(self.table, record, self.now).map_err(corrupt_record)?.digest)
    }

    /// Returns the causal context that a read of a row would have.
    pub fn context(&self, suffix: &[u8]) -> Context {
        self.record(suffix).map_or_else(Context::new, |record| record.context())
    }

    /// Returns the row that a change builds on, with its siblings combined.
    pub fn combined(&self, suffix: &[u8]) -> Result<Row, QueryError> {
        self.record(suffix)
            .map_or(Ok(Row::default()), |record| record.combined_row(self.now))
            .map_err(corrupt_record)
    }

    /// Returns the cells of each sibling of a row.
    pub fn siblings(&self, suffix: &[u8]) -> Result<Vec<Row>, QueryError> {
        self.record(suffix)
            .map_or(Ok(Vec::new()), |record| record.sibling_rows(self.now))
            .map_err(corrupt_record)
    }

    /// Returns the value of a column in one sibling.
    pub fn value(&self, cells: &LiveCells, column: &ColumnDef) -> Result<Option<Bytes>, QueryError> {
        let cell = cells.get(column.id);
        self.charge(size_of::<Bytes>() + cell.and_then(|cell| cell.data.as_ref()).map_or(0, Bytes::len))?;
        Ok(cell.and_then(|cell| cell_value(column, cell, self.now)))
    }

    /// Counts work towards [`CONDITION_BYTES_MAX`].
    pub fn charge(&self, bytes: usize) -> Result<(), QueryError> {
        let left = self.bytes_left.get().checked_sub(bytes).ok_or_else(|| {
            let message =
                format!("the conditions and their result have more than {CONDITION_BYTES_MAX} bytes");
            QueryError::not_applied(ErrorCode::TooLarge, message + ": test fewer or smaller columns")
        })?;
        self.bytes_left.set(left);
        Ok(())
    }
}
