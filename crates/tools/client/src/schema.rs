//! Table definitions as the client reads them from `system.tables`.

use crate::error::ClientError;
use crate::reply::StatementReply;
use dunlin_cql::Literal;
use dunlin_cql::syntax::name::{Quoted, TableName};
use dunlin_cql::system::{DEFAULT_KEYSPACE, DOCUMENT_COLUMN, MEMBERS_COLUMN};
use dunlin_cql::text::column_list;
use dunlin_types::ConflictMode;
use dunlin_types::schema::{ColumnKind, ColumnType};
use std::fmt;
use std::sync::Arc;

/// A table's columns and conflict mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableSchema {
    /// Name of the table, with its keyspace.
    pub name: TableName,
    /// The partition key, clustering, static and regular columns, in that order.
    pub columns: Vec<ColumnSchema>,
    /// Whether concurrent writes are kept as siblings.
    pub conflicts: ConflictMode,
    /// Whether the table holds documents. Its only value column is then `document`, which has JSON as text.
    pub has_documents: bool,
}

/// A column of a table. [`fmt::Display`] formats its name, quoted as needed for a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnSchema {
    /// Name of the column, without quotes.
    pub name: Arc<str>,
    /// Type of the column's values.
    pub ty: ColumnType,
    /// The column's role in the table.
    pub kind: ColumnKind,
}

impl fmt::Display for ColumnSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Quoted(&self.name).fmt(f)
    }
}

impl ColumnSchema {
    /// Returns the column in which a table of documents stores their members, by path.
    pub fn members() -> ColumnSchema {
        let ty = ColumnType::map(ColumnType::Text, ColumnType::Text);
        ColumnSchema { name: MEMBERS_COLUMN.into(), ty, kind: ColumnKind::Regular }
    }
}

impl TableSchema {
    /// Returns the schema of a table that was created with these columns. In a table of documents, `document`
    /// takes the place of [`ColumnSchema::members`].
    pub fn new(name: TableName, columns: Vec<ColumnSchema>, conflicts: ConflictMode) -> TableSchema {
        let mut schema = TableSchema { name, columns, conflicts, has_documents: false };
        let key_length = schema.partition_key().len();
        if conflicts == ConflictMode::Siblings && schema.columns[key_length..] == [ColumnSchema::members()] {
            schema.has_documents = true;
            schema.columns[key_length] = ColumnSchema {
                name: DOCUMENT_COLUMN.into(),
                ty: ColumnType::Text,
                kind: ColumnKind::Regular,
            };
        }
        schema
    }

    /// Returns the schema with the columns that the table stores: [`ColumnSchema::members`] in place of `document`.
    #[must_use]
    pub fn stored(mut self) -> TableSchema {
        if std::mem::take(&mut self.has_documents) {
            self.columns.pop();
            self.columns.push(ColumnSchema::members());
        }
        self
    }

    /// Returns the statement that lists the tables with this name in all keyspaces.
    pub fn query(table: &TableName) -> String {
        let name = Literal::Text(table.table.clone());
        format!("SELECT * FROM system.tables WHERE table_name = {name}")
    }

    /// Returns the tables in a reply to `SELECT * FROM system.tables`, except those with column types that this
    /// client does not support.
    pub fn all(reply: &StatementReply) -> impl Iterator<Item = TableSchema> {
        reply.rows.iter().filter_map(|row| {
            let cell = |name| row.get(reply.column(name)?)?.as_deref();
            let columns = column_list::parse(cell("columns")?)?.into_iter();
            let columns =
                columns.map(|(name, ty, kind)| ColumnSchema { name: name.into(), ty, kind }).collect();
            let (keyspace, table) = (cell("keyspace_name")?.to_owned(), cell("table_name")?.to_owned());
            let lww = ConflictMode::LastWriteWins;
            let conflicts = if cell("conflicts") == Some(lww.name()) { lww } else { ConflictMode::Siblings };
            Some(TableSchema::new(TableName { keyspace: Some(keyspace), table }, columns, conflicts))
        })
    }

    /// Extracts a table from the reply to [`TableSchema::query`]. Returns `None` if the table does not exist or
    /// has column types that this client does not support.
    pub fn find(reply: &StatementReply, table: &TableName) -> Option<TableSchema> {
        let keyspace = table.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
        TableSchema::all(reply)
            .find(|found| found.name.keyspace.as_deref() == Some(keyspace) && found.name.table == table.table)
    }

    /// Returns the columns of the partition key.
    pub fn partition_key(&self) -> &[ColumnSchema] {
        &self.columns[..self.columns.partition_point(|column| column.kind == ColumnKind::PartitionKey)]
    }

    /// Returns the columns of the partition key, followed by the clustering columns.
    pub fn primary_key(&self) -> &[ColumnSchema] {
        &self.columns[..self.columns.partition_point(|column| column.kind.is_key())]
    }

    /// Returns whether a key of `length` values is that of a partition's static values. Any other key is that of a
    /// row: in a table with `COMPACT STORAGE`, even if it lacks the last clustering values.
    pub fn is_static_key(&self, length: usize) -> bool {
        length == self.partition_key().len() && length < self.primary_key().len()
    }

    /// Returns the static and regular columns.
    pub fn value_columns(&self) -> &[ColumnSchema] {
        &self.columns[self.primary_key().len()..]
    }

    /// Returns whether the table has counters. Its other columns are then those of the key.
    pub fn has_counters(&self) -> bool {
        self.columns.last().is_some_and(|column| column.ty == ColumnType::Counter)
    }

    /// Returns whether the table has counters that need no majority. An increment of those may count twice if it is
    /// sent again, even with its request id.
    pub fn has_available_counters(&self) -> bool {
        self.has_counters() && self.conflicts == ConflictMode::Siblings
    }

    /// Returns the only static or regular column.
    ///
    /// # Errors
    ///
    /// Fails if the table has none or several.
    pub fn only_value_column(&self) -> Result<&ColumnSchema, ClientError> {
        match self.value_columns() {
            [column] => Ok(column),
            all => Err(ClientError::NotSingleValue { table: self.name.to_string(), columns: all.len() }),
        }
    }

    /// Returns a column by which to select a row's causal context, if the table has contexts. All but the static
    /// columns of a row share one context.
    pub fn context_column(&self) -> Option<&ColumnSchema> {
        let regular = self.columns.iter().find(|column| column.kind == ColumnKind::Regular);
        let has_contexts = self.conflicts == ConflictMode::Siblings && !self.has_counters();
        regular.or(self.columns.first()).filter(|_| has_contexts)
    }

    /// Returns the term for the member of a document at a JSON pointer, or without one for the whole document.
    pub(crate) fn document_term(&self, pointer: Option<&str>) -> Result<String, ClientError> {
        match pointer {
            _ if !self.has_documents => Err(ClientError::NoDocuments { table: self.name.to_string() }),
            Some(pointer) => Ok(format!("{DOCUMENT_COLUMN}[{}]", Literal::Text(pointer.to_owned()))),
            None => Ok(DOCUMENT_COLUMN.to_owned()),
        }
    }

    /// Returns the static or regular column with this name.
    pub(crate) fn value_column(&self, name: &str) -> Result<&ColumnSchema, ClientError> {
        let found = self.value_columns().iter().find(|column| *column.name == *name);
        found.ok_or_else(|| ClientError::NoColumn { table: self.name.to_string(), column: name.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_lookup_respects_keyspace_and_quoting() {
        let rows = [
            ["other", "T", "k text partition_key", "siblings"],
            ["Shop", "T", "\"Id\" int partition_key, at int asc, v double regular", "last_write_wins"],
            ["dunlin", "T", "k soundex partition_key", "siblings"],
        ];
        let reply = StatementReply {
            columns: Some(["keyspace_name", "table_name", "columns", "conflicts"].map(str::to_owned).into()),
            rows: rows.map(|row| row.map(|cell| Some(cell.into())).into()).into(),
            ..StatementReply::default()
        };
        let found = TableSchema::find(&reply, &"\"Shop\".\"T\"".parse().unwrap()).unwrap();
        let names = |columns: &[ColumnSchema]| columns.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(names(found.partition_key()), ["\"Id\""]);
        assert_eq!(names(found.primary_key()), ["\"Id\"", "at"]);
        assert_eq!(found.only_value_column().unwrap().ty, ColumnType::Double);
        assert_eq!(found.conflicts, ConflictMode::LastWriteWins);
        for absent in ["shop.t", "other.t", "\"T\""] {
            assert_eq!(TableSchema::find(&reply, &absent.parse().unwrap()), None, "{absent}");
        }
    }
}
