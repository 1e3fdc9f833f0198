//! Table definitions as the client caches them, read from `system.tables`.

use crate::error::ClientError;
use crate::reply::StatementReply;
use dunlin_cql::Literal;
use dunlin_cql::name::TableName;
use dunlin_types::ConflictMode;
use dunlin_types::schema::ColumnType;
use std::sync::Arc;

/// Keyspace assumed for unqualified table names.
pub(crate) const KEYSPACE: &str = "dunlin";

/// Separator of the lists of value column names and types in `system.tables`.
const SEPARATOR: &str = ", ";

/// A table's key column, value columns and conflict mode.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TableSchema {
    pub name: TableName,
    pub key: String,
    pub key_type: ColumnType,
    /// The columns other than the key, in the order of their definition.
    pub values: Vec<ColumnSchema>,
    pub conflicts: ConflictMode,
}

/// Name and type of a value column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ColumnSchema {
    pub name: Arc<str>,
    pub value_type: ColumnType,
}

impl TableSchema {
    /// Returns the statement that lists the tables with this name in all keyspaces.
    pub(crate) fn query(table: &TableName) -> String {
        let name = Literal::Text(table.table.clone());
        format!("SELECT * FROM system.tables WHERE table_name = {name}")
    }

    /// Extracts a table's definition from the reply to [`TableSchema::query`]. Returns `None` if the table does
    /// not exist or has columns that this client does not support.
    pub(crate) fn find(reply: &StatementReply, table: &TableName) -> Option<TableSchema> {
        let keyspace = table.keyspace.as_deref().unwrap_or(KEYSPACE);
        let cell_of = |row: usize, name| reply.rows[row].get(reply.column(name)?)?.as_deref();
        let row = (0..reply.rows.len()).find(|&row| {
            cell_of(row, "keyspace_name") == Some(keyspace)
                && cell_of(row, "table_name") == Some(&*table.table)
        })?;
        let cell = |name| cell_of(row, name);
        let lww = ConflictMode::LastWriteWins;
        Some(TableSchema {
            name: table.clone(),
            key: cell("key_column")?.to_owned(),
            key_type: ColumnType::from_name(cell("key_type")?)?,
            values: parse_columns(cell("value_column")?, cell("value_type")?)?,
            conflicts: if cell("conflicts") == Some(lww.name()) { lww } else { ConflictMode::Siblings },
        })
    }

    /// Returns the value column of a table that has exactly one.
    pub(crate) fn only_column(&self) -> Result<&ColumnSchema, ClientError> {
        match self.values.as_slice() {
            [column] => Ok(column),
            all => Err(ClientError::NotSingleValue { table: self.name.to_string(), columns: all.len() }),
        }
    }

    /// Returns a column by which to select a key's causal context, if the table has contexts. All value columns
    /// of a key share one context.
    pub(crate) fn context_column(&self) -> Option<&ColumnSchema> {
        self.values.first().filter(|_| self.conflicts == ConflictMode::Siblings)
    }

    /// Returns the value column with this name.
    pub(crate) fn column(&self, name: &str) -> Result<&ColumnSchema, ClientError> {
        let found = self.values.iter().find(|column| *column.name == *name);
        found.ok_or_else(|| ClientError::NoColumn { table: self.name.to_string(), column: name.to_owned() })
    }
}

/// Pairs the lists of column names and types. Returns `None` if a type is unknown, or if there are several
/// columns and a name contains the separator.
fn parse_columns(names: &str, types: &str) -> Option<Vec<ColumnSchema>> {
    let types: Vec<&str> = types.split_terminator(SEPARATOR).collect();
    let names = if types.len() == 1 { vec![names] } else { names.split_terminator(SEPARATOR).collect() };
    if names.len() != types.len() {
        return None;
    }
    let column = |(name, of): (&str, &str)| {
        Some(ColumnSchema { name: name.into(), value_type: ColumnType::from_name(of)? })
    };
    names.into_iter().zip(types).map(column).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_lists_are_split_only_if_unambiguous() {
        let names = |names, types| {
            let columns = parse_columns(names, types)?;
            Some(columns.iter().map(|column| &*column.name).collect::<Vec<_>>().join("|"))
        };
        assert_eq!(names("", "").as_deref(), Some(""));
        assert_eq!(names("a, b", "text, int").as_deref(), Some("a|b"));
        assert_eq!(names("a, b", "text").as_deref(), Some("a, b"));
        assert_eq!(names("a, b, c", "text, int"), None);
        assert_eq!(names("a, b", "text, soundex"), None);
    }
}
