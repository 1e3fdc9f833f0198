//! Execution of `WATCH`: one long poll for changes.
//!
//! The coordinator finds the changes, and [`result_of_page`] turns them into rows. A poll outlasts the checks that
//! precede every statement, so they are repeated whenever the cluster view changes, and before rows are returned.

use crate::error::QueryError;
use crate::logins::AuthenticatedUser;
use crate::replan::follow_truncation;
use crate::request_budget::{FREE_BYTES, Metering, RequestBudget};
use crate::result::QueryRows;
use crate::select::row::{DecodedRow, LiveCells, RowDecoder, corrupt_record};
use crate::select::source::PartitionSource;
use crate::select::{key_too_long, selector_failed, split, token_of};
use crate::services::ClientServices;
use crate::tracking::connected::ConnectedClient;
use bytes::Bytes;
use dunlin_cql::limits::TOKEN_TEXT_BYTES_MAX;
use dunlin_cql::syntax::statement::Since;
use dunlin_cql::text::watch::{CHANGE_COLUMN, TOKEN_COLUMN, WatchChange};
use dunlin_planner::expression::projection::Projection;
use dunlin_planner::operation::authorization::select_permission;
use dunlin_planner::operation::{Partitions, SelectOperation, SiblingRows, WatchOperation};
use dunlin_planner::value::key::{ClusteringValues, clustering_intervals, partition_values, round_position};
use dunlin_planner::{ResultCells, ResultColumn};
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::STATICS;
use dunlin_types::schema::ColumnKind;
use dunlin_types::watch::WatchScope;
use dunlin_types::{ErrorCode, Key, TableDef};
use dunlin_watch::{WatchEvent, WatchPage, WatchRequest, WatchStart};
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of a `WATCH` with its bound values, in bytes.
const WATCH_BYTES_MAX: usize = 2 * TOKEN_TEXT_BYTES_MAX;

/// Returns a poll's reservation to the budget for large statements, which waiting polls would otherwise exhaust.
/// Their memory is bounded by their number and by [`WATCH_BYTES_MAX`] instead.
pub(crate) fn release_memory(
    services: &ClientServices,
    budget: &mut RequestBudget,
) -> Result<(), QueryError> {
    if budget.release_text(services) > WATCH_BYTES_MAX {
        let message = format!("statement too large: the maximum for WATCH is {WATCH_BYTES_MAX} bytes");
        return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
    }
    Ok(())
}

/// Returns the next page of changes, as soon as there is one or when the statement's `WAIT` has passed.
pub(crate) async fn poll(
    metering: &Metering<'_>,
    request: &mut WatchOperation,
    client: &ConnectedClient,
    login: Option<&AuthenticatedUser>,
) -> Result<QueryRows, QueryError> {
    loop {
        let outcome = poll_once(metering, request, client, login).await;
        if outcome.is_ok() || !follow_truncation(metering.services, &mut request.select.table) {
            return outcome;
        }
    }
}

async fn poll_once(
    metering: &Metering<'_>,
    request: &WatchOperation,
    client: &ConnectedClient,
    login: Option<&AuthenticatedUser>,
) -> Result<QueryRows, QueryError> {
    let services = metering.services;
    let _permit = services.watch_polls.try_acquire().map_err(|_| {
        let message =
            "too many WATCH statements on this node (limits.watch_polls); use another node, or retry later";
        QueryError::overloaded(message, Duration::from_secs(1))
    })?;

    let select = &request.select;
    let is_current = || {
        if client.is_draining() {
            return Err(QueryError::stopping());
        }
        services.check_serving()?;
        services.authorize(login, || vec![select_permission(&select.table)])?;
        is_unchanged(services, &select.table)
    };

    // Only a poll with a token waits, so it can be abandoned at any time without losing its position.
    let token = if let Some(Since::Token(token)) = &request.since { Some(token) } else { None };
    let outcome = tokio::select! {
        biased;
        outcome = read_page(services, request) => Some(outcome),
        _ = services.coordinator.core().views.wait_until(|_| is_current() != Ok(true)) => None,
        () = client.closed(&**services.runtime()), if token.is_some() && !request.wait.is_zero() => None,
    };

    // Under an outdated definition, a page could advance the token past the values of a new column.
    let page = match (is_current()?, outcome, token) {
        (true, Some(outcome), _) => outcome?,
        (_, _, Some(token)) => WatchPage::new(Vec::new(), token.clone(), false),
        (_, _, None) => return Err(outdated_schema()),
    };
    metering.count_examined(page.events.len() as u64);
    let rows = shared_result(metering, select, &page).await?;
    let encoding = Some(page.encoding.clone());
    Ok(QueryRows { page: request.is_paged.then(|| page.token.clone()), encoding, ..rows })
}

/// The result for a page, and all else on which it depends.
struct SharedRows {
    inputs: (Arc<TableDef>, Projection, SiblingRows),
    rows: QueryRows,
}

/// Returns the result for a page; a copy if a statement with the same columns has got the same page. Only a result that
/// needs no reservation is kept for that. No statement waits for another, whose connection may have stalled.
async fn shared_result(
    metering: &Metering<'_>,
    select: &SelectOperation,
    page: &Arc<WatchPage>,
) -> Result<QueryRows, QueryError> {
    let shared = page.rows.0.try_lock().ok().and_then(|shared| shared.clone());
    if let Some(SharedRows { inputs: (table, projection, siblings), rows }) =
        shared.as_deref().and_then(|any| any.downcast_ref())
        && Arc::ptr_eq(table, &select.table)
        && (projection, siblings) == (&select.projection, &select.siblings)
    {
        return Ok(rows.clone());
    }

    let (rows, bytes) = result_of_page(metering, select, page).await?;
    if Arc::strong_count(page) > 1
        && bytes + page.token.len() <= FREE_BYTES
        && select.projection.is_pure()
        && let Ok(mut shared) = page.rows.0.try_lock()
    {
        let inputs = (Arc::clone(&select.table), select.projection.clone(), select.siblings);
        shared.get_or_insert_with(|| Arc::new(SharedRows { inputs, rows: rows.clone() }));
    }
    Ok(rows)
}

/// Returns whether a table has been neither truncated nor given other columns. Fails if it was dropped.
fn is_unchanged(services: &ClientServices, planned: &TableDef) -> Result<bool, QueryError> {
    let TableDef { keyspace, name, .. } = planned;
    match services.view().schema.table(keyspace, name) {
        Some(table) => Ok(table.id == planned.id && table.columns == planned.columns),
        None => Err(QueryError::new(ErrorCode::Invalid, format!("table {keyspace}.{name} was dropped"))),
    }
}

async fn read_page(
    services: &ClientServices,
    WatchOperation { select, since, wait, .. }: &WatchOperation,
) -> Result<Arc<WatchPage>, QueryError> {
    let limit = select.limit.and_then(|rows| u32::try_from(rows).ok());
    let request = WatchRequest {
        table: Arc::clone(&select.table),
        scope: scope(services, select)?,
        since: match since {
            None => WatchStart::Beginning,
            Some(Since::Now) => WatchStart::Now,
            Some(Since::Token(token)) => WatchStart::Token(token.clone()),
        },
        limit: limit.into_iter().chain(select.page_rows).min().unwrap_or(u32::MAX),
        wait: *wait,
        round_position,
        consistency: select.consistency,
        timeout: select.timeout.unwrap_or(services.settings.read_timeout.get()),
    };
    Ok(services.watch.poll(request).await?)
}

fn scope(services: &ClientServices, select: &SelectOperation) -> Result<WatchScope, QueryError> {
    let view = services.view();
    let table = &select.table;
    let layout = view.read_layout().ok_or_else(QueryError::no_cluster)?;
    let empty =
        || QueryError::new(ErrorCode::Invalid, "nothing to watch: the range in the WHERE clause is empty");
    if let Partitions::Tokens(bounds) = &select.partitions {
        return bounds.tokens(|key| token_of(layout, table, key)).map(WatchScope::Tokens).ok_or_else(empty);
    }
    let has_rows = !table.is_clustered() || !select.rows.is_empty();
    let partition = select.single_partition().filter(|_| has_rows).ok_or_else(empty)?;
    let key = table.storage_key(partition, &[]).map_err(key_too_long)?;
    // Included even without static columns: tokens are bound to the scope, and must outlast the addition of one.
    let statics = table.is_clustered().then(KeyRange::statics);
    let rows = statics.into_iter().chain(select.rows.iter().cloned()).collect();
    Ok(WatchScope::Partition { token: layout.token(table, &key), key, rows })
}

/// Returns the result for a page of changes, and the memory of its values. Its last row has the resume token.
async fn result_of_page(
    metering: &Metering<'_>,
    select: &SelectOperation,
    WatchPage { events, token, is_caught_up, .. }: &WatchPage,
) -> Result<(QueryRows, usize), QueryError> {
    let decoder = RowDecoder {
        table: &select.table,
        now: metering.services.time().for_read(),
        needs_context: select.projection.shows_versions(),
        reduces: select.siblings == SiblingRows::Latest,
    };
    let mut result = ChangeRows { metering, select, decoder, cells: ResultCells::default(), bytes: 0 };

    let size =
        |event: &WatchEvent| if let WatchEvent::Row { record, .. } = event { record.length() } else { 0 };
    let fetched: usize = events.iter().map(size).sum();

    for event in events {
        metering.pace_keeping(fetched).await?;
        match event {
            WatchEvent::Reset => result.add_without_key(WatchChange::Reset, None),
            WatchEvent::Row { key, record } => result.add_record(key, record.bytes())?,
            WatchEvent::Clear { partition, bounds } => result.add_range_deletion(partition, bounds)?,
        }
    }

    let last = if *is_caught_up { WatchChange::CaughtUp } else { WatchChange::More };
    result.add_without_key(last, Some(token));

    let selected = select.projection.result_columns().iter().cloned();
    let columns =
        once(ResultColumn::text(CHANGE_COLUMN)).chain(selected).chain([ResultColumn::text(TOKEN_COLUMN)]);
    Ok((QueryRows::new(columns.collect(), result.cells), result.bytes))
}

/// Returns whether changes of static rows are part of the result.
fn selects_statics(select: &SelectOperation) -> bool {
    select.projection.selected().iter().any(|column| column.kind == ColumnKind::Static)
}

/// Returns the error for a poll that has to be planned again. Clients retry it on another node.
fn outdated_schema() -> QueryError {
    QueryError::not_applied(
        ErrorCode::NotReady,
        "the definition of the watched table is changing; retry the statement",
    )
}

/// The result rows so far, and their size in memory.
struct ChangeRows<'a> {
    metering: &'a Metering<'a>,
    select: &'a SelectOperation,
    decoder: RowDecoder<'a>,
    cells: ResultCells,
    bytes: usize,
}

impl ChangeRows<'_> {
    fn add_without_key(&mut self, change: WatchChange, token: Option<&str>) {
        self.cells.push(Some(change.name().as_bytes()));
        for _ in self.select.projection.columns() {
            self.cells.push(None);
        }
        self.cells.push(token.map(str::as_bytes));
    }

    fn add_record(&mut self, key: &Key, record: &Bytes) -> Result<(), QueryError> {
        self.metering.spend_on_record(record);
        let mut row = self.decoder.decode(record, record)?;
        // Other nodes may have learned of a new column first. Its value would never be delivered again.
        if row.last_column > self.select.table.columns.last_id() {
            return Err(outdated_schema());
        }
        let (prefix, suffix) = split(&self.select.table, key);
        let mut clustering = ClusteringValues::default();
        match suffix {
            [STATICS] if !selects_statics(self.select) => return Ok(()),
            [] | [STATICS] => {}
            _ => clustering.decode(&self.select.table, suffix)?,
        }
        if self.select.projection.shows_deletions() && !row.versions.is_empty() && suffix != [STATICS] {
            row.show_deletion();
        }
        row.unify_key(&self.select.table);
        let change = if row.versions.is_empty() { WatchChange::Delete } else { WatchChange::Row };
        let partition = Key::new(key.bytes().slice_ref(prefix)).map_err(corrupt_record)?;
        self.add(change, &partition, suffix, &clustering, &row)
    }

    fn add_range_deletion(&mut self, partition: &Key, range: &KeyRange) -> Result<(), QueryError> {
        self.metering.spend_on_record(&[]);
        let absent = &DecodedRow::default();
        if range.contains(&[STATICS]) && selects_statics(self.select) {
            self.add(WatchChange::Delete, partition, &[STATICS], &ClusteringValues::default(), absent)?;
        }
        for [lower, upper] in clustering_intervals(&self.select.table, range)? {
            let from = if lower.is_inclusive { WatchChange::ClearFrom } else { WatchChange::ClearAfter };
            let to = if upper.is_inclusive { WatchChange::ClearTo } else { WatchChange::ClearBefore };
            self.add(from, partition, &[], &lower.prefix[..].into(), absent)?;
            self.add(to, partition, &[], &upper.prefix[..].into(), absent)?;
        }
        Ok(())
    }

    /// Adds a result row for each sibling of `row`, or one with only the key if it has none.
    fn add(
        &mut self,
        change: WatchChange,
        key: &Key,
        suffix: &[u8],
        clustering: &ClusteringValues,
        row: &DecodedRow,
    ) -> Result<(), QueryError> {
        let table = self.decoder.table;
        let no_statics = DecodedRow::default();
        let no_cells = [LiveCells::default()];
        let values = partition_values(table, &key.bytes().slice_ref(table.partition_of(key.as_bytes())))?;
        let partition = &PartitionSource {
            services: self.metering.services,
            table,
            now: self.decoder.now,
            key,
            values: &values,
            statics: if suffix == [STATICS] { row } else { &no_statics },
            has_absent_contexts: false,
        };

        // As in `SELECT`, a single row is returned whatever its size.
        let max = self.metering.services.settings.unpaged_bytes;
        if self.bytes > max {
            let message = format!("result too large: the values exceed {max} bytes; use a lower LIMIT");
            return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
        }

        let metering = self.metering;
        metering.step(|meter| {
            for cells in if row.versions.is_empty() { &no_cells[..] } else { &row.versions[..] } {
                let source = partition.version(suffix, clustering, row, cells);
                source.allow_work(meter);
                self.cells.push(Some(change.name().as_bytes()));
                self.select.projection.put_row(&source, meter, &mut self.cells).map_err(selector_failed)?;
                self.cells.push(None);
            }
            self.bytes += meter.row_bytes();
            Ok(())
        })
    }
}
