//! The tables that a new cluster starts with.

use dunlin_cql::system::{
    DEFAULT_BLOB_TABLE, DEFAULT_COUNTER_TABLE, DEFAULT_DOCUMENT_TABLE, DEFAULT_KEYSPACE, DEFAULT_TABLE,
    MEMBERS_COLUMN,
};
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, Columns};
use dunlin_types::{ConflictMode, TableDef, TableId};

/// Returns the tables of [`dunlin_cql::system::CREATE_DEFAULT_TABLES`]. `kv` gets the given id, and the others ids that
/// differ from it in the two highest bits.
pub(super) fn default_tables(id: TableId) -> [TableDef; 4] {
    let table = |bits: u64, name, column, ty: ColumnType| {
        let key = ("key", ColumnType::Text, ColumnKind::PartitionKey).into();
        let is_multi_cell = !ty.is_scalar() || ty == ColumnType::Counter;
        let value = ColumnDef { is_multi_cell, ..(column, ty, ColumnKind::Regular).into() };
        let columns = Columns::new([key, value]).expect("these columns are valid");
        TableDef::new(TableId(id.0 ^ (bits << 62)), DEFAULT_KEYSPACE, name, columns, ConflictMode::Siblings)
    };
    [
        table(0, DEFAULT_TABLE, "value", ColumnType::Text),
        table(2, DEFAULT_BLOB_TABLE, "value", ColumnType::Blob),
        table(1, DEFAULT_DOCUMENT_TABLE, MEMBERS_COLUMN, ColumnType::map(ColumnType::Text, ColumnType::Text)),
        table(3, DEFAULT_COUNTER_TABLE, "value", ColumnType::Counter),
    ]
}
