//! Applies range tombstones to the records of a snapshot or backup.
//!
//! A restore must not write a covered row and rely on its tombstone: that is old, and may be purged before the row
//! arrives.

use dunlin_types::Record;
use dunlin_types::codec::DecodeError;
use dunlin_types::partition::{RangeTombstones, key};
use dunlin_types::raw_record::{Shadowed, shadow};

/// Filter for records in key order, in which a partition's range tombstones precede its rows. It needs no schema,
/// because only tables with clustering columns have range tombstones.
#[derive(Default)]
pub(super) struct CoveredRowFilter {
    /// Prefix of the last partition with range tombstones.
    prefix: Vec<u8>,
    deleted: RangeTombstones,
    remainder: Vec<u8>,
}

impl CoveredRowFilter {
    /// Returns what the range tombstones so far leave of the next record.
    pub(super) fn apply<'a>(
        &'a mut self,
        at: &[u8],
        record: &'a [u8],
    ) -> Result<Option<&'a [u8]>, DecodeError> {
        if record.starts_with(&[Record::RANGE_TOMBSTONES]) {
            let (prefix, _) = key::split(at).ok_or(DecodeError { what: "storage key", offset: 0 })?;
            if prefix != self.prefix {
                (self.prefix, self.deleted) = (prefix.to_vec(), RangeTombstones::default());
            }
            self.deleted.merge(&RangeTombstones::decode(record)?);
            return Ok(Some(record));
        }
        let deleted = at.strip_prefix(&self.prefix[..]).and_then(|suffix| self.deleted.deleted_at(suffix));
        Ok(match deleted.map(|deleted| shadow(record, deleted, &mut self.remainder)).transpose()? {
            None | Some(Shadowed::No) => Some(record),
            Some(Shadowed::Partly) => Some(&self.remainder),
            Some(Shadowed::Fully) => None,
        })
    }
}
