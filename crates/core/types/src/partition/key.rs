//! Storage keys of tables with clustering columns: a *prefix* that names the partition, and a *suffix* that
//! names a record in it. Keys sort as their bytes, so the storage engine needs no column types.
//!
//! | part | bytes |
//! |---|---|
//! | prefix | length of the partition key (2, big-endian), partition key |
//! | suffix of range tombstones | [`TOMBSTONES`], common prefix of their bounds (escaped), 0, 0, period (8, big-endian) |
//! | suffix of the static row | [`STATICS`] |
//! | suffix of a row | [`ROW`], the clustering values in an order-preserving encoding |

use crate::key::{Key, KeyLengthError};
use bytes::Bytes;

/// First byte of the suffix of a record of range tombstones.
pub const TOMBSTONES: u8 = 0;
/// The only byte of the suffix of the static row.
pub const STATICS: u8 = 1;
/// First byte of the suffix of a row.
pub const ROW: u8 = 2;
/// Suffix that sorts after every record of a partition. Nothing is stored under it.
pub const END: u8 = 3;

/// Default length of a period of range tombstones, as a power of two of microseconds: about 19 hours.
pub const PERIOD_BITS: u32 = 36;

/// Returns the prefix of all storage keys of a partition.
///
/// # Errors
///
/// Fails if the result exceeds [`crate::limits::KEY_BYTES_MAX`].
pub fn prefix(partition: &[u8]) -> Result<Key, KeyLengthError> {
    storage_key(partition, &[])
}

/// Returns the storage key of the record `suffix` in the partition with the given partition key.
///
/// # Errors
///
/// Fails if the result exceeds [`crate::limits::KEY_BYTES_MAX`].
pub fn storage_key(partition: &[u8], suffix: &[u8]) -> Result<Key, KeyLengthError> {
    let length = u16::try_from(partition.len()).map_err(|_| KeyLengthError { length: partition.len() })?;
    Key::new([&length.to_be_bytes(), partition, suffix].concat())
}

/// Splits a storage key into prefix and suffix; `None` if it is too short for the length that it states.
#[inline]
pub fn split(key: &[u8]) -> Option<(&[u8], &[u8])> {
    key.split_at_checked(2 + usize::from(u16::from_be_bytes(*key.first_chunk()?)))
}

/// Returns the partition key in a storage key or prefix; `None` if that is malformed.
#[inline]
pub fn partition_key(key: &[u8]) -> Option<&[u8]> {
    split(key).map(|(prefix, _)| &prefix[2..])
}

/// Returns the suffix that separates the range tombstones with a common prefix less than `common` from the others.
pub fn tombstones_start(common: &[u8]) -> Vec<u8> {
    let mut suffix = Vec::with_capacity(2 * common.len() + 11);
    suffix.push(TOMBSTONES);
    for &byte in common {
        suffix.push(byte);
        suffix.extend((byte == 0).then_some(u8::MAX));
    }
    suffix
}

/// Returns the common prefix in a result of [`KeyRange::tombstones_suffix`](super::KeyRange::tombstones_suffix).
pub fn common_prefix_in(suffix: &[u8]) -> Vec<u8> {
    let mut bytes = suffix.iter().copied().skip(1);
    std::iter::from_fn(|| bytes.next().filter(|byte| *byte != 0 || bytes.next() == Some(u8::MAX))).collect()
}

/// Returns the length of the longest common prefix of two suffixes.
pub fn common_length(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Returns whether a suffix is that of a row other than the static row.
#[inline]
pub fn is_row(suffix: &[u8]) -> bool {
    suffix.first() == Some(&ROW)
}

/// Returns the least suffix that is greater than `suffix`.
pub fn successor(suffix: &[u8]) -> Bytes {
    [suffix, &[0]].concat().into()
}

/// Returns the least suffix that is greater than all that begin with `start`.
pub fn prefix_end(start: &[u8]) -> Bytes {
    match start.iter().rposition(|byte| *byte != u8::MAX) {
        Some(last) => [&start[..last], &[start[last] + 1]].concat().into(),
        None => Bytes::from_static(&[END]),
    }
}
