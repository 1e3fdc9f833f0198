//! The records of partitions, as far as the engine knows them ([`dunlin_types::partition::key`]).
//!
//! No table is marked as having clustering columns. Bundles and range tombstones are recognised by their record
//! kind, so log replay, offline tools and a rebuilt catalog need no schema. A key of another table may have the
//! form of a row's key by chance; that costs a search for range tombstones, which finds none.

use crate::cursor::KeyBuffer;
use crate::error::EngineError;
use dunlin_types::limits::KEY_BYTES_MAX;
use dunlin_types::partition::key;
use dunlin_types::record::RawBundle;
use dunlin_types::record::raw::floor_max;
use dunlin_types::{Hlc, Record};

/// Returns the storage key of the record `suffix` in the partition `prefix`.
pub(crate) fn member_key(prefix: &[u8], suffix: &[u8]) -> KeyBuffer {
    let mut key = KeyBuffer::from_slice(prefix);
    key.extend_from_slice(suffix);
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

/// Returns whether a key has the form of a partition's prefix.
pub(crate) fn is_prefix(key: &[u8]) -> bool {
    matches!(key::split(key), Some(([_, _, _, ..], [])))
}

/// The records that a write stores: the members of a bundle, or else the record itself.
pub(crate) struct SplitWrite<'a> {
    key: &'a [u8],
    record: &'a [u8],
    bundle: Option<RawBundle<'a>>,
}

impl<'a> SplitWrite<'a> {
    /// Splits the write of `record` to `key`. Fails if it is a malformed bundle, or one whose key is no prefix.
    #[inline]
    pub(crate) fn of(key: &'a [u8], record: &'a [u8]) -> Result<SplitWrite<'a>, EngineError> {
        if record.first() != Some(&Record::BUNDLE) {
            return Ok(SplitWrite { key, record, bundle: None });
        }
        if !is_prefix(key) {
            return Err(EngineError::Malformed {
                what: "a bundle's key must be a partition prefix",
                offset: 0,
            });
        }
        let bundle = RawBundle::parse(record)
            .map_err(|e| EngineError::Malformed { what: e.what, offset: e.offset })?;
        Ok(SplitWrite { key, record, bundle: Some(bundle) })
    }

    /// Returns the highest floor of a folded collection in any of the records.
    #[inline]
    pub(crate) fn floor_max(&self) -> Option<Hlc> {
        match &self.bundle {
            None => floor_max(self.record),
            Some(bundle) => bundle.members.iter().filter_map(|(_, member)| floor_max(member)).max(),
        }
    }

    /// Calls `visitor` with each key and record.
    #[inline]
    pub(crate) fn visit(
        &self,
        mut visitor: impl FnMut(&[u8], &[u8]) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let Some(bundle) = &self.bundle else { return visitor(self.key, self.record) };
        bundle.members.iter().try_for_each(|(suffix, member)| visitor(&member_key(self.key, suffix), member))
    }
}

/// Checks that a record which is not a bundle can be stored under `key`.
#[inline]
pub(crate) fn check_key(key: &[u8], record: &[u8]) -> Result<(), EngineError> {
    let what = if key.is_empty() || key.len() > KEY_BYTES_MAX {
        "key length must be 1 to 65535 bytes"
    } else if Record::is_range_tombstones(record)
        && !matches!(split_member(key), Some((_, [key::TOMBSTONES, ..])))
    {
        "the key is not one of range tombstones"
    } else {
        return Ok(());
    };
    Err(EngineError::Malformed { what, offset: 0 })
}
