//! Name resolution for the planner, with errors that suggest the intended name.

use super::error::{PlanError, PlanResult, invalid, too_large};
use super::session::SessionState;
pub(super) use crate::error::{hint, nearest};
use crate::literal::Literal;
use crate::name::{Quoted, TableName};
use crate::system;
use crate::value;
use bytes::Bytes;
use dunlin_types::schema::{ColumnType, KeyspaceDef, Schema};
use dunlin_types::trim::ValueKind;
use dunlin_types::{Key, Micros, TableDef};
use std::cell::OnceCell;
use std::sync::Arc;

/// Planning context for one statement: the schema, the session and the statement's time.
pub(super) struct Planner<'a> {
    pub schema: &'a Schema,
    pub session: &'a SessionState,
    /// The statement's time, set when a function first needs it.
    pub now: OnceCell<Micros>,
}

impl<'a> Planner<'a> {
    pub fn keyspace(&self, name: &str) -> PlanResult<&'a KeyspaceDef> {
        if name.is_empty() {
            return Err(invalid(
                "no keyspace has been specified: USE one, or name the table as keyspace.table",
            ));
        }
        if name == system::KEYSPACE {
            return Err(invalid("the system keyspace is read-only"));
        }
        self.schema.keyspace(name).ok_or_else(|| {
            let names = self.schema.keyspaces().map(|def| def.name.as_str());
            invalid(format!("keyspace {} does not exist{}", Quoted(name), hint(name, names)))
        })
    }

    /// Returns the keyspace of a table name, defaulting to the session's keyspace.
    pub fn keyspace_of<'n>(&self, name: &'n TableName) -> &'n str
    where
        'a: 'n,
    {
        name.keyspace.as_deref().unwrap_or(&self.session.keyspace)
    }

    pub fn table(&self, name: &TableName) -> PlanResult<&'a Arc<TableDef>> {
        let keyspace = self.keyspace_of(name);
        if let Some(table) = self.schema.shared_table(keyspace, &name.table) {
            return Ok(table);
        }
        if keyspace == system::KEYSPACE {
            return Err(invalid("tables in the system keyspace are read-only"));
        }
        self.keyspace(keyspace)?;
        let names = self.schema.tables().filter(|def| def.keyspace == keyspace).map(|def| def.name.as_str());
        let hint = hint(&name.table, names);
        Err(invalid(format!(
            "table {} does not exist in keyspace {}{hint}",
            Quoted(&name.table),
            Quoted(keyspace)
        )))
    }
}

/// Checks that `column` is the table's key column.
pub(super) fn check_key_column(table: &TableDef, column: &str) -> PlanResult<()> {
    if column == table.partition_key()[0].name {
        return Ok(());
    }
    Err(if find_value_column(table, column).is_some() {
        invalid(format!(
            "{} is {} value column; rows can only be looked up by the key column {}",
            Quoted(column),
            if table.value_kind == ValueKind::Row { "a" } else { "the" },
            Quoted(&table.partition_key()[0].name)
        ))
    } else {
        unknown_column(table, column)
    })
}

/// Returns the number and type of a value column.
pub(super) fn value_column<'t>(table: &'t TableDef, column: &str) -> PlanResult<(u16, &'t ColumnType)> {
    find_value_column(table, column).ok_or_else(|| {
        if column != table.partition_key()[0].name {
            return unknown_column(table, column);
        }
        let (names, of) = (
            value_names(table),
            if table.value_kind == ValueKind::Row { "columns are" } else { "column is" },
        );
        invalid(format!("{} is the key column; the value {of} {names}", Quoted(column)))
    })
}

fn value_names(table: &TableDef) -> String {
    table.value_columns().map(|column| Quoted(&column.name).to_string()).collect::<Vec<_>>().join(", ")
}

pub(super) fn unknown_column(table: &TableDef, column: &str) -> PlanError {
    let values = match value_names(table) {
        none if none.is_empty() => String::new(),
        names => format!(" and {names} (value)"),
    };
    invalid(format!(
        "table {} has no column {}; its columns are {} (key){values}",
        Quoted(&table.name),
        Quoted(column),
        Quoted(&table.partition_key()[0].name)
    ))
}

impl Planner<'_> {
    /// Converts a literal to a key of `table`.
    ///
    /// # Errors
    ///
    /// Fails if the literal has the wrong type, or if the key is empty or too long.
    pub fn key(&self, table: &TableDef, literal: Literal) -> PlanResult<Key> {
        let constant = self.resolve_literal(&table.partition_key()[0].ty, literal);
        let bytes = constant
            .and_then(|literal| value::key_bytes(&table.partition_key()[0].ty, literal))
            .map_err(|e| {
                invalid(format!(
                    "invalid value for key column {} of type {}: {e}",
                    Quoted(&table.partition_key()[0].name),
                    table.partition_key()[0].ty.name()
                ))
            })?;
        Key::new(bytes).map_err(|e| match e.length {
            0 => invalid(e.to_string()),
            _ => too_large(e.to_string()),
        })
    }

    /// Converts a literal to the stored value of a table with a single value column.
    ///
    /// # Errors
    ///
    /// Fails if the literal is null, has the wrong type or is too large.
    pub fn value(&self, table: &TableDef, literal: Literal) -> PlanResult<Bytes> {
        if literal == Literal::Null {
            return Err(invalid("a value cannot be null; use DELETE to remove a key"));
        }
        self.encode_column(
            &table.regulars()[0].name,
            &table.regulars()[0].ty,
            literal,
            self.session.value_bytes_max,
        )
    }

    /// Converts a literal to the stored bytes of a column of the given type.
    ///
    /// # Errors
    ///
    /// Fails if the literal has the wrong type or its encoding exceeds `bytes_max`.
    pub fn encode_column(
        &self,
        column: &str,
        value_type: &ColumnType,
        literal: Literal,
        bytes_max: usize,
    ) -> PlanResult<Bytes> {
        let constant = self.resolve_literal(value_type, literal);
        let bytes = constant.and_then(|literal| value::value_bytes(value_type, literal)).map_err(|e| {
            invalid(format!("invalid value for column {} of type {}: {e}", Quoted(column), value_type.name()))
        })?;
        if bytes.len() > bytes_max {
            return Err(too_large(format!(
                "value too large: {} bytes, the maximum is {bytes_max}",
                bytes.len()
            )));
        }
        Ok(bytes)
    }
}

pub(super) fn find_value_column<'t>(table: &'t TableDef, name: &str) -> Option<(u16, &'t ColumnType)> {
    table.column(name).filter(|column| !column.kind.is_key()).map(|column| (column.id, &column.ty))
}
