//! Access to the row from which an expression is selected.

use crate::key::needs_cell;
use bytes::Bytes;
use dunlin_types::schema::{ColumnDef, ColumnKind};
use dunlin_types::{Key, Micros, Token};

/// One row of a table, including the static columns of its partition. `None` means null.
pub trait RowSource {
    /// Returns the value of the partition key column at `position`.
    fn partition_value(&self, position: usize) -> Option<Bytes>;
    /// Returns the value of the clustering column at `position`; null in a partition that has only statics.
    fn clustering_value(&self, position: usize) -> Option<Bytes>;
    /// Returns the value of a live cell.
    fn value(&self, column: &ColumnDef) -> Option<Bytes>;
    /// Returns the write timestamp of a live cell.
    fn write_time(&self, column: &ColumnDef) -> Option<Micros>;
    /// Returns the remaining time to live of a live cell, in seconds.
    fn ttl_s(&self, column: &ColumnDef) -> Option<u64>;
    /// Returns the token of a serialised partition key of the table, which need not be this row's.
    fn token(&self, partition: &Key) -> Option<Token>;
    /// Returns the causal context of the row, or of the statics if `column` is static.
    fn context(&self, column: &ColumnDef) -> Option<String>;
}

/// Part of a row that an expression reads.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum RowInput {
    /// Value of a column. The number is its position in the partition key or among the clustering columns.
    Value(ColumnDef, usize),
    WriteTime(ColumnDef),
    Ttl(ColumnDef),
    Context(ColumnDef),
}

impl RowInput {
    #[inline]
    pub fn read(&self, row: &(impl RowSource + ?Sized)) -> Option<Bytes> {
        match self {
            RowInput::Value(column, position) => match column.kind {
                ColumnKind::Static | ColumnKind::Regular => row.value(column),
                ColumnKind::PartitionKey => row.partition_value(*position),
                ColumnKind::Clustering(_) if needs_cell(column) => {
                    row.value(column).or_else(|| row.clustering_value(*position))
                }
                ColumnKind::Clustering(_) => row.clustering_value(*position),
            },
            RowInput::WriteTime(column) => {
                Some(Bytes::copy_from_slice(&row.write_time(column)?.0.to_be_bytes()))
            }
            RowInput::Ttl(column) => {
                let seconds = i32::try_from(row.ttl_s(column)?).unwrap_or(i32::MAX);
                Some(Bytes::copy_from_slice(&seconds.to_be_bytes()))
            }
            RowInput::Context(column) => row.context(column).map(Bytes::from),
        }
    }
}
