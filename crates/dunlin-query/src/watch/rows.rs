//! Conversion of a page of changes to result rows.

use crate::error::QueryError;
use crate::result::QueryRows;
use crate::select::row::{DecodedRow, LiveCells, RowDecoder, corrupt_record};
use crate::select::source::{PartitionSource, VersionSource};
use crate::select::{RECORDS_PER_YIELD, selector_failed, size_of_row, split};
use crate::services::ClientServices;
use bytes::Bytes;
use dunlin_cql::ReplyCell;
use dunlin_cql::operation::{SelectOperation, SiblingRows, WatchOperation};
use dunlin_cql::text::watch::{CHANGE_COLUMN, TOKEN_COLUMN, WatchChange};
use dunlin_cql::value::key::{KeyValues, clustering_intervals, clustering_values, partition_values};
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::STATICS;
use dunlin_types::schema::ColumnKind;
use dunlin_types::{ErrorCode, Key};
use dunlin_watch::{WatchEvent, WatchPage};

/// Returns the result for a page of changes. Its last row has the resume token.
pub(super) async fn of_page(
    services: &ClientServices,
    request: &WatchOperation,
    WatchPage { events, token, is_caught_up }: WatchPage,
) -> Result<QueryRows, QueryError> {
    let select = &request.select;
    let decoder = RowDecoder {
        table: &select.table,
        now: services.runtime().wall(),
        needs_context: select.projection.shows_context(),
        reduces: select.siblings == SiblingRows::Latest,
    };
    let mut result = ChangeRows { services, select, decoder, rows: Vec::new(), bytes: 0 };
    for (count, event) in (1..).zip(&events) {
        match event {
            WatchEvent::Reset => result.add_without_key(WatchChange::Reset, ReplyCell::Null),
            WatchEvent::Row { key, record } => result.add_record(key, record.bytes())?,
            WatchEvent::Clear { partition, bounds } => result.add_range_deletion(partition, bounds)?,
        }
        if count % RECORDS_PER_YIELD == 0 {
            services.runtime().yield_now().await;
        }
    }
    let page = request.is_paged.then(|| token.clone());
    let last = if is_caught_up { WatchChange::CaughtUp } else { WatchChange::More };
    result.add_without_key(last, ReplyCell::text(token));
    let selected = select.projection.columns().iter().map(|column| column.name.as_str());
    let headings = [CHANGE_COLUMN].into_iter().chain(selected).chain([TOKEN_COLUMN]);
    Ok(QueryRows { page, ..QueryRows::new(headings.map(str::to_owned).collect(), result.rows) })
}

/// Returns whether changes of static rows are part of the result.
fn selects_statics(select: &SelectOperation) -> bool {
    select.projection.selected().iter().any(|column| column.kind == ColumnKind::Static)
}

/// Returns the error for a poll that has to be planned again. Clients retry it on another node.
pub(super) fn outdated_schema() -> QueryError {
    QueryError::not_applied(
        ErrorCode::NotReady,
        "the definition of the watched table is changing; retry the statement",
    )
}

/// The result rows so far, and their size in memory.
struct ChangeRows<'a> {
    services: &'a ClientServices,
    select: &'a SelectOperation,
    decoder: RowDecoder<'a>,
    rows: Vec<Vec<ReplyCell>>,
    bytes: usize,
}

impl ChangeRows<'_> {
    fn add_without_key(&mut self, change: WatchChange, token: ReplyCell) {
        self.rows.push(result_row(
            change,
            vec![ReplyCell::Null; self.select.projection.columns().len()],
            token,
        ));
    }

    fn add_record(&mut self, key: &Key, record: &Bytes) -> Result<(), QueryError> {
        let mut row = self.decoder.decode(record, record, |_| true).map_err(corrupt_record)?;
        // Other nodes may have learned of a new column first. Its value would never be delivered again.
        if row.last_column > self.select.table.columns.last_id() {
            return Err(outdated_schema());
        }
        let (prefix, suffix) = split(&self.select.table, key);
        let clustering = match suffix {
            [STATICS] if !selects_statics(self.select) => return Ok(()),
            [] | [STATICS] => KeyValues::new(),
            _ => clustering_values(&self.select.table, &key.bytes().slice_ref(suffix))?,
        };
        // Only the key spells a decimal in the same way for all siblings and deletions of a row.
        for cells in &mut row.versions {
            cells.remove(self.select.table.clustering());
        }
        let change = if row.versions.is_empty() { WatchChange::Delete } else { WatchChange::Row };
        let partition = Key::new(key.bytes().slice_ref(prefix)).map_err(corrupt_record)?;
        self.add(change, &partition, suffix, &clustering, &row)
    }

    fn add_range_deletion(&mut self, partition: &Key, range: &KeyRange) -> Result<(), QueryError> {
        let absent = &DecodedRow::default();
        if range.contains(&[STATICS]) && selects_statics(self.select) {
            self.add(WatchChange::Delete, partition, &[STATICS], &[], absent)?;
        }
        for [lower, upper] in clustering_intervals(&self.select.table, range)? {
            let from = if lower.is_inclusive { WatchChange::ClearFrom } else { WatchChange::ClearAfter };
            let to = if upper.is_inclusive { WatchChange::ClearTo } else { WatchChange::ClearBefore };
            self.add(from, partition, &[], &lower.prefix, absent)?;
            self.add(to, partition, &[], &upper.prefix, absent)?;
        }
        Ok(())
    }

    /// Adds a result row for each sibling of `row`, or one with only the key if it has none.
    fn add(
        &mut self,
        change: WatchChange,
        key: &Key,
        suffix: &[u8],
        clustering: &[Bytes],
        row: &DecodedRow,
    ) -> Result<(), QueryError> {
        let table = self.decoder.table;
        let no_statics = DecodedRow::default();
        let no_cells = [LiveCells::default()];
        let values = partition_values(table, &key.bytes().slice_ref(table.partition_of(key.as_bytes())))?;
        let partition = &PartitionSource {
            services: self.services,
            table,
            now: self.decoder.now,
            key,
            values: &values,
            statics: if suffix == [STATICS] { row } else { &no_statics },
            has_absent_contexts: false,
        };
        // As in `SELECT`, a single row is returned whatever its size.
        let max = self.services.settings.unpaged_bytes;
        if self.bytes > max {
            let message = format!("result too large: the values exceed {max} bytes; use a lower LIMIT");
            return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
        }
        for cells in if row.versions.is_empty() { &no_cells[..] } else { &row.versions[..] } {
            let source = VersionSource { partition, suffix, clustering, row, cells };
            let selected = self.select.projection.row(&source).map_err(selector_failed)?;
            self.bytes += size_of_row(&selected);
            self.rows.push(result_row(change, selected, ReplyCell::Null));
        }
        Ok(())
    }
}

fn result_row(change: WatchChange, selected: Vec<ReplyCell>, token: ReplyCell) -> Vec<ReplyCell> {
    [ReplyCell::text(change.name())].into_iter().chain(selected).chain([token]).collect()
}
