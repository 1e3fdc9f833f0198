//! Statements that are parsed and validated, but not yet bound to values.

use super::reply::{context_column, invalid};
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::{
    ClientProtocol, InMemorySelect, PreparedStatement, SessionState, Statement, parse_with_markers,
};
use dunlin_native::column::{ColumnSpecs, ColumnType};
use dunlin_query::QueryError;
use dunlin_query::system::{self, SystemTable, is_system_keyspace};
use dunlin_types::schema::Schema;
use dunlin_types::{ColumnSpec, ErrorCode, TableDef};
use std::sync::Arc;

/// Maximum number of types in the bind markers and result columns of a statement. Responses spell out each use
/// of a user type, so a short statement could otherwise have gigabytes of metadata.
const METADATA_TYPES_MAX: usize = 1 << 18;

/// A statement without its bound values.
pub(super) struct CompiledStatement {
    pub kind: CompiledKind,
    /// Result columns, if the statement is known to return rows.
    pub columns: Option<Arc<ColumnSpecs>>,
}

pub(super) enum CompiledKind {
    /// A read or write of user tables.
    Data(PreparedStatement),
    /// A `SELECT` from a system table.
    System(&'static SystemTable, InMemorySelect),
    /// A statement without bind markers, which is planned at each execution, with the keyspace for its
    /// unqualified names.
    Other(Statement, String),
}

impl CompiledStatement {
    /// Parses a statement, and validates it if it reads or writes rows.
    pub fn new(text: &str, state: &SessionState, schema: &Schema) -> Result<CompiledStatement, QueryError> {
        let statement = parse_with_markers(text)?;
        let system_keyspace = |name: &TableName| {
            let keyspace = name.keyspace.as_ref().unwrap_or(&state.keyspace);
            is_system_keyspace(keyspace).then(|| keyspace.clone())
        };
        if let Statement::Select(select) = &statement
            && let Some(keyspace) = system_keyspace(&select.table)
        {
            let table = system::table(ClientProtocol::Native, &keyspace, &select.table.table)?;
            let select = table.select(select)?;
            check_metadata_size(select.markers(), select.columns())?;
            let columns = Some(Arc::new(specs(&table.keyspace, &table.name, select.columns())));
            return Ok(CompiledStatement { kind: CompiledKind::System(table, select), columns });
        }
        if matches!(&statement, Statement::Watch(watch) if system_keyspace(&watch.table).is_some()) {
            return Err(invalid("WATCH does not support system tables: use SELECT"));
        }
        if !matches!(
            statement,
            Statement::Select(_) | Statement::Watch(_) | Statement::Write(_) | Statement::Batch { .. }
        ) {
            let kind = CompiledKind::Other(statement, state.keyspace.clone());
            return Ok(CompiledStatement { kind, columns: None });
        }
        let prepared = PreparedStatement::new(statement, schema, state)?;
        check_metadata_size(prepared.markers(), prepared.columns().unwrap_or_default())?;
        let columns = match prepared.tables().next().zip(prepared.columns()) {
            Some((table, columns)) => Some(Arc::new(specs(&table.keyspace, &table.name, columns))),
            None => prepared.has_context().then(context_column),
        };
        Ok(CompiledStatement { kind: CompiledKind::Data(prepared), columns })
    }

    /// Returns the statement if it reads or writes user tables.
    pub fn data(&self) -> Option<&PreparedStatement> {
        match &self.kind {
            CompiledKind::Data(prepared) => Some(prepared),
            CompiledKind::System(..) | CompiledKind::Other(..) => None,
        }
    }

    /// Returns the user tables that the statement was validated against.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<TableDef>> {
        self.data().into_iter().flat_map(PreparedStatement::tables)
    }

    pub fn markers(&self) -> &[ColumnSpec] {
        match &self.kind {
            CompiledKind::Data(prepared) => prepared.markers(),
            CompiledKind::System(_, select) => select.markers(),
            CompiledKind::Other(..) => &[],
        }
    }

    /// Returns the indexes of the bind markers that form the partition key.
    pub fn key_markers(&self) -> Vec<u16> {
        let keys = self.data().into_iter().flat_map(PreparedStatement::partition_markers);
        keys.filter_map(|index| u16::try_from(index).ok()).collect()
    }

    /// Returns the metadata of the bind markers. Those of a batch are all attributed to its first table.
    pub fn marker_specs(&self) -> ColumnSpecs {
        match (&self.kind, self.tables().next()) {
            (CompiledKind::System(table, _), _) => specs(&table.keyspace, &table.name, self.markers()),
            (_, Some(table)) => specs(&table.keyspace, &table.name, self.markers()),
            (_, None) => specs("", "", self.markers()),
        }
    }
}

fn check_metadata_size(markers: &[ColumnSpec], columns: &[ColumnSpec]) -> Result<(), QueryError> {
    let nested = markers.iter().chain(columns).flat_map(|column| column.ty.children());
    if nested.flat_map(ColumnType::walk).nth(METADATA_TYPES_MAX).is_some() {
        let message =
            format!("the bind markers and result columns contain more than {METADATA_TYPES_MAX} types");
        return Err(QueryError::new(ErrorCode::TooLarge, message));
    }
    Ok(())
}

fn specs(keyspace: &str, table: &str, columns: &[ColumnSpec]) -> ColumnSpecs {
    ColumnSpecs { keyspace: keyspace.to_owned(), table: table.to_owned(), columns: columns.to_vec() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_of_a_virtual_table_query_is_limited() {
        let (fields, markers) = (["int"; 256].join(","), ["?"; 1025].join(","));
        let text = format!("SELECT (list<tuple<{fields}>>)[{markers}] FROM system_schema.tables");
        let error = CompiledStatement::new(&text, &SessionState::default(), &Schema::default()).err();
        assert_eq!(error.map(|error| error.code), Some(ErrorCode::TooLarge));
    }
}
