//! The records of partitions, as far as the engine knows them ([`dunlin_types::partition::key`]).
//!
//! No table is marked as having clustering columns. Bundles and range tombstones are recognised by their record
//! kind, so log replay, offline tools and a rebuilt catalog need no schema. A key of another table may have the
//! form of a row's key by chance; that costs a search for range tombstones, which finds none.

use crate::cursor::KeyBuffer;
use crate::error::EngineError;
use dunlin_types::limits::KEY_BYTES_MAX;
use dunlin_types::partition::key;
use dunlin_types::record::CheckedEntry;
use dunlin_types::{CheckedRecord, Record};

/// Returns the storage key of the record `suffix` in the partition `prefix`.
pub(crate) fn member_key(prefix: &[u8], suffix: &[u8]) -> KeyBuffer {
    let mut key = KeyBuffer::from(prefix);
    key.extend_from_slice_copy(suffix);
    key
}

/// Returns the prefix and suffix of a key that may belong to a record of a partition.
#[inline]
pub(crate) fn split_member(key: &[u8]) -> Option<(&[u8], &[u8])> {
    key::split(key).filter(|(prefix, suffix)| prefix.len() > 2 && matches!(suffix, [..key::END, ..]))
}

/// Returns whether a key has the form of a row's, other than the static row's.
pub(crate) fn is_row(key: &[u8]) -> bool {
    split_member(key).is_some_and(|(_, suffix)| key::is_row(suffix))
}

/// Returns whether a key has the form of one of range tombstones.
pub(crate) fn is_tombstones_key(key: &[u8]) -> bool {
    matches!(split_member(key), Some((_, [key::TOMBSTONES, ..])))
}

/// Returns whether a key has the form of a partition's prefix.
pub(crate) fn is_prefix(key: &[u8]) -> bool {
    matches!(key::split(key), Some(([_, _, _, ..], [])))
}

/// Calls `visitor` with the key and record of each entry that a write of `record` to `key` stores. Fails first if it
/// is a bundle whose key is no prefix.
#[inline]
pub(crate) fn for_each_entry(
    key: &[u8],
    record: &CheckedRecord<'_>,
    mut visitor: impl FnMut(&[u8], &CheckedEntry<'_>) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    if record.is_bundle() && !is_prefix(key) {
        return Err(EngineError::Malformed { what: "a bundle's key must be a partition prefix", offset: 0 });
    }
    for entry in record.entries() {
        let member = (!entry.suffix.is_empty()).then(|| member_key(key, entry.suffix));
        visitor(member.as_deref().unwrap_or(key), entry)?;
    }
    Ok(())
}

/// Checks that a record which is not a bundle can be stored under `key`.
#[inline]
pub(crate) fn check_key(key: &[u8], record: &[u8]) -> Result<(), EngineError> {
    let what = if key.is_empty() || key.len() > KEY_BYTES_MAX {
        "key length must be 1 to 65535 bytes"
    } else if Record::is_range_tombstones(record) && !is_tombstones_key(key) {
        "the key is not one of range tombstones"
    } else {
        return Ok(());
    };
    Err(EngineError::Malformed { what, offset: 0 })
}
