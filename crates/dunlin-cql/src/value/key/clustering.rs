//! Clustering keys: the [order-preserving encodings](crate::value::ordered) of the columns' values, concatenated.
//! A range of such keys can be converted back to conditions on the values.

use super::partition::{KeyValues, corrupt_key};
use crate::error::PlanError;
use crate::value::ordered::{decode_next, encode_ordered, is_lossy, xor};
use crate::value::validate;
use bytes::Bytes;
use dunlin_types::TableDef;
use dunlin_types::limits::KEY_BYTES_MAX;
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::{ROW, prefix_end};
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

fn order_mask(column: &ColumnDef) -> u8 {
    if matches!(column.kind, ColumnKind::Clustering(SortOrder::Descending)) { 0xff } else { 0 }
}

/// One end of an interval of rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusteringBound {
    /// Values of the first clustering columns; empty for an open end.
    pub prefix: KeyValues,
    /// Whether the interval includes the rows that have this prefix.
    pub is_inclusive: bool,
}

impl ClusteringBound {
    /// Returns the bound on at most `length` columns that includes as many rows as possible, but no further ones.
    fn inner(&self, length: usize) -> ClusteringBound {
        ClusteringBound {
            is_inclusive: self.is_inclusive && self.prefix.len() <= length,
            ..self.outer(length)
        }
    }

    /// Returns the inclusive bound on the first `length` columns.
    fn outer(&self, length: usize) -> ClusteringBound {
        ClusteringBound { prefix: self.prefix.iter().take(length).cloned().collect(), is_inclusive: true }
    }
}

/// Returns the lower and upper bounds of disjoint intervals that together contain exactly the rows in `range`.
///
/// Each interval fixes some leading columns and limits the next one. Its bounds therefore compare by value, in
/// ascending order, even if the columns have different clustering orders. There are fewer than two per column.
///
/// # Errors
///
/// Fails unless each end of the range is directly before or after a prefix of clustering values.
pub fn clustering_intervals(
    table: &TableDef,
    range: &KeyRange,
) -> Result<impl Iterator<Item = [ClusteringBound; 2]>, PlanError> {
    let decode = |rows| decode_bounds(table.clustering(), &rows).ok_or_else(|| corrupt_key(table));
    let bounds = range.intersection(&KeyRange::rows()).map(decode).transpose()?;
    Ok(bounds.into_iter().flat_map(|(first, last)| split_by_column(table.clustering(), first, last)))
}

/// Splits the rows between two bounds in clustering order. It is lazy, because the result's size is quadratic.
fn split_by_column(
    columns: &[ColumnDef],
    first: ClusteringBound,
    last: ClusteringBound,
) -> impl Iterator<Item = [ClusteringBound; 2]> {
    let common = first.prefix.iter().zip(&last.prefix).take_while(|(a, b)| a == b).count();
    let middle = (common, first.inner(common + 1), last.inner(common + 1));
    let heads =
        (common + 1..first.prefix.len()).rev().map(move |at| (at, first.inner(at + 1), first.outer(at)));
    let tails = (common + 1..last.prefix.len()).map(move |at| (at, last.outer(at), last.inner(at + 1)));
    heads.chain([middle]).chain(tails).map(|(at, from, to)| {
        let is_descending = columns.get(at).is_some_and(|column| order_mask(column) != 0);
        if is_descending { [to, from] } else { [from, to] }
    })
}

/// Decodes both ends of a range.
fn decode_bounds(
    columns: &[ColumnDef],
    KeyRange { start, end }: &KeyRange,
) -> Option<(ClusteringBound, ClusteringBound)> {
    let first = choose_bound(starting_at(columns, start), || ending_at(columns, start));
    let last = choose_bound(ending_at(columns, end), || starting_at(columns, end));
    first.zip(last)
}

/// Chooses between the two forms of a bound between adjacent values. The inclusive one is preferred unless it ends in
/// an empty value, which drivers decode as null, and so as an open end.
fn choose_bound(
    inclusive: Option<KeyValues>,
    exclusive: impl FnOnce() -> Option<KeyValues>,
) -> Option<ClusteringBound> {
    if inclusive.as_ref().is_none_or(|prefix| prefix.last().is_some_and(Bytes::is_empty))
        && let Some(prefix) = exclusive()
    {
        return Some(ClusteringBound { prefix, is_inclusive: false });
    }
    inclusive.map(|prefix| ClusteringBound { prefix, is_inclusive: true })
}

/// Returns the prefix whose rows start at `position`.
fn starting_at(columns: &[ColumnDef], position: &Bytes) -> Option<KeyValues> {
    let (values, encoded) = decode_prefix(columns, position, position.len())?;
    (encoded == position[..]).then_some(values)
}

/// Returns the prefix whose rows end directly before `position`.
fn ending_at(columns: &[ColumnDef], position: &Bytes) -> Option<KeyValues> {
    if let Some((row, encoded)) = decode_prefix(columns, position, position.len())
        && encoded.len() < position.len()
    {
        // The position is a successor of a complete key.
        return Some(row);
    }
    // Inverts `prefix_end`, which removes trailing `ff` bytes and increments the last remaining byte.
    let mut key = position.to_vec();
    *key.last_mut()? = position.last()?.checked_sub(1)?;
    key.resize(key.len().max(KEY_BYTES_MAX), u8::MAX);
    let (values, encoded) = decode_prefix(columns, &key.into(), position.len())?;
    // The values are copied, because they would keep the padding allocated.
    (prefix_end(&encoded) == *position)
        .then(|| values.iter().map(|value| Bytes::copy_from_slice(value)).collect())
}

/// Decodes the values that begin in the first `length` bytes of `key`, and returns them with their encoding. Returns
/// `None` unless they are valid, and `key` starts with that encoding.
fn decode_prefix(columns: &[ColumnDef], key: &Bytes, length: usize) -> Option<(KeyValues, Vec<u8>)> {
    let mut values = KeyValues::new();
    let mut encoded = vec![ROW];
    let mut at = 1;
    for column in columns {
        if at >= length {
            break;
        }
        let value = validate(&column.ty, &decode_next(&column.ty, key, &mut at, order_mask(column))?).ok()?;
        encode_clustering(column, &value, &mut encoded);
        values.push(value);
    }
    key.starts_with(&encoded).then_some((values, encoded))
}
