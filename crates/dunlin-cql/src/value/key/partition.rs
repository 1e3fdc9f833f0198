//! Serialisation of partition keys.

use crate::error::{PlanError, invalid, too_large};
use crate::syntax::name::Quoted;
use crate::value::decimal::Decimal;
use bytes::{Buf, Bytes};
use dunlin_types::limits::KEY_BYTES_MAX;
use dunlin_types::schema::{ColumnDef, ColumnType};
use dunlin_types::{ErrorCode, Key, TableDef};
use smallvec::{SmallVec, smallvec};

/// Values of the partition key columns or of the clustering columns, in key order.
pub type KeyValues = SmallVec<[Bytes; 4]>;

/// Serialises one value for each partition key column. A composite key has the form that drivers hash: a
/// 2-byte length, the value and a zero byte for each column.
///
/// A key of one column is its value, except that a `bigint` has its sign bit flipped. If it is the whole primary
/// key, numerically equal values are the same key: `1.50` and `1.5`, `0.0` and `-0.0`.
///
/// # Errors
///
/// Fails if the number of values is wrong, or if the key is empty or too long.
pub fn partition_key(table: &TableDef, values: &[Bytes]) -> Result<Key, PlanError> {
    serialize_partition_key(table.partition_key(), table.is_clustered(), values)
}

/// Like [`partition_key`], for a table that is given by its partition key columns.
pub(crate) fn serialize_partition_key(
    columns: &[ColumnDef],
    is_clustered: bool,
    values: &[Bytes],
) -> Result<Key, PlanError> {
    let bytes = match (columns, values) {
        ([column], [value]) if column.ty == ColumnType::Bigint => flip_sign_bit(value),
        ([column], [value]) if !is_clustered => {
            normalized(&column.ty, value).unwrap_or_else(|| value.clone())
        }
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

/// Returns the encoding that all numerically equal values share, if there can be several.
fn normalized(ty: &ColumnType, value: &[u8]) -> Option<Bytes> {
    match ty {
        ColumnType::Decimal => Some(Decimal::from_bytes(value)?.normalize().to_bytes()),
        ColumnType::Float if value == (-0.0_f32).to_be_bytes() => Some(Bytes::from_static(&[0; 4])),
        ColumnType::Double if value == (-0.0_f64).to_be_bytes() => Some(Bytes::from_static(&[0; 8])),
        _ => None,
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
        return Ok(smallvec![if column.ty == ColumnType::Bigint { flip_sign_bit(key) } else { key.clone() }]);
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

pub(super) fn corrupt_key(table: &TableDef) -> PlanError {
    let message =
        format!("corrupt key: a stored key does not match the primary key of table {}", Quoted(&table.name));
    PlanError { code: ErrorCode::ReadFailure, message }
}
