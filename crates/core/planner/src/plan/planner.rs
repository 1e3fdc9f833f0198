//! The context of planning: the state of the session, and name resolution with errors that suggest the intended name.

use super::wording::ErrorWording;
use crate::ClientProtocol;
use crate::error::{PlanResult, invalid, unknown_column};
use crate::expression::{FunctionSources, TypedMarker};
use crate::schema::{is_default_table_name, system_tables};
use crate::value::document::named_members;
use dunlin_cql::limits::PAGE_ROWS_DEFAULT;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::syntax::name::{Quoted, TableName};
use dunlin_cql::system;
use dunlin_types::limits::VALUE_BYTES_MAX;
use dunlin_types::schema::{ColumnDef, IndexDef, KeyspaceDef, Schema, UserType};
use dunlin_types::{Consistency, SerialConsistency, TableDef};
use std::sync::Arc;

/// Per-connection settings that persist between statements.
#[derive(Debug, Clone)]
pub struct SessionState {
    /// Keyspace for unqualified table names; empty if the session has not selected one.
    pub keyspace: String,
    /// Consistency level for statements that do not specify one.
    pub consistency: Consistency,
    /// Serial consistency level for conditional statements that do not specify one.
    pub serial: SerialConsistency,
    /// Whether every statement is as if it had `USING STRICT`.
    pub is_strict: bool,
    /// Page size set by `PAGING`; `None` means `OFF`.
    pub page_rows: Option<u32>,
    /// Whether `TRACING` is on.
    pub tracing: bool,
    /// Client protocol, which selects the protocol-specific defaults.
    pub protocol: ClientProtocol,
    /// Maximum value size for writes, in bytes. It comes from the node's configuration; no statement changes
    /// it.
    pub value_bytes_max: usize,
    /// Clock and random number generator for `now()`, `uuid()` and similar functions. If `None`, those
    /// functions are rejected.
    pub sources: Option<FunctionSources>,
}

impl Default for SessionState {
    fn default() -> SessionState {
        SessionState {
            keyspace: system::DEFAULT_KEYSPACE.to_owned(),
            consistency: Consistency::Quorum,
            serial: SerialConsistency::Serial,
            page_rows: Some(PAGE_ROWS_DEFAULT),
            is_strict: false,
            tracing: false,
            protocol: ClientProtocol::Text,
            value_bytes_max: VALUE_BYTES_MAX,
            sources: None,
        }
    }
}

/// The bind markers found so far.
pub(super) type Markers = Vec<TypedMarker>;

/// Planning context for one statement: the schema and the session.
pub(super) struct Planner<'a> {
    pub schema: &'a Schema,
    pub session: &'a SessionState,
    pub wording: ErrorWording,
}

impl<'a> Planner<'a> {
    pub fn keyspace(&self, name: &str) -> PlanResult<&'a KeyspaceDef> {
        if name.is_empty() {
            return Err(invalid(
                "No keyspace has been specified: USE one, or name the table as keyspace.table",
            ));
        }
        if system::is_keyspace(name) {
            return Err(self.wording.read_only(name));
        }
        self.schema.keyspace(name).ok_or_else(|| {
            let names = self.schema.keyspaces().map(|def| def.name.as_str());
            self.wording.missing_keyspace(name, names)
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
            self.wording.missing(
                "Type",
                keyspace,
                &shorten(&name.table),
                defined.map(|def| def.name.as_str()),
            )
        })
    }

    pub fn index(&self, name: &TableName) -> PlanResult<(&'a Arc<TableDef>, &'a IndexDef)> {
        let keyspace = &self.keyspace(self.keyspace_of(name))?.name;
        self.schema.index(keyspace, &name.table).ok_or_else(|| {
            let tables = self.schema.tables().filter(|def| def.keyspace == *keyspace);
            let names = tables.flat_map(|def| &def.indexes).map(|index| index.name.as_str());
            self.wording.missing("Index", keyspace, &shorten(&name.table), names)
        })
    }

    pub fn table(&self, name: &TableName) -> PlanResult<&'a Arc<TableDef>> {
        let keyspace = self.keyspace_of(name);
        if let Some(table) = self.schema.shared_table(keyspace, &name.table) {
            return Ok(table);
        }
        self.keyspace(keyspace)?;
        let names = self.schema.tables().filter(|def| def.keyspace == keyspace).map(|def| def.name.as_str());
        if is_default_table_name(keyspace, &name.table) {
            let mut error = self.wording.missing("Table", keyspace, &name.table, std::iter::empty());
            error.message += "; the command `dunlin create-tables` creates the default tables";
            return Err(error);
        }
        Err(self.wording.missing("Table", keyspace, &name.table, names))
    }
}

/// Looks up a table of a system keyspace.
pub(super) fn system_table(
    keyspace: &str,
    name: &str,
    wording: ErrorWording,
) -> PlanResult<&'static Arc<TableDef>> {
    let tables = || system_tables::of_keyspace(keyspace);
    let found = tables().find(|def| def.name == name);
    found.ok_or_else(|| wording.missing("Table", keyspace, name, tables().map(|def| def.name.as_str())))
}

/// Looks up a column by name.
pub(super) fn column<'t>(table: &'t TableDef, name: &str) -> PlanResult<&'t ColumnDef> {
    table.column(name).ok_or_else(|| match named_members(table, name) {
        Some(_) => invalid(
            "a document can only be selected, set or changed: find it by its key or by an entry of \"$members\", and \
             test it with IF EXISTS or IF CONTEXT",
        ),
        None => unknown_column(Some(table), table.columns(), name),
    })
}

/// Formats column names as `a, b`.
pub(super) fn column_names<'t>(columns: impl IntoIterator<Item = &'t ColumnDef>) -> String {
    columns.into_iter().map(|column| Quoted(&column.name).to_string()).collect::<Vec<_>>().join(", ")
}
