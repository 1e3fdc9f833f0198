//! Name resolution for the planner, with errors that suggest the intended name.

use super::session::SessionState;
use crate::error::{PlanError, PlanResult, hint, invalid, unknown_column};
use crate::expression::ColumnSpec;
use crate::syntax::lexer::shorten;
use crate::syntax::name::{Quoted, TableName};
use crate::system;
use dunlin_types::TableDef;
use dunlin_types::schema::{ColumnDef, IndexDef, KeyspaceDef, Schema, UserType};
use std::sync::Arc;

/// The index, name and type of each bind marker found so far.
pub(super) type Markers = Vec<(usize, ColumnSpec)>;

/// Planning context for one statement: the schema and the session.
pub(super) struct Planner<'a> {
    pub schema: &'a Schema,
    pub session: &'a SessionState,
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

    pub fn user_type(&self, name: &TableName) -> PlanResult<&'a Arc<UserType>> {
        let keyspace = &self.keyspace(self.keyspace_of(name))?.name;
        self.schema.user_type(keyspace, &name.table).ok_or_else(|| {
            let defined = self.schema.user_types().filter(|def| def.keyspace == *keyspace);
            not_found("type", &shorten(&name.table), keyspace, defined.map(|def| def.name.as_str()))
        })
    }

    pub fn index(&self, name: &TableName) -> PlanResult<(&'a Arc<TableDef>, &'a IndexDef)> {
        let keyspace = &self.keyspace(self.keyspace_of(name))?.name;
        self.schema.index(keyspace, &name.table).ok_or_else(|| {
            let tables = self.schema.tables().filter(|def| def.keyspace == *keyspace);
            let names = tables.flat_map(|def| &def.indexes).map(|index| index.name.as_str());
            not_found("index", &shorten(&name.table), keyspace, names)
        })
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
        Err(not_found("table", &name.table, keyspace, names))
    }
}

/// Creates the error for a table, index or type (`kind`) that is not among the `names` in its keyspace.
pub(super) fn not_found<'n>(
    kind: &str,
    name: &str,
    keyspace: &str,
    names: impl Iterator<Item = &'n str>,
) -> PlanError {
    let hint = hint(name, names);
    invalid(format!("{kind} {} does not exist in keyspace {}{hint}", Quoted(name), Quoted(keyspace)))
}

/// Looks up a column by name.
pub(super) fn column<'t>(table: &'t TableDef, name: &str) -> PlanResult<&'t ColumnDef> {
    table.column(name).ok_or_else(|| unknown_column(Some(table), table.columns(), name))
}

/// Formats column names as `a, b`.
pub(super) fn column_names<'t>(columns: impl IntoIterator<Item = &'t ColumnDef>) -> String {
    columns.into_iter().map(|column| Quoted(&column.name).to_string()).collect::<Vec<_>>().join(", ")
}
