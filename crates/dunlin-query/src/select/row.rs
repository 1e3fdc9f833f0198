//! Decoding of stored records into the cells that a read returns.

use crate::error::QueryError;
use bytes::Bytes;
use dunlin_types::codec::DecodeError;
use dunlin_types::raw_record::{LwwView, only_sibling};
use dunlin_types::row::{MARKER, PLAIN_COLUMN, RawRow, RawValue, Row, sibling_rows};
use dunlin_types::schema::ColumnId;
use dunlin_types::{Context, ErrorCode, Hlc, Micros, Record, RecordValue, TableDef};
use smallvec::SmallVec;

/// The cells of one version of a row that are neither deleted nor expired, without the row marker.
#[derive(Default)]
pub(super) struct LiveCells(SmallVec<[(ColumnId, RecordValue); 2]>);

impl LiveCells {
    pub fn get(&self, column: ColumnId) -> Option<&RecordValue> {
        self.0.binary_search_by_key(&column, |cell| cell.0).ok().map(|at| &self.0[at].1)
    }

    pub fn written_max(&self) -> Option<Hlc> {
        self.0.iter().map(|(_, value)| value.written).max()
    }

    fn data(&self) -> impl Iterator<Item = (ColumnId, &Option<Bytes>)> {
        self.0.iter().map(|(column, value)| (*column, &value.data))
    }
}

/// A stored row as a read sees it.
#[derive(Default)]
pub(super) struct DecodedRow {
    /// Distinct live siblings; none if the row is deleted or has expired.
    pub versions: SmallVec<[LiveCells; 1]>,
    /// Number of siblings that were reduced to the single entry of `versions`, if there were several.
    pub reduced: usize,
    /// Causal context, if the result needs it.
    pub context: Option<Box<Context>>,
}

/// Settings with which one statement decodes records.
#[derive(Clone, Copy)]
pub(super) struct RowDecoder<'a> {
    pub table: &'a TableDef,
    pub now: Micros,
    pub needs_context: bool,
    /// Whether siblings are reduced to one row with the latest live cell of each column. That affects only the
    /// response: the stored siblings stay until a write supersedes them.
    pub reduces: bool,
}

impl RowDecoder<'_> {
    /// Decodes `record`, which is a part of `buffer`.
    pub fn decode(&self, buffer: &Bytes, record: &[u8]) -> Result<DecodedRow, DecodeError> {
        // Only a context and several siblings need the whole record decoded.
        let single = match LwwView::parse(record)? {
            None if !self.needs_context => only_sibling(record, self.table.value_kind)?,
            view => view,
        };
        let Some(view) = single else { return self.decode_siblings(&buffer.slice_ref(record)) };
        let mut row = DecodedRow::default();
        if let Some(cells) = self.cells_of_view(buffer, view)? {
            row.versions.push(cells);
        }
        Ok(row)
    }

    fn decode_siblings(&self, record: &Bytes) -> Result<DecodedRow, DecodeError> {
        let Record::Siblings(set) = Record::decode(record)? else {
            return Err(DecodeError { what: "record kind", offset: 0 });
        };
        let (mut row, mut latest) = (DecodedRow::default(), Row::default());
        for sibling in sibling_rows(&set, self.table.value_kind, self.now) {
            let Some(cells) = self.cells_of_row(&sibling) else { continue };
            if !row.versions.iter().any(|other| other.data().eq(cells.data())) {
                row.versions.push(cells);
            }
            if self.reduces {
                latest.combine(sibling, self.now);
            }
        }
        if self.reduces && row.versions.len() > 1 {
            row.reduced = row.versions.len();
            row.versions = self.cells_of_row(&latest).into_iter().collect();
        }
        row.context = self.needs_context.then(|| Box::new(set.seen().clone()));
        Ok(row)
    }

    fn cells_of_view(&self, buffer: &Bytes, view: LwwView<'_>) -> Result<Option<LiveCells>, DecodeError> {
        if !view.value.is_live(self.now) {
            return Ok(None);
        }
        let owned = |RawValue { written, expires, data, .. }| RecordValue {
            written,
            expires,
            data: data.map(|data| buffer.slice_ref(data)),
        };
        let (mut cells, mut exists) = (LiveCells::default(), false);
        if !view.is_row {
            cells.0.push((PLAIN_COLUMN, owned(view.value)));
            return Ok(Some(cells));
        }
        let mut row = RawRow::open(view.value)?;
        while let Some((column, cell)) = row.next_cell()? {
            if cell.is_live(self.now) {
                exists = exists || self.makes_row_exist(column);
                if column != MARKER {
                    cells.0.push((column, owned(cell)));
                }
            }
        }
        Ok(exists.then_some(cells))
    }

    fn cells_of_row(&self, row: &Row) -> Option<LiveCells> {
        let live = row.cells().iter().filter(|cell| cell.latest.value.visible(self.now).is_some());
        live.clone().any(|cell| self.makes_row_exist(cell.column)).then(|| {
            // Siblings that differ only in a dropped column must compare as equal.
            let defined = live.filter(|cell| self.table.column_by_id(cell.column).is_some());
            LiveCells(defined.map(|cell| (cell.column, cell.latest.value.clone())).collect())
        })
    }

    /// A cell of a dropped column does not count, nor one that keeps the written form of a clustering value.
    fn makes_row_exist(&self, column: ColumnId) -> bool {
        column == MARKER || self.table.column_by_id(column).is_some_and(|column| !column.kind.is_key())
    }
}

/// Returns the error for data that passed its checksum but cannot be decoded.
pub(super) fn corrupt_record(error: impl std::fmt::Display) -> QueryError {
    QueryError::not_applied(
        ErrorCode::ReadFailure,
        format!("corrupt record: cannot decode the data stored for a key: {error}"),
    )
}
