//! Definition of a virtual table: its columns, and the function that generates its rows.

use super::cells::VirtualCell;
use crate::native::NativeServices;
use dunlin_native::column::{Column, ColumnSpecs, ColumnType};
use dunlin_query::ClientServices;
use dunlin_query::logins::AuthenticatedUser;
use dunlin_replication::view::View;
use std::sync::Arc;

/// Node state from which the rows of virtual tables are generated.
pub(in crate::native) struct VirtualTableSource<'a> {
    pub services: &'a ClientServices,
    pub native: &'a NativeServices,
    pub view: Arc<View>,
    /// The requesting user, if authentication is enabled.
    pub user: Option<&'a AuthenticatedUser>,
}

/// Definition of a virtual system table.
pub(in crate::native) struct VirtualTable {
    pub(super) keyspace: &'static str,
    pub(super) name: &'static str,
    pub(super) columns: Vec<(&'static str, ColumnType)>,
    /// Generates all rows, each with one cell per column.
    pub(super) rows: fn(&VirtualTableSource<'_>) -> Vec<Vec<VirtualCell>>,
}

impl VirtualTable {
    /// Returns the type of the named column, if it exists.
    pub fn column_type(&self, name: &str) -> Option<ColumnType> {
        self.columns.iter().find(|(column, _)| *column == name).map(|(_, column_type)| column_type.clone())
    }

    /// Returns result metadata for `columns` of this table.
    pub(super) fn column_specs(&self, columns: Vec<Column>) -> Arc<ColumnSpecs> {
        Arc::new(ColumnSpecs { keyspace: self.keyspace.to_owned(), table: self.name.to_owned(), columns })
    }
}
