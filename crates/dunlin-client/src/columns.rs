//! The columns of a key-value table, and conversion of cell text to literals and values.

use crate::error::ClientError;
use crate::reply::StatementReply;
use crate::schema::TableSchema;
use crate::value::CqlValue;
use dunlin_cql::Literal;
use dunlin_cql::name::{Quoted, TableName};
use dunlin_cql::value::{TypeError, key_literal_from_text, value_literal_from_text};
use dunlin_types::ConflictMode;
use dunlin_types::schema::ColumnType;

/// Key column, value column and conflict mode of a table with exactly one value column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableColumns {
    /// Name of the key column.
    pub key: String,
    /// Type of the key column.
    pub key_type: ColumnType,
    /// Name of the value column.
    pub value: String,
    /// Type of the value column.
    pub value_type: ColumnType,
    /// Whether concurrent values are kept as siblings.
    pub conflicts: ConflictMode,
}

impl TableColumns {
    /// Returns the name of the key column, quoted as needed for a statement.
    pub fn key_name(&self) -> String {
        Quoted(&self.key).to_string()
    }

    /// Returns the name of the value column, quoted as needed for a statement.
    pub fn value_name(&self) -> String {
        Quoted(&self.value).to_string()
    }

    /// Parses cell text as a literal for the key column.
    ///
    /// # Errors
    ///
    /// Fails if the text is not valid for the column's type.
    pub fn key_literal(&self, cell: &str) -> Result<Literal, TypeError> {
        key_literal_from_text(&self.key_type, cell)
    }

    /// Parses cell text as a literal for the value column.
    ///
    /// # Errors
    ///
    /// Fails if the text is not valid for the column's type.
    pub fn value_literal(&self, cell: &str) -> Result<Literal, TypeError> {
        value_literal_from_text(&self.value_type, cell)
    }

    /// Parses cell text as a key.
    ///
    /// # Errors
    ///
    /// Fails if the text is not valid for the key column's type.
    pub fn key_from_text(&self, cell: &str) -> Result<CqlValue, TypeError> {
        CqlValue::from_text(&self.key_type, cell)
    }

    /// Parses cell text as a value.
    ///
    /// # Errors
    ///
    /// Fails if the text is not valid for the value column's type.
    pub fn value_from_text(&self, cell: &str) -> Result<CqlValue, TypeError> {
        CqlValue::from_text(&self.value_type, cell)
    }

    /// Returns the statement that lists the tables with this name in all keyspaces.
    pub fn query(table: &TableName) -> String {
        TableSchema::query(table)
    }

    /// Extracts a table's columns from the reply to [`TableColumns::query`]. Returns `None` if the table does
    /// not exist, does not have exactly one value column, or has types that this client does not support.
    pub fn find(reply: &StatementReply, table: &TableName) -> Option<TableColumns> {
        TableColumns::of(&TableSchema::find(reply, table)?).ok()
    }

    /// Returns the columns of a table that has exactly one value column.
    pub(crate) fn of(schema: &TableSchema) -> Result<TableColumns, ClientError> {
        let value = schema.only_column()?;
        Ok(TableColumns {
            key: schema.key.clone(),
            key_type: schema.key_type.clone(),
            value: value.name.to_string(),
            value_type: value.value_type.clone(),
            conflicts: schema.conflicts,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_cql::reply::SharedText;

    fn listed(rows: &[&[&str]]) -> StatementReply {
        let columns = [
            "keyspace_name",
            "table_name",
            "key_column",
            "key_type",
            "value_column",
            "value_type",
            "conflicts",
        ];
        StatementReply {
            columns: Some(columns.map(str::to_owned).to_vec()),
            rows: rows
                .iter()
                .map(|row| row.iter().map(|cell| Some(SharedText::from(*cell))).collect())
                .collect(),
            ..StatementReply::default()
        }
    }

    #[test]
    fn table_lookup_respects_keyspace_and_quoting() {
        let reply = listed(&[
            &["other", "T", "k", "text", "v", "text", "siblings"],
            &["Shop", "T", "Id", "bigint", "select", "double", "last_write_wins"],
            &["dunlin", "T", "k", "soundex", "v", "text", "siblings"],
        ]);
        let found = TableColumns::find(&reply, &"\"Shop\".\"T\"".parse().unwrap()).unwrap();
        assert_eq!((found.key_name(), found.value_name()), ("\"Id\"".into(), "\"select\"".into()));
        assert_eq!((found.key_type, found.value_type), (ColumnType::Bigint, ColumnType::Double));
        assert_eq!(found.conflicts, ConflictMode::LastWriteWins);
        for absent in ["shop.t", "other.t", "\"T\""] {
            assert_eq!(TableColumns::find(&reply, &absent.parse().unwrap()), None, "{absent}");
        }
    }

    #[test]
    fn cells_are_validated_against_column_type() {
        let reply = listed(&[&["dunlin", "t", "k", "bigint", "v", "boolean", "siblings"]]);
        let columns = TableColumns::find(&reply, &"t".parse().unwrap()).unwrap();
        assert_eq!(columns.key_literal("-5").unwrap().to_string(), "-5");
        let wrong = columns.key_literal("5; DROP TABLE t").unwrap_err().to_string();
        assert!(wrong.contains("an integer such as 42"), "{wrong}");
        assert!(columns.value_literal("yes").is_err());
    }
}
