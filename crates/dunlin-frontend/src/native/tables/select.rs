//! `SELECT` from virtual tables.

use super::KEYSPACES;
use super::definition::{VirtualTable, VirtualTableSource};
use crate::native::reply::{ResponseEnvelope, ResponseFormat};
use bytes::Bytes;
use dunlin_cql::expression::ColumnSpec;
use dunlin_cql::name::TableName;
use dunlin_cql::statement::SelectStatement;
use dunlin_cql::{InMemoryQuery, InMemorySelect, PlanError};
use dunlin_native::column::ColumnSpecs;
use dunlin_query::{QueryError, QueryResult, QueryRows};
use std::sync::Arc;

/// Looks up a virtual table. Returns `None` if the keyspace is not virtual, and an error if it has no such
/// table.
pub(in crate::native) fn table_of(
    name: &TableName,
    keyspace: &str,
) -> Option<Result<&'static VirtualTable, String>> {
    let keyspace = name.keyspace.as_deref().unwrap_or(keyspace);
    if !KEYSPACES.contains(&keyspace) {
        return None;
    }
    let found = VirtualTable::all().find(|table| table.keyspace == keyspace && table.name == name.table);
    Some(found.ok_or_else(|| format!("table {} does not exist in keyspace {keyspace}", name.table)))
}

impl VirtualTable {
    /// Validates a `SELECT` from this table.
    pub fn select(&self, select: &SelectStatement) -> Result<InMemorySelect, PlanError> {
        let columns =
            self.columns.iter().map(|(name, ty)| ColumnSpec { name: (*name).to_owned(), ty: ty.clone() });
        InMemorySelect::new(columns, select)
    }
}

/// A `SELECT` from a virtual table, with its values bound.
pub(in crate::native) struct VirtualSelect {
    pub table: &'static VirtualTable,
    pub query: InMemoryQuery,
    /// Result column metadata.
    pub columns: Arc<ColumnSpecs>,
}

impl VirtualSelect {
    /// Returns whether the table is in `system_traces`. Its first column is then the id of a trace.
    pub fn reads_traces(&self) -> bool {
        self.table.keyspace == "system_traces"
    }

    /// Executes the query against the node's current state.
    pub fn rows(self, source: &VirtualTableSource<'_>) -> Result<ResponseEnvelope, QueryError> {
        let all = (self.table.rows)(source).into_iter();
        let rows =
            self.query.apply(all.map(|row| row.into_iter().map(|cell| cell.map(Bytes::from)).collect()))?;
        let format = ResponseFormat { columns: Some(self.columns), ..ResponseFormat::default() };
        Ok(format.to_response(Ok(QueryResult::Rows(QueryRows::new(Vec::new(), rows))).into()))
    }
}
