//! Definition of a system table: its columns, the function that generates its rows, and the encoding of its cells.

use crate::logins::AuthenticatedUser;
use crate::services::ClientServices;
use dunlin_cql::expression::ColumnSpec;
use dunlin_cql::syntax::statement::SelectStatement;
use dunlin_cql::{InMemorySelect, PlanError};
use dunlin_native::wire::{inet_bytes, put_bytes, put_int};
use dunlin_replication::message::trace::TraceSession;
use dunlin_replication::view::View;
use dunlin_types::TableId;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, Columns, ConflictMode, SortOrder, TableDef};
use std::net::IpAddr;
use std::sync::Arc;

/// Node state from which the rows of system tables are generated.
pub(super) struct SystemSource<'a> {
    pub services: &'a ClientServices,
    /// The traces that a read of `system_traces` has fetched.
    pub traces: &'a [Arc<TraceSession>],
    pub view: Arc<View>,
    /// The system tables that `system_schema` describes.
    pub tables: &'static [SystemTable],
    /// The requesting user, if authentication is enabled.
    pub user: Option<&'a AuthenticatedUser>,
}

/// Definition of a system table.
pub struct SystemTable {
    /// Name of the table's keyspace.
    pub keyspace: &'static str,
    /// Table name.
    pub name: &'static str,
    /// Number of leading columns that form the primary key. The first is the partition key.
    pub(super) key_columns: usize,
    pub(super) columns: Vec<(&'static str, ColumnType)>,
    /// Generates all rows, each with one cell per column.
    pub(super) rows: fn(&SystemSource<'_>) -> Vec<Vec<SystemCell>>,
}

impl SystemTable {
    /// Validates a `SELECT` from this table.
    ///
    /// # Errors
    ///
    /// Fails like [`InMemorySelect::new`].
    pub fn select(&self, select: &SelectStatement) -> Result<InMemorySelect, PlanError> {
        let columns =
            self.columns.iter().map(|(name, ty)| ColumnSpec { name: (*name).to_owned(), ty: ty.clone() });
        InMemorySelect::new(columns, select)
    }

    /// Returns the definition under which `system_schema` lists this table.
    pub(super) fn to_table_def(&self, id: TableId) -> TableDef {
        let kind = |at| match at {
            0 => ColumnKind::PartitionKey,
            _ if at < self.key_columns => ColumnKind::Clustering(SortOrder::Ascending),
            _ => ColumnKind::Regular,
        };
        let columns = self.columns.iter().enumerate().map(|(at, (name, ty))| {
            // As in Cassandra, only the schema tables have frozen collections.
            let is_multi_cell = !ty.is_scalar() && self.keyspace != "system_schema";
            ColumnDef { is_multi_cell, ..(*name, ty.clone(), kind(at)).into() }
        });
        let columns = Columns::new(columns).expect("the columns of a system table have distinct names");
        TableDef::new(id, self.keyspace, self.name, columns, ConflictMode::LastWriteWins)
    }
}

/// A cell in the native protocol encoding of its column's type; `None` is null.
pub(super) type SystemCell = Option<Vec<u8>>;

pub(super) const TEXT: ColumnType = ColumnType::Text;
pub(super) const INT: ColumnType = ColumnType::Int;
pub(super) const UUID: ColumnType = ColumnType::Uuid;
pub(super) const INET: ColumnType = ColumnType::Inet;
pub(super) const BOOLEAN: ColumnType = ColumnType::Boolean;
pub(super) const DOUBLE: ColumnType = ColumnType::Double;

pub(super) fn text_map_type() -> ColumnType {
    ColumnType::map(TEXT, TEXT)
}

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
pub(super) fn texts(texts: impl ExactSizeIterator<Item = String>) -> SystemCell {
    let mut out = Vec::new();
    put_int(&mut out, i32::try_from(texts.len()).expect("the collection size fits in an i32"));
    texts.for_each(|text| put_bytes(&mut out, Some(text.as_bytes())));
    Some(out)
}

pub(super) fn text_map(entries: &[(&str, &str)]) -> SystemCell {
    let mut out = Vec::new();
    put_int(&mut out, i32::try_from(entries.len()).expect("the map size fits in an i32"));
    for (name, value) in entries {
        put_bytes(&mut out, Some(name.as_bytes()));
        put_bytes(&mut out, Some(value.as_bytes()));
    }
    Some(out)
}
