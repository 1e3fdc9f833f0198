//! Columns of results and of bind markers, and their types (section 4.2.5.2 of the native protocol
//! specification).

use crate::version::ProtocolVersion;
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

fn type_id(ty: &ColumnType) -> u16 {
    match ty {
        ColumnType::Ascii => 0x01,
        ColumnType::Bigint => 0x02,
        ColumnType::Blob => 0x03,
        ColumnType::Boolean => 0x04,
        ColumnType::Decimal => 0x06,
        ColumnType::Double => 0x07,
        ColumnType::Float => 0x08,
        ColumnType::Int => 0x09,
        ColumnType::Timestamp => 0x0b,
        ColumnType::Uuid => 0x0c,
        ColumnType::Text => 0x0d,
        ColumnType::Varint => 0x0e,
        ColumnType::Timeuuid => 0x0f,
        ColumnType::Inet => 0x10,
        ColumnType::Date => 0x11,
        ColumnType::Time => 0x12,
        ColumnType::Smallint => 0x13,
        ColumnType::Tinyint => 0x14,
        ColumnType::Duration => 0x15,
        ColumnType::List(_) => 0x20,
        ColumnType::Map(_) => 0x21,
        ColumnType::Set(_) => 0x22,
        ColumnType::Tuple(_) => 0x31,
    }
}

/// Returns the name of Cassandra's class for a type that has no id in `version`, and is sent as a custom type.
fn custom_class(ty: &ColumnType, version: ProtocolVersion) -> Option<&'static str> {
    Some(match (ty, version) {
        (ColumnType::Duration, _) => "org.apache.cassandra.db.marshal.DurationType",
        (ColumnType::Date, ProtocolVersion::V3) => "org.apache.cassandra.db.marshal.SimpleDateType",
        (ColumnType::Time, ProtocolVersion::V3) => "org.apache.cassandra.db.marshal.TimeType",
        (ColumnType::Smallint, ProtocolVersion::V3) => "org.apache.cassandra.db.marshal.ShortType",
        (ColumnType::Tinyint, ProtocolVersion::V3) => "org.apache.cassandra.db.marshal.ByteType",
        _ => return None,
    })
}

/// Appends a type in the native protocol's `[option]` encoding.
fn put_type(out: &mut Vec<u8>, ty: &ColumnType, version: ProtocolVersion) {
    if let Some(class) = custom_class(ty, version) {
        put_short(out, 0);
        return put_string(out, class);
    }
    put_short(out, type_id(ty));
    match ty {
        ColumnType::List(element) | ColumnType::Set(element) => put_type(out, element, version),
        ColumnType::Map(entry) => {
            put_type(out, &entry.0, version);
            put_type(out, &entry.1, version);
        }
        ColumnType::Tuple(fields) => {
            put_short(
                out,
                u16::try_from(fields.len()).expect("a tuple has no more fields than a table has columns"),
            );
            fields.iter().for_each(|field| put_type(out, field, version));
        }
        _ => {}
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
