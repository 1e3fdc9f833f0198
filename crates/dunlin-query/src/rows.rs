//! Construction of `SELECT` results from stored records.

use crate::diagnostics::StatementDiagnostics;
use crate::error::QueryError;
use crate::latest::{SiblingConflicts, latest};
use crate::result::QueryRows;
use crate::services::ClientServices;
use bytes::Bytes;
use dunlin_cql::operation::{Projection, Selector, SiblingRows};
use dunlin_cql::reply::key_cell;
use dunlin_cql::{ReplyCell, value};
use dunlin_types::codec::DecodeError;
use dunlin_types::record::VisibleValues;
use dunlin_types::row::{Row, visible_siblings};
use dunlin_types::schema::ColumnType;
use dunlin_types::trim::ValueKind;
use dunlin_types::{
    Context, ErrorCode, HostId, Key, Micros, Record, RecordBytes, RecordValue, TableDef, Token,
};

/// Accumulates the rows or the row count of a `SELECT` result.
pub(crate) struct SelectResultBuilder<'a> {
    services: &'a ClientServices,
    table: &'a TableDef,
    projection: &'a Projection,
    siblings: SiblingRows,
    conflicts: SiblingConflicts,
    now: Micros,
    rows: Vec<Vec<ReplyCell>>,
    count: u64,
}

impl<'a> SelectResultBuilder<'a> {
    pub fn new(
        services: &'a ClientServices,
        table: &'a TableDef,
        projection: &'a Projection,
        siblings: SiblingRows,
    ) -> SelectResultBuilder<'a> {
        SelectResultBuilder {
            services,
            table,
            projection,
            siblings,
            conflicts: SiblingConflicts::default(),
            now: services.runtime().wall(),
            rows: Vec::new(),
            count: 0,
        }
    }

    /// Returns a record's causal context, if the result needs it, and its live (not deleted or expired)
    /// values.
    ///
    /// # Errors
    ///
    /// Fails if the record cannot be decoded.
    pub fn open(&mut self, record: RecordBytes) -> Result<(Context, VisibleValues), DecodeError> {
        let (has_cells, reduces) =
            (self.table.value_kind == ValueKind::Row, self.siblings == SiblingRows::Latest);
        let needs_context = self.projection.shows_context() || self.siblings == SiblingRows::AllWithContext;
        // Only a context and the merging of siblings need the whole record.
        if !(needs_context || (has_cells || reduces) && record.has_siblings()?) {
            let mut values = record.into_visible(self.now)?;
            if has_cells {
                retain_visible_rows(&mut values, self.now);
            }
            return Ok((Context::new(), values));
        }
        let record = record.decode()?;
        let mut values = match &record {
            Record::Siblings(set) if has_cells => visible_siblings(set, self.now),
            _ => record.visible(self.now).into_iter().cloned().collect(),
        };
        let reduced = (reduces && values.len() > 1).then(|| latest(self.table, &record, &values, self.now));
        if has_cells {
            retain_visible_rows(&mut values, self.now);
        }
        if let Some(reduced) = reduced.filter(|_| values.len() > 1) {
            self.conflicts.add(values.len());
            values = reduced.into_iter().collect();
        }
        Ok((if needs_context { record.context() } else { Context::new() }, values))
    }

    /// Adds a scanned entry. Returns its approximate size in memory in bytes, or `None` if it has no visible
    /// value. The size includes the cells, which are larger than small values.
    ///
    /// # Errors
    ///
    /// Fails if the record cannot be decoded.
    pub fn add_entry(
        &mut self,
        key: &Key,
        token: Token,
        record: RecordBytes,
    ) -> Result<Option<usize>, DecodeError> {
        let (context, values) = self.open(record)?;
        let bytes = bytes_of(&values);
        let cells = match self.projection {
            Projection::Rows(shown) => values.len() * shown.len() * size_of::<ReplyCell>(),
            Projection::Count(_) => 0,
        };
        let added = self.add_values(key, Some(token), &values, &context);
        Ok(added.then(|| key.as_bytes().len() + bytes + cells))
    }

    /// Adds the rows of a key. Returns false if it has none.
    pub fn add_values(
        &mut self,
        key: &Key,
        token: Option<Token>,
        values: &[RecordValue],
        context: &Context,
    ) -> bool {
        if let Projection::Rows(shown) = self.projection {
            let rows = ResultRowBuilder { services: self.services, table: self.table, shown, now: self.now };
            let services = self.services;
            let token = || {
                token.or_else(|| services.view().read_layout().map(|layout| layout.token(&self.table, key)))
            };
            rows.add(key, token, values, context, &mut self.rows);
        }
        self.count += values.len() as u64;
        !values.is_empty()
    }

    /// Builds the result from the accumulated rows or count, and warns if siblings were reduced to one row.
    ///
    /// # Errors
    ///
    /// Fails if a selected function cannot be applied to a value.
    pub fn finish(
        mut self,
        is_point_read: bool,
        diagnostics: &mut StatementDiagnostics,
    ) -> Result<QueryRows, QueryError> {
        let rows = match self.projection {
            Projection::Count(name) => {
                let count = Bytes::copy_from_slice(&self.count.to_be_bytes());
                QueryRows::new(vec![name.clone()], vec![vec![ReplyCell::Value(ColumnType::Bigint, count)]])
            }
            Projection::Rows(shown) => {
                convert(shown, &mut self.rows)
                    .map_err(|error| QueryError::not_applied(ErrorCode::Invalid, error.to_string()))?;
                QueryRows::new(shown.iter().map(|(_, name)| name.clone()).collect(), self.rows)
            }
        };
        diagnostics.warnings.extend(self.conflicts.warning(is_point_read));
        Ok(rows)
    }
}

/// Returns the error for a record that passed its checksum but cannot be decoded, read from a single
/// replica.
pub(crate) fn corrupt_record(error: DecodeError) -> QueryError {
    QueryError::not_applied(
        ErrorCode::ReadFailure,
        format!("corrupt record: cannot decode the data stored for a key: {error}"),
    )
}

/// Builds the cells of result rows from stored values.
struct ResultRowBuilder<'a> {
    services: &'a ClientServices,
    table: &'a TableDef,
    shown: &'a [(Selector, String)],
    now: Micros,
}

impl ResultRowBuilder<'_> {
    /// Appends one row for each value of a key.
    fn add(
        &self,
        key: &Key,
        token: impl FnOnce() -> Option<Token>,
        values: &[RecordValue],
        context: &Context,
        out: &mut Vec<Vec<ReplyCell>>,
    ) {
        let Some((last, others)) = values.split_last() else { return };
        let mut first = Vec::with_capacity(self.shown.len());
        // Compute the cells that all rows of a key share only once.
        let mut token = Some(token);
        for (show, _) in self.shown {
            first.push(match show {
                Selector::Key | Selector::KeyAs(_) => {
                    key_cell(&self.table.partition_key()[0].ty, key.bytes())
                }
                Selector::Token => {
                    token.take().and_then(|token| token()).map_or(ReplyCell::Null, ReplyCell::Token)
                }
                Selector::Context => self.context(key, context),
                Selector::Value(_) | Selector::ValueAs(..) | Selector::Ttl(_) | Selector::WriteTime(_) => {
                    ReplyCell::Null
                }
            });
        }
        for value in others {
            out.push(self.row(first.clone(), value));
        }
        out.push(self.row(first, last));
    }

    fn row(&self, mut row: Vec<ReplyCell>, value: &RecordValue) -> Vec<ReplyCell> {
        let opened = (self.table.value_kind == ValueKind::Row)
            .then_some(value)
            .and_then(|value| Row::decode(PLACEHOLDER_HOST, value).ok());
        let of = |number: u16| match &opened {
            Some(row) => row.cell(number, self.now),
            None => Some(value),
        };
        for (cell, (show, _)) in row.iter_mut().zip(self.shown) {
            let shown = match show {
                Selector::Value(number) | Selector::ValueAs(number, _) => {
                    let data = of(*number).and_then(|value| value.data.clone());
                    data.zip(self.table.column_by_id(*number))
                        .map(|(data, column)| ReplyCell::Value(column.ty.clone(), data))
                }
                Selector::Ttl(number) => {
                    let expires = of(*number).and_then(|value| value.expires);
                    expires.map(|at| ReplyCell::Seconds(seconds_left(at, self.now)))
                }
                Selector::WriteTime(0) => Some(ReplyCell::WriteTime(value.written)),
                Selector::WriteTime(number) => of(*number).map(|value| ReplyCell::WriteTime(value.written)),
                Selector::Key | Selector::KeyAs(_) | Selector::Token | Selector::Context => continue,
            };
            *cell = shown.unwrap_or(ReplyCell::Null);
        }
        row
    }

    fn context(&self, key: &Key, context: &Context) -> ReplyCell {
        self.services.seal_context(self.table, key, context).map_or(ReplyCell::Null, ReplyCell::text)
    }
}

/// Applies the selected functions to the cells of their columns.
fn convert(shown: &[(Selector, String)], rows: &mut [Vec<ReplyCell>]) -> Result<(), value::TypeError> {
    for (at, (show, _)) in shown.iter().enumerate() {
        let (Selector::KeyAs(function) | Selector::ValueAs(_, function)) = show else { continue };
        for row in &mut *rows {
            if let ReplyCell::Value(of, bytes) = &row[at] {
                row[at] =
                    ReplyCell::Value(function.result_type().clone(), function.apply(of, bytes.clone())?);
            }
        }
    }
    Ok(())
}

/// Returns the total size of the values in bytes.
pub(crate) fn bytes_of(values: &[RecordValue]) -> usize {
    values.iter().filter_map(|value| value.data.as_ref()).map(Bytes::len).sum()
}

fn seconds_left(at: Micros, now: Micros) -> u64 {
    at.0.saturating_sub(now.0).div_ceil(1_000_000)
}

/// Placeholder host id for decoding rows: results do not show which node coordinated a write.
const PLACEHOLDER_HOST: HostId = HostId([0; 16]);

/// For a multi-column table, removes the siblings whose row is deleted or expired at `now`, and those whose
/// cells duplicate another sibling's.
fn retain_visible_rows(values: &mut VisibleValues, now: Micros) {
    let mut rows: Vec<Row> = Vec::new();
    values.retain(|value| {
        let row = Row::decode(PLACEHOLDER_HOST, value).ok().filter(|row| row.is_visible(now));
        let row = row.filter(|row| !rows.iter().any(|shown| shown.has_same_visible_cells(row, now)));
        let shows = row.is_some();
        rows.extend(row);
        shows
    });
}
