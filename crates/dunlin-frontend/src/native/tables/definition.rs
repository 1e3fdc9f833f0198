//! Definition of a virtual table: its columns, and the function that generates its rows.

use super::cells::VirtualCell;
use dunlin_native::column::ColumnType;
use dunlin_query::ClientServices;
use dunlin_query::logins::AuthenticatedUser;
use dunlin_replication::message::trace::TraceSession;
use dunlin_replication::view::View;
use dunlin_types::TableId;
use dunlin_types::schema::{ColumnDef, ColumnKind, Columns, ConflictMode, SortOrder, TableDef};
use std::sync::Arc;

/// Node state from which the rows of virtual tables are generated.
pub(in crate::native) struct VirtualTableSource<'a> {
    pub services: &'a ClientServices,
    /// The traces that a read of `system_traces` has fetched.
    pub traces: &'a [Arc<TraceSession>],
    pub view: Arc<View>,
    /// The requesting user, if authentication is enabled.
    pub user: Option<&'a AuthenticatedUser>,
}

/// Definition of a virtual system table.
pub(in crate::native) struct VirtualTable {
    pub keyspace: &'static str,
    pub name: &'static str,
    /// Number of leading columns that form the primary key. The first is the partition key.
    pub(super) key_columns: usize,
    pub(super) columns: Vec<(&'static str, ColumnType)>,
    /// Generates all rows, each with one cell per column.
    pub(super) rows: fn(&VirtualTableSource<'_>) -> Vec<Vec<VirtualCell>>,
}

impl VirtualTable {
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
        let columns = Columns::new(columns).expect("the columns of a virtual table have distinct names");
        TableDef::new(id, self.keyspace, self.name, columns, ConflictMode::LastWriteWins)
    }
}
