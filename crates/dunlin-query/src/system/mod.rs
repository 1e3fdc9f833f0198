//! The system tables: read-only tables whose rows are generated from the node's state on each read.
//!
//! Each protocol has its own. Those of the native protocol are what Cassandra's drivers read when they connect. A
//! missing column or row makes some drivers ignore a node or fail to connect, so names, types and nulls match
//! Cassandra 4.0.

mod cluster;
mod definition;
mod schema;
mod text;
mod traces;

pub use cluster::CQL_VERSION;
pub use definition::SystemTable;
pub use traces::{fetch_traces, store_trace};

use crate::error::QueryError;
use crate::logins::AuthenticatedUser;
use crate::request_budget::{Metering, ROW_UNITS_PER_BYTE, RequestBudget};
use crate::result::QueryRows;
use crate::services::ClientServices;
use bytes::Bytes;
use definition::SystemSource;
use dunlin_cql::syntax::statement::SelectStatement;
use dunlin_cql::{ClientProtocol, FunctionSources, InMemoryQuery, ReplyCell, SessionState};
use dunlin_replication::message::trace::TraceSession;
use dunlin_types::ErrorCode;
use dunlin_types::runtime::blocking;
use std::sync::{Arc, LazyLock};

/// Returns whether a keyspace contains only system tables in the native protocol.
pub fn is_system_keyspace(keyspace: &str) -> bool {
    ["system", "system_schema", "system_virtual_schema", "system_traces"].contains(&keyspace)
}

/// Returns the registry of the system tables that clients of a protocol see.
fn tables(protocol: ClientProtocol) -> &'static [SystemTable] {
    static TEXT: LazyLock<Vec<SystemTable>> = LazyLock::new(text::definitions);
    static NATIVE: LazyLock<Vec<SystemTable>> = LazyLock::new(|| {
        [cluster::definitions(), schema::definitions(), traces::definitions()].into_iter().flatten().collect()
    });
    match protocol {
        ClientProtocol::Text => &TEXT,
        ClientProtocol::Native => &NATIVE,
    }
}

/// Looks up a system table.
///
/// # Errors
///
/// Fails with INVALID if clients of the protocol have no such table.
pub fn table(
    protocol: ClientProtocol,
    keyspace: &str,
    name: &str,
) -> Result<&'static SystemTable, QueryError> {
    let found = tables(protocol).iter().find(|table| table.keyspace == keyspace && table.name == name);
    found.ok_or_else(|| {
        QueryError::new(ErrorCode::Invalid, format!("table {name} does not exist in keyspace {keyspace}"))
    })
}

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

/// A `SELECT` from a system table, with its values bound.
pub struct SystemRead {
    /// Table to read.
    pub table: &'static SystemTable,
    /// The statement's clauses.
    pub query: InMemoryQuery,
}

impl SystemRead {
    /// Returns whether the table is in `system_traces`. Its first column is then the id of a trace.
    pub fn reads_traces(&self) -> bool {
        self.table.keyspace == "system_traces"
    }

    /// Executes the read against the node's current state. The rows of `system_traces` are those of `traces`, from
    /// [`fetch_traces`], that `user` may see. Call it through [`read_catalog`].
    ///
    /// # Errors
    ///
    /// Fails if a selected function fails, or if the read needs too much work or memory.
    pub fn rows(
        &self,
        services: &ClientServices,
        user: Option<&AuthenticatedUser>,
        traces: &[Arc<TraceSession>],
    ) -> Result<Vec<Vec<ReplyCell>>, QueryError> {
        let tables = tables(ClientProtocol::Native);
        let columns = &self.table.columns;
        let source = SystemSource { services, traces, view: services.view(), columns, tables, user };
        let rows = (self.table.rows)(&source);
        debug_assert!(
            rows.iter().all(|row| row.len() == columns.len()),
            "a row of {} does not have one cell for each column",
            self.table.name
        );
        let bytes: usize =
            rows.iter().flatten().map(|cell| size_of::<Bytes>() + cell.as_ref().map_or(0, Vec::len)).sum();
        let rows = rows.into_iter().map(|row| row.into_iter().map(|cell| cell.map(Bytes::from)).collect());
        Metering::off_worker(services, &RequestBudget::default()).step(|meter| {
            meter.allow(bytes, ROW_UNITS_PER_BYTE);
            self.query.apply(rows, meter).map_err(QueryError::from)
        })
    }
}

/// Executes a `SELECT` from the `system` keyspace for a client of the text protocol.
pub(crate) fn select(
    services: &ClientServices,
    statement: &SelectStatement,
) -> Result<QueryRows, QueryError> {
    let table = table(ClientProtocol::Text, dunlin_cql::system::KEYSPACE, &statement.table.table)?;
    let select = table.select(statement)?;
    let sources = Some(FunctionSources::new(services.runtime().clone()));
    let session = SessionState { sources, ..SessionState::default() };
    let query = Metering::off_worker(services, &RequestBudget::default())
        .step(|meter| select.bind(&[], &session, meter))?;
    let headings = select.columns().iter().map(|column| column.name.clone()).collect();
    Ok(QueryRows::new(headings, SystemRead { table, query }.rows(services, None, &[])?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planner_and_shell_know_the_tables_of_the_text_protocol() {
        let names: Vec<_> = tables(ClientProtocol::Text).iter().map(|table| table.name.as_str()).collect();
        assert_eq!(names, dunlin_cql::system::TABLES);
    }

    #[test]
    fn definitions_of_the_native_protocol_are_valid() {
        assert_eq!(tables(ClientProtocol::Native).len(), 19);
        let built = table(ClientProtocol::Native, "system", "IndexInfo").unwrap();
        let names: Vec<_> = built.columns.iter().map(|column| column.name.as_str()).collect();
        assert_eq!(names, ["table_name", "index_name", "value"]);
    }
}
