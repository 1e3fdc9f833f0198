//! Conversion between the values of primary key columns and the bytes of storage keys.
//!
//! A clustering key is the [order-preserving encodings](dunlin_cql::value::ordered) of the columns' values,
//! concatenated. A range of such keys can be converted back to conditions on the values.
//!
//! All values are in the native protocol's encoding and have been validated; see [`dunlin_cql::value`].

#[cfg(test)]
mod tests;

use crate::error::{PlanError, invalid, too_large};
use bytes::{Buf, Bytes};
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::value::ordered::{append_next, decode_next, xor};
use dunlin_cql::value::validate;
use dunlin_types::limits::KEY_BYTES_MAX;
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::{ROW, is_row, prefix_end};
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, SortOrder};
use dunlin_types::{ErrorCode, Key, TableDef};
use smallvec::SmallVec;

use dunlin_cql::value::ordered::{encode_ordered, is_lossy};

/// Maximum number of bytes that [`round_position`] adds to a position or removes from it, before it gives up and
/// returns an end of the partition.
const ROUNDED_BYTES_MAX: usize = 32;

/// Values of the partition key columns or of the clustering columns, in key order.
pub type KeyValues = SmallVec<Bytes, 4>;

/// Serialises one value for each partition key column. A composite key has the form that drivers hash: a
/// 2-byte length, the value and a zero byte for each column.
///
/// A key of one column is its value, except that a `bigint` has its sign bit flipped. Keys compare by their bytes,
/// so `1.50` and `1.5` are different partitions, as are `0.0` and `-0.0`.
///
/// # Errors
///
/// Fails if the number of values is wrong, or if the key is empty or too long.
pub fn partition_key(table: &TableDef, values: &[Bytes]) -> Result<Key, PlanError> {
    serialize_partition_key(table.partition_key(), values)
}

/// Like [`partition_key`], for a table that is given by its partition key columns.
pub(crate) fn serialize_partition_key(columns: &[ColumnDef], values: &[Bytes]) -> Result<Key, PlanError> {
    let bytes = match (columns, values) {
        ([column], [value]) if column.ty == ColumnType::Bigint => flip_sign_bit(value),
        ([_], [value]) => value.clone(),
        _ if columns.len() == values.len() => composite(values)?,
        _ => {
            return Err(invalid(format!(
                "the partition key has {} columns, but {} values were given",
                columns.len(),
                values.len()
            )));
        }
    };
    Key::new(bytes).map_err(|error| match error.length {
        0 => invalid(error.to_string()),
        _ => too_large(error.to_string()),
    })
}

/// Converts a `bigint` between its value encoding and its key encoding.
fn flip_sign_bit(bytes: &Bytes) -> Bytes {
    match <[u8; 8]>::try_from(bytes.as_ref()) {
        Ok(n) => Bytes::copy_from_slice(&(i64::from_be_bytes(n) ^ i64::MIN).to_be_bytes()),
        Err(_) => bytes.clone(),
    }
}

fn composite(values: &[Bytes]) -> Result<Bytes, PlanError> {
    let mut out =
        Vec::with_capacity(values.iter().map(|value| value.len() + 3).sum::<usize>().min(KEY_BYTES_MAX));
    for value in values {
        let length = u16::try_from(value.len()).map_err(|_| {
            too_large(format!(
                "partition key too large: a value has {} bytes, the maximum is {KEY_BYTES_MAX}",
                value.len()
            ))
        })?;
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(value);
        out.push(0);
    }
    Ok(out.into())
}

/// Splits a serialised partition key into the values of its columns; the inverse of [`partition_key`].
///
/// # Errors
///
/// Fails if the bytes are not a partition key of the table.
pub fn partition_values(table: &TableDef, key: &Bytes) -> Result<KeyValues, PlanError> {
    if let [column] = table.partition_key() {
        return Ok([if column.ty == ColumnType::Bigint { flip_sign_bit(key) } else { key.clone() }].into());
    }
    let mut rest = key.clone();
    let component = |_| {
        let length = usize::from(rest.try_get_u16().ok()?);
        let value = (length <= rest.len()).then(|| rest.split_to(length))?;
        (rest.try_get_u8().ok()? == 0).then_some(value)
    };
    let values: Option<KeyValues> = table.partition_key().iter().map(component).collect();
    values.filter(|_| rest.is_empty()).ok_or_else(|| corrupt_key(table))
}

fn corrupt_key(table: &TableDef) -> PlanError {
    let message =
        format!("corrupt key: a stored key does not match the primary key of table {}", Quoted(&table.name));
    PlanError { code: ErrorCode::ReadFailure, message }
}

/// Appends the encoding of a validated value of a clustering column to `out`.
pub fn encode_clustering(column: &ColumnDef, value: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    encode_ordered(&column.ty, value, out);
    xor(&mut out[start..], order_mask(column));
}

/// Returns the storage key of the row with these values, one for each column of the primary key. Clustering values that
/// are equal, such as `1.5` and `1.50`, give the same key.
///
/// # Errors
///
/// Fails if values of the partition key are missing, or if the key is empty or too long.
pub fn row_key(table: &TableDef, values: &[Bytes]) -> Result<Key, PlanError> {
    let (partition, clustering) = values.split_at(table.partition_key().len().min(values.len()));
    let mut suffix = Vec::from_iter(table.is_clustered().then_some(ROW));
    for (column, value) in table.clustering().iter().zip(clustering) {
        encode_clustering(column, value, &mut suffix);
    }
    table
        .storage_key(&partition_key(table, partition)?, &suffix)
        .map_err(|error| too_large(error.to_string()))
}

/// Decodes the clustering values of a row from the part of its storage key that follows the partition prefix. A row
/// of a compact table may have fewer values than there are columns.
///
/// # Errors
///
/// Fails if `suffix` is not that of a row of the table.
pub fn clustering_values(table: &TableDef, suffix: &Bytes) -> Result<KeyValues, PlanError> {
    let mut values = KeyValues::new();
    read_clustering(table, suffix, |column, at| {
        decode_next(&column.ty, suffix, at, order_mask(column)).map(|value| values.push(value))
    })?;
    Ok(values)
}

/// Calls `read` for each value in the key suffix of a row, with its offset, which `read` must advance.
#[inline]
fn read_clustering(
    table: &TableDef,
    suffix: &[u8],
    mut read: impl FnMut(&ColumnDef, &mut usize) -> Option<()>,
) -> Result<(), PlanError> {
    let mut at = 1;
    for (position, column) in table.clustering().iter().enumerate() {
        if at == suffix.len() && position >= table.clustering_length_min() {
            break;
        }
        read(column, &mut at).ok_or_else(|| corrupt_key(table))?;
    }
    let is_valid = is_row(suffix) && at == suffix.len() || !table.is_clustered();
    if is_valid { Ok(()) } else { Err(corrupt_key(table)) }
}

/// The clustering values of a row in one buffer, which is reused for the next row.
#[derive(Debug, Clone, Default)]
pub struct ClusteringValues {
    buffer: Vec<u8>,
    /// Offset at which each value ends.
    ends: SmallVec<usize, 4>,
}

impl ClusteringValues {
    /// Replaces the values by the [`clustering_values`] of `suffix`.
    ///
    /// # Errors
    ///
    /// Fails if `suffix` is not that of a row of the table.
    pub fn decode(&mut self, table: &TableDef, suffix: &[u8]) -> Result<(), PlanError> {
        self.buffer.clear();
        self.ends.clear();
        read_clustering(table, suffix, |column, at| {
            append_next(&column.ty, suffix, at, order_mask(column), &mut self.buffer)?;
            self.ends.push(self.buffer.len());
            Some(())
        })
    }

    /// Returns the value of the clustering column at `position`, if the row has one.
    #[inline]
    pub fn get(&self, position: usize) -> Option<&[u8]> {
        let end = *self.ends.get(position)?;
        let start = position.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        self.buffer.get(start..end)
    }

    /// Iterates over the values in key order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..).map_while(|position| self.get(position))
    }
}

impl From<&[Bytes]> for ClusteringValues {
    fn from(values: &[Bytes]) -> ClusteringValues {
        let mut joined = ClusteringValues::default();
        for value in values {
            joined.buffer.extend_from_slice(value);
            joined.ends.push(joined.buffer.len());
        }
        joined
    }
}

/// Returns whether `column` is a clustering column whose value must also be stored as a cell, because the key
/// loses part of it: the decimals 1.5 and 1.50 are one key, but are read back as written.
#[inline]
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

/// Returns a position that [`clustering_intervals`] accepts as an end of a range: one between the same rows as
/// `position`, or else a later one if `is_upward`, and an earlier one if not.
///
/// A range that was split, or a slice that was cut, may end in the middle of a value.
pub fn round_position(table: &TableDef, position: &Bytes, is_upward: bool) -> Bytes {
    let columns = table.clustering();
    let equivalent = |at: Bytes| {
        if !is_row(&at) || starting_at(columns, &at).is_some() || ending_at(columns, &at).is_some() {
            return Some(at);
        }
        // No encoding is a prefix of another, so no row lies before these zeros.
        let padded = Bytes::from([&at[..], &[0; ROUNDED_BYTES_MAX]].concat());
        decode_prefix(columns, &padded, at.len()).map(|(_, encoded)| Bytes::from(encoded))
    };
    let shortened = (1..position.len())
        .rev()
        .take(ROUNDED_BYTES_MAX)
        .map(|length| if is_upward { prefix_end(&position[..length]) } else { position.slice(..length) });
    let KeyRange { start, end } = KeyRange::rows();
    let mut candidates = std::iter::once(position.clone()).chain(shortened);
    candidates.find_map(equivalent).unwrap_or(if is_upward { end } else { start })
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
