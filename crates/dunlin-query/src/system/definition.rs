//! Definition of a system table: its columns, the function that generates its rows, and the encoding of its cells.

use crate::logins::AuthenticatedUser;
use crate::services::ClientServices;
use dunlin_cql::syntax::statement::{ColumnDeclaration, SchemaStatement, SelectStatement};
use dunlin_cql::{InMemorySelect, PlanError, Statement, parse};
use dunlin_native::wire::{inet_bytes, put_bytes, put_int};
use dunlin_replication::message::trace::TraceSession;
use dunlin_replication::view::View;
use dunlin_types::schema::{ColumnDef, ColumnKind, Columns, ConflictMode, Schema, SortOrder, TableDef};
use dunlin_types::{ColumnSpec, TableId};
use std::net::IpAddr;
use std::sync::Arc;

/// Node state from which the rows of system tables are generated.
pub(super) struct SystemSource<'a> {
    pub services: &'a ClientServices,
    /// The traces that a read of `system_traces` has fetched.
    pub traces: &'a [Arc<TraceSession>],
    pub view: Arc<View>,
    /// The columns of the table that is read.
    pub columns: &'a [ColumnSpec],
    /// The system tables that `system_schema` describes.
    pub tables: &'static [SystemTable],
    /// The requesting user, if authentication is enabled.
    pub user: Option<&'a AuthenticatedUser>,
}

/// Definition of a system table.
pub struct SystemTable {
    /// Name of the table's keyspace.
    pub keyspace: String,
    /// Table name.
    pub name: String,
    /// Number of leading columns that form the primary key. The first is the partition key.
    key_columns: usize,
    pub(super) columns: Vec<ColumnSpec>,
    pub(super) rows: RowGenerator,
}

/// Function that generates all rows of a table, each with one cell per column.
pub(super) type RowGenerator = fn(&SystemSource<'_>) -> Vec<Vec<SystemCell>>;

impl SystemTable {
    /// Defines a table by a `CREATE TABLE` statement that declares the key columns first. `SELECT *` returns the
    /// columns in the declared order.
    pub(super) fn new(statement: &str, rows: RowGenerator) -> SystemTable {
        let Ok(Statement::Schema(SchemaStatement::CreateTable(create))) = parse(statement) else {
            panic!("invalid definition of a system table: {statement}");
        };
        let keyspace = create.table.keyspace.expect("the name of a system table is qualified");
        let column = |ColumnDeclaration { name, type_name, .. }| {
            let ty =
                type_name.resolve(&Schema::default(), &keyspace).expect("system tables use built-in types");
            ColumnSpec { name, ty }
        };
        let columns: Vec<_> = create.columns.into_iter().map(column).collect();
        let key = create.primary_keys[0].partition.iter().chain(&create.primary_keys[0].clustering);
        assert!(key.clone().zip(&columns).all(|(name, column)| *name == column.name), "the key comes first");
        SystemTable { keyspace, name: create.table.table, key_columns: key.count(), columns, rows }
    }

    /// Validates a `SELECT` from this table.
    ///
    /// # Errors
    ///
    /// Fails like [`InMemorySelect::new`].
    pub fn select(&self, select: &SelectStatement) -> Result<InMemorySelect, PlanError> {
        InMemorySelect::new(self.columns.iter().cloned(), select)
    }

    /// Returns the definition under which `system_schema` lists this table.
    pub(super) fn to_table_def(&self, id: TableId) -> TableDef {
        let kind = |at| match at {
            0 => ColumnKind::PartitionKey,
            _ if at < self.key_columns => ColumnKind::Clustering(SortOrder::Ascending),
            _ => ColumnKind::Regular,
        };
        let columns = self.columns.iter().enumerate().map(|(at, ColumnSpec { name, ty })| {
            // As in Cassandra, only the schema tables have frozen collections.
            let is_multi_cell = !ty.is_scalar() && self.keyspace != "system_schema";
            ColumnDef { is_multi_cell, ..(name.as_str(), ty.clone(), kind(at)).into() }
        });
        let columns = Columns::new(columns).expect("the columns of a system table have distinct names");
        TableDef::new(id, &self.keyspace, &self.name, columns, ConflictMode::LastWriteWins)
    }
}

/// A cell in the native protocol encoding of its column's type; `None` is null.
pub(super) type SystemCell = Option<Vec<u8>>;

pub(super) fn text(text: impl AsRef<str>) -> SystemCell {
    Some(text.as_ref().as_bytes().to_vec())
}

pub(super) fn int(n: i32) -> SystemCell {
    Some(n.to_be_bytes().to_vec())
}

pub(super) fn boolean(yes: bool) -> SystemCell {
    Some(vec![yes.into()])
}

pub(super) fn double(x: f64) -> SystemCell {
    Some(x.to_be_bytes().to_vec())
}

pub(super) fn inet(ip: IpAddr) -> SystemCell {
    Some(inet_bytes(ip))
}

/// Encodes a list or set of text values.
pub(super) fn texts(texts: &[impl AsRef<str>]) -> SystemCell {
    collection(texts.len(), texts.iter().map(|text| text.as_ref()))
}

pub(super) fn text_map(entries: &[(impl AsRef<str>, impl AsRef<str>)]) -> SystemCell {
    collection(entries.len(), entries.iter().flat_map(|(key, value)| [key.as_ref(), value.as_ref()]))
}

fn collection<'a>(length: usize, items: impl Iterator<Item = &'a str>) -> SystemCell {
    let mut out = Vec::new();
    put_int(&mut out, i32::try_from(length).expect("the collection size fits in an i32"));
    items.for_each(|text| put_bytes(&mut out, Some(text.as_bytes())));
    Some(out)
}
