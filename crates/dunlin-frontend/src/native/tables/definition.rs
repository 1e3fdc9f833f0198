//! Definition of a virtual table: its columns, and the function that generates its rows.

use super::cells::VirtualCell;
use dunlin_native::column::ColumnType;
use dunlin_query::ClientServices;
use dunlin_query::logins::AuthenticatedUser;
use dunlin_replication::message::trace::TraceSession;
use dunlin_replication::view::View;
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
    pub(super) columns: Vec<(&'static str, ColumnType)>,
    /// Generates all rows, each with one cell per column.
    pub(super) rows: fn(&VirtualTableSource<'_>) -> Vec<Vec<VirtualCell>>,
}
