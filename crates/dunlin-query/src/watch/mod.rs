//! Execution of `WATCH`: one long poll for changes.
//!
//! The coordinator finds the changes, and [`rows`] turns them into a result. A poll outlasts the checks that precede
//! every statement, so they are repeated whenever the cluster view changes, and before rows are returned.

mod rows;

use crate::budget::BudgetReservation;
use crate::connected::ConnectedClient;
use crate::error::QueryError;
use crate::logins::AuthenticatedUser;
use crate::result::QueryRows;
use crate::select::{key_too_long, token_of};
use crate::services::ClientServices;
use dunlin_cql::limits::TOKEN_TEXT_BYTES_MAX;
use dunlin_cql::operation::authorization::select_permission;
use dunlin_cql::operation::{Partitions, SelectOperation, WatchOperation};
use dunlin_cql::syntax::statement::Since;
use dunlin_types::partition::KeyRange;
use dunlin_types::watch::WatchScope;
use dunlin_types::{ErrorCode, TableDef};
use dunlin_watch::{WatchPage, WatchRequest, WatchStart};
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of a `WATCH` with its bound values, in bytes.
const WATCH_BYTES_MAX: usize = 2 * TOKEN_TEXT_BYTES_MAX;

/// Returns a poll's reservation to the budget for large statements, which waiting polls would otherwise exhaust.
/// Their memory is bounded by their number and by [`WATCH_BYTES_MAX`] instead.
pub(crate) fn release_memory(reservation: Option<BudgetReservation>) -> Result<(), QueryError> {
    if reservation.is_some_and(|reserved| reserved.bytes() > WATCH_BYTES_MAX) {
        let message = format!("statement too large: the maximum for WATCH is {WATCH_BYTES_MAX} bytes");
        return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
    }
    Ok(())
}

/// Returns the next page of changes, as soon as there is one or when the statement's `WAIT` has passed.
pub(crate) async fn poll(
    services: &ClientServices,
    request: &WatchOperation,
    client: &ConnectedClient,
    login: Option<&AuthenticatedUser>,
) -> Result<QueryRows, QueryError> {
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
        (_, _, Some(token)) => WatchPage { events: Vec::new(), token: token.clone(), is_caught_up: false },
        (_, _, None) => return Err(rows::outdated_schema()),
    };
    rows::of_page(services, request, page).await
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
) -> Result<WatchPage, QueryError> {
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
