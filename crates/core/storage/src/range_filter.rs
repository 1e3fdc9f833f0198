//! The one place where range tombstones are applied to rows, for all reads, flushes and compactions.
//!
//! Invariant R4: no read shows what a range tombstone covers. Replicas with the same writes therefore return the
//! same bytes, whichever of them has already dropped the covered rows from its files.

use crate::cursor::{Cursor, Direction, KeyBuffer};
use crate::entry::corrupt_record;
use crate::error::EngineError;
use crate::members::member_key;
use dunlin_types::Record;
use dunlin_types::partition::key;
use dunlin_types::record::RangeTombstones;
use dunlin_types::record::raw::{Shadowed, shadow};

/// Maximum number of entries that one slice or one page of a scan examines without returning them.
pub(crate) const HIDDEN_ENTRIES_MAX: usize = 4096;

/// Removes from the records of one partition at a time what its range tombstones delete.
#[derive(Default)]
pub struct RangeFilter {
    prefix: KeyBuffer,
    deleted: RangeTombstones,
    /// Further records of the partition, which are merged into `deleted` together at its first row.
    unmerged: Vec<RangeTombstones>,
    /// The last record of which only some cells were deleted.
    remainder: Vec<u8>,
}

impl RangeFilter {
    /// Creates a filter for a read that does not itself meet all range tombstones of its first partition.
    pub(crate) fn new(prefix: &[u8], deleted: RangeTombstones) -> RangeFilter {
        RangeFilter { prefix: member_key(prefix, &[]), deleted, ..RangeFilter::default() }
    }

    /// Returns the prefix of the partition whose range tombstones the filter holds.
    pub(crate) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// Returns what is left of a record; `None` if it is covered completely. Range tombstones, which sort
    /// before the rows of their partition, are returned unchanged and apply to later calls.
    ///
    /// # Errors
    ///
    /// Fails if the record is malformed.
    #[inline]
    pub fn apply<'a>(&'a mut self, key: &[u8], record: &'a [u8]) -> Result<Option<&'a [u8]>, EngineError> {
        if self.deleted.is_empty() && self.unmerged.is_empty() && !Record::is_range_tombstones(record) {
            return Ok(Some(record));
        }
        self.apply_tombstones(key, record)
    }

    fn apply_tombstones<'a>(
        &'a mut self,
        key: &[u8],
        record: &'a [u8],
    ) -> Result<Option<&'a [u8]>, EngineError> {
        if Record::is_range_tombstones(record) {
            return self.add(key, record).map(|()| Some(record));
        }
        if !self.unmerged.is_empty() {
            self.deleted.merge(&RangeTombstones::union(&std::mem::take(&mut self.unmerged)));
        }
        let deleted = key.strip_prefix(self.prefix()).and_then(|suffix| self.deleted.deleted_at(suffix));
        let Some(deleted) = deleted else { return Ok(Some(record)) };
        Ok(match shadow(record, deleted, &mut self.remainder).map_err(corrupt_record)? {
            Shadowed::No => Some(record),
            Shadowed::Partly => Some(&self.remainder),
            Shadowed::Fully => None,
        })
    }

    /// Lets a cursor that is at a covered row pass over further rows that the same tombstone covers.
    pub(crate) fn skip_covered(&self, cursor: &mut (impl Cursor + ?Sized), direction: Direction) {
        let covering = cursor.key().strip_prefix(self.prefix()).and_then(|row| self.deleted.covering(row));
        if let Some((range, deleted)) = covering {
            cursor.skip(&member_key(&self.prefix, direction.end(range)), *deleted);
        }
    }

    fn add(&mut self, key: &[u8], record: &[u8]) -> Result<(), EngineError> {
        let deleted = RangeTombstones::decode(record).map_err(corrupt_record)?;
        match key::split(key) {
            Some((prefix, _)) if prefix == self.prefix() => self.unmerged.push(deleted),
            Some((prefix, _)) => *self = RangeFilter::new(prefix, deleted),
            None => {}
        }
        Ok(())
    }
}
