//! Columns of results and of bind markers, and their types (section 4.2.5.2 of the native protocol
//! specification).

use crate::column_type::put_type;
use crate::frame::ProtocolVersion;
use crate::wire::{put_int, put_short, put_string};

pub use dunlin_types::schema::ColumnType;

/// Name and type of a result column or bind marker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Column {
    /// Column name.
    pub name: String,
    /// Column type.
    pub column_type: ColumnType,
}

impl Column {
    /// Creates a column.
    pub fn new(name: impl Into<String>, column_type: ColumnType) -> Column {
        Column { name: name.into(), column_type }
    }
}

/// Column metadata of a result or of a statement's bind markers. All columns belong to one table.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ColumnSpecs {
    /// The table's keyspace.
    pub keyspace: String,
    /// Table name.
    pub table: String,
    /// The columns, in wire order.
    pub columns: Vec<Column>,
}

/// Flag bits of the `<metadata>` part of a native protocol result.
const GLOBAL_TABLE: i32 = 0x01;
const MORE_PAGES: i32 = 0x02;
const NO_METADATA: i32 = 0x04;

impl ColumnSpecs {
    /// Appends the `<metadata>` of a `Rows` result. `page` is the paging state of the next page.
    pub(crate) fn put(&self, out: &mut Vec<u8>, page: Option<&[u8]>, version: ProtocolVersion) {
        put_int(out, self.global_table_flag() | if page.is_some() { MORE_PAGES } else { 0 });
        self.put_count(out);
        if page.is_some() {
            crate::wire::put_bytes(out, page);
        }
        self.put_specs(out, version);
    }

    /// Appends the `<metadata>` of bind markers. `keys` are the indexes of the markers that form the
    /// partition key.
    pub(crate) fn put_bound(&self, out: &mut Vec<u8>, keys: &[u16], version: ProtocolVersion) {
        debug_assert!(keys.iter().all(|key| usize::from(*key) < self.columns.len()), "a key is a marker");
        put_int(out, self.global_table_flag());
        self.put_count(out);
        if version >= ProtocolVersion::V4 {
            put_int(out, i32::try_from(keys.len()).expect("the partition key's column count fits in an i32"));
            keys.iter().for_each(|key| put_short(out, *key));
        }
        self.put_specs(out, version);
    }

    /// Appends the `<metadata>` of a statement that returns no rows.
    pub(crate) fn put_none(out: &mut Vec<u8>) {
        put_int(out, NO_METADATA);
        put_int(out, 0);
    }

    fn put_count(&self, out: &mut Vec<u8>) {
        put_int(out, i32::try_from(self.columns.len()).expect("the column count fits in an i32"));
    }

    /// Returns the `Global_tables_spec` flag, which names the table once for all columns, or 0 if there are
    /// no columns.
    fn global_table_flag(&self) -> i32 {
        if self.columns.is_empty() { 0 } else { GLOBAL_TABLE }
    }

    fn put_specs(&self, out: &mut Vec<u8>, version: ProtocolVersion) {
        if self.columns.is_empty() {
            return;
        }
        put_string(out, &self.keyspace);
        put_string(out, &self.table);
        for column in &self.columns {
            put_string(out, &column.name);
            put_type(out, &column.column_type, version);
        }
    }
}
