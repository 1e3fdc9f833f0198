//! Clustering keys: the [order-preserving encodings](crate::value::ordered) of the columns' values, concatenated.

use super::partition::{KeyValues, corrupt_key};
use crate::error::PlanError;
use crate::value::ordered::{decode_next, encode_ordered, is_lossy, xor};
use bytes::Bytes;
use dunlin_types::TableDef;
use dunlin_types::partition::key::ROW;
use dunlin_types::schema::{ColumnDef, ColumnKind, SortOrder};

/// Appends the encoding of a validated value of a clustering column to `out`.
pub fn encode_clustering(column: &ColumnDef, value: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    encode_ordered(&column.ty, value, out);
    xor(&mut out[start..], order_mask(column));
}

/// Decodes the clustering values of a row from the part of its storage key that follows the partition prefix.
///
/// # Errors
///
/// Fails if `suffix` is not that of a row of the table.
pub fn clustering_values(table: &TableDef, suffix: &Bytes) -> Result<KeyValues, PlanError> {
    let mut at = 1;
    let mut values = KeyValues::new();
    for column in table.clustering() {
        values.push(
            decode_next(&column.ty, suffix, &mut at, order_mask(column)).ok_or_else(|| corrupt_key(table))?,
        );
    }
    let is_row = !table.is_clustered() || suffix.first() == Some(&ROW) && at == suffix.len();
    if is_row { Ok(values) } else { Err(corrupt_key(table)) }
}

/// Returns whether `column` is a clustering column whose value must also be stored as a cell, because the key
/// loses part of it: the decimals 1.5 and 1.50 are one key, but are read back as written.
pub fn needs_cell(column: &ColumnDef) -> bool {
    matches!(column.kind, ColumnKind::Clustering(_)) && is_lossy(&column.ty)
}

pub(super) fn order_mask(column: &ColumnDef) -> u8 {
    if matches!(column.kind, ColumnKind::Clustering(SortOrder::Descending)) { 0xff } else { 0 }
}
