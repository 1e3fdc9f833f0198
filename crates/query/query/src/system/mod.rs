//! The system tables: read-only tables whose rows are generated from the node's state on each read.
//!
//! [`dunlin_cql::system`] defines them. Both protocols see the same tables.

mod cluster;
mod estimates;
pub mod roles;
mod schema;
mod source;
mod traces;
mod views;

pub use cluster::CQL_VERSION;
pub use traces::{reads_traces, store_trace};

use crate::error::QueryError;
use crate::logins::AuthenticatedUser;
use crate::request_budget::{Metering, ROW_UNITS_PER_BYTE, RequestBudget};
use crate::result::QueryRows;
use crate::services::ClientServices;
use bytes::Bytes;
use dunlin_planner::InMemoryQuery;
use dunlin_planner::operation::authorization::select_permission;
use dunlin_types::runtime::blocking;
use source::{SystemRows, SystemSource};
use std::sync::Arc;

/// Runs work that grows with the schema, such as a read of a system table or `DESCRIBE`, on another thread than the
/// worker's. Only a few such jobs run at a time; the others wait.
///
/// # Errors
///
/// Fails if `work` does, or if the node is stopping.
pub async fn read_catalog<T: Send + 'static>(
    services: &Arc<ClientServices>,
    work: impl FnOnce(&ClientServices) -> Result<T, QueryError> + Send + 'static,
) -> Result<T, QueryError> {
    let permit =
        Arc::clone(&services.catalog_reads).acquire_owned().await.map_err(|_| QueryError::stopping())?;
    let shared = Arc::clone(services);
    // The job continues if this future is dropped, so it owns the permit.
    let job = move || {
        let _permit = permit;
        work(&shared)
    };
    blocking(&**services.runtime(), job).await.unwrap_or_else(|| Err(QueryError::stopping()))
}

/// Reads a system table as `user`, who must be logged in if authentication is enabled. `finish` converts the result,
/// also on another thread than the worker's.
///
/// Without `SELECT` on the table, the user sees only its own traces, and can read neither `system_auth` nor
/// `system_views`.
///
/// # Errors
///
/// Fails if the user may not read the table, a selected function fails, or the read needs too much work or memory.
pub async fn read<T: Send + 'static>(
    services: &Arc<ClientServices>,
    query: Box<InMemoryQuery>,
    user: Option<&AuthenticatedUser>,
    finish: impl FnOnce(QueryRows) -> T + Send + 'static,
) -> Result<T, QueryError> {
    let table = query.table;
    let role = match services.authorize(user, || vec![select_permission(table)]) {
        Ok(()) => None,
        Err(error) if matches!(table.keyspace.as_str(), "system_auth" | "system_views") => return Err(error),
        Err(_) => user.map(|user| user.name.clone()),
    };
    let shows_hashes = services.is_authenticated(user);

    let traces = traces::fetch_traces(services, &query).await;

    let work = move |services: &ClientServices| -> Result<T, QueryError> {
        let view = services.view();
        let role = role.as_deref();
        let rows =
            generate(&SystemSource { services, query: &query, traces: &traces, view, role, shows_hashes })?;
        debug_assert!(
            rows.iter().all(|row| row.len() == query.table.columns().len()),
            "a row of {} does not have one cell for each column",
            query.table.name
        );

        let bytes: usize =
            rows.iter().flatten().map(|cell| size_of::<Bytes>() + cell.as_ref().map_or(0, Bytes::len)).sum();
        let cells = Metering::off_worker(services, &RequestBudget::default()).step(|meter| {
            meter.allow(bytes, ROW_UNITS_PER_BYTE);
            query.apply(rows.into_iter(), meter).map_err(QueryError::from)
        })?;
        Ok(finish(QueryRows::new(Arc::clone(query.columns()), cells)))
    };

    read_catalog(services, work).await
}

/// Returns at least those rows of the table that the query selects.
fn generate(source: &SystemSource<'_>) -> Result<SystemRows, QueryError> {
    let table = source.query.table;
    Ok(match (table.keyspace.as_str(), table.name.as_str()) {
        ("system", "local") => cluster::local(source),
        ("system", "peers" | "peers_v2") => cluster::peers(source),
        ("system", "nodes") => cluster::nodes(source),
        ("system", "tables") => schema::column_lists(source),
        ("system", "IndexInfo") => views::built_indexes(source),
        ("system", "size_estimates") => estimates::rows(source, false)?,
        ("system", "table_estimates") => estimates::rows(source, true)?,
        ("system_auth", "roles") => roles::definitions(source),
        ("system_auth", "role_members") => roles::members(source),
        ("system_auth", "role_permissions") => roles::permissions(source),
        ("system_auth", "resource_role_permissons_index") => roles::grantees(source),
        ("system_schema", "keyspaces") => schema::keyspaces(source),
        ("system_virtual_schema", "keyspaces") => schema::virtual_keyspaces(),
        ("system_schema" | "system_virtual_schema", "tables") => schema::tables(source),
        ("system_schema" | "system_virtual_schema", "columns") => schema::columns(source),
        ("system_schema", "dropped_columns") => schema::dropped_columns(source),
        ("system_schema", "indexes") => schema::defined_indexes(source),
        ("system_schema", "types") => schema::types(source),
        ("system_traces", "sessions") => traces::sessions(source),
        ("system_traces", "events") => traces::events(source),
        ("system_views", "clients") => views::clients(source),
        ("system_views", "queries") => views::queries(source),
        ("system_views", "sai_column_indexes") => views::indexes(source),
        ("system_views", "settings") => views::settings(source),
        // The others describe features that Dunlin lacks.
        _ => Vec::new(),
    })
}
