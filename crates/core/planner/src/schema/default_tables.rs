//! The tables that a new cluster starts with.

use dunlin_cql::system::{DEFAULT_BLOB_TABLE, DEFAULT_KEYSPACE, DEFAULT_TABLE};
use dunlin_types::schema::{ColumnKind, ColumnType, Columns};
use dunlin_types::{ConflictMode, TableDef, TableId};

/// Returns `kv` and `blobs`, which map text keys to text and to bytes, and keep siblings. `kv` gets the given id, and
/// `blobs` the one that differs from it in the highest bit.
pub(super) fn default_tables(id: TableId) -> [TableDef; 2] {
    let table = |id, name, value_type| {
        let key = ("key", ColumnType::Text, ColumnKind::PartitionKey);
        let columns =
            Columns::new([key, ("value", value_type, ColumnKind::Regular)]).expect("these columns are valid");
        TableDef::new(id, DEFAULT_KEYSPACE, name, columns, ConflictMode::Siblings)
    };
    [
        table(id, DEFAULT_TABLE, ColumnType::Text),
        table(TableId(id.0 ^ (1 << 63)), DEFAULT_BLOB_TABLE, ColumnType::Blob),
    ]
}
