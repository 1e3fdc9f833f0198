//! The records that precede the rows of a partition: its range tombstones and its static row.

use super::merged_record::MergedRecord;
use super::state::LsmState;
use crate::LogPosition;
use crate::cursor::{Cursor, Direction, SeekPosition};
use crate::entry::{MERGE_SOURCE, corrupt_record};
use crate::error::EngineError;
use crate::members::member_key;
use crate::memtable::TokenEntries;
use crate::options::ReadMode;
use crate::range_filter::RangeFilter;
use crate::sstable::{BlockReadMode, FilterHash, SsTable, SstCursor};
use dunlin_types::partition::{KeyRange, key};
use dunlin_types::record::{BundleWriter, RangeTombstones};
use dunlin_types::{Hlc, Record, Token};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Merge of a partition's range tombstones and, for a slice, its static row, over the sources added so far.
pub(super) struct PartitionHead<'a> {
    token: Token,
    prefix: &'a [u8],
    /// The rows of a slice, to which the tombstones are clipped.
    rows: Option<&'a [KeyRange]>,
    /// Range tombstones by key suffix.
    periods: BTreeMap<Vec<u8>, RangeTombstones>,
    statics: MergedRecord,
    /// Log position of the last synced write of these records.
    pub(super) position: LogPosition,
}

impl<'a> PartitionHead<'a> {
    /// Begins to collect all range tombstones.
    pub(super) fn new(token: Token, prefix: &'a [u8]) -> PartitionHead<'a> {
        let (periods, statics, position) = Default::default();
        PartitionHead { token, prefix, rows: None, periods, statics, position }
    }

    /// Begins to collect the static row, and the range tombstones over it and over `rows`.
    pub(super) fn for_slice(token: Token, prefix: &'a [u8], rows: &'a [KeyRange]) -> PartitionHead<'a> {
        PartitionHead { rows: Some(rows), ..PartitionHead::new(token, prefix) }
    }

    /// Collects the range tombstones in a table's SSTables.
    pub(super) fn in_sstables(
        state: &LsmState,
        token: Token,
        prefix: &'a [u8],
        mode: ReadMode,
    ) -> Result<PartitionHead<'a>, EngineError> {
        let mut head = PartitionHead::new(token, prefix);
        let hash = FilterHash::new(token);
        for sstable in state.sstables.covering(token) {
            if head.needs(sstable) && sstable.may_contain(token, hash, mode) {
                head.add_sstable(sstable, mode)?;
            }
        }
        Ok(head)
    }

    fn needs(&self, sstable: &SsTable) -> bool {
        let statistics = sstable.statistics();
        statistics.range_tombstones > 0 || (self.rows.is_some() && statistics.static_rows > 0)
    }

    pub(super) fn add_sstable(&mut self, sstable: &Arc<SsTable>, mode: ReadMode) -> Result<(), EngineError> {
        if !self.needs(sstable) {
            return Ok(());
        }
        let from = SeekPosition::at(self.token, self.prefix);
        self.add(SstCursor::new(sstable.clone(), from, self.token, BlockReadMode::Single(mode)))
    }

    pub(super) fn add_memtable(&mut self, entries: &TokenEntries<'_>) -> Result<(), EngineError> {
        if entries.has_only_rows() {
            return Ok(());
        }
        self.add(entries.cursor(self.prefix, Direction::Ascending))
    }

    fn add(&mut self, mut cursor: impl Cursor) -> Result<(), EngineError> {
        while cursor.advance()? {
            match cursor.key().strip_prefix(self.prefix) {
                Some(suffix) if cursor.kind() == Some(Record::RANGE_TOMBSTONES) => {
                    let all = RangeTombstones::decode(cursor.record()).map_err(corrupt_record)?;
                    let needed = self.rows.map(|rows| all.clipped(rows)).unwrap_or(all);
                    // Merged even if it is empty, or the local deletion time would depend on what was compacted.
                    let is_empty = needed.is_empty();
                    self.periods.entry(suffix.to_vec()).and_modify(|t| t.merge(&needed)).or_insert(needed);
                    if is_empty {
                        continue;
                    }
                }
                Some([key::STATICS]) if self.rows.is_some() => {
                    self.statics.add(cursor.record(), MERGE_SOURCE)?
                }
                _ => break,
            }
            self.position = self.position.max(cursor.position());
        }
        Ok(())
    }

    /// Returns the time of the latest range tombstone over the row `suffix`.
    pub(super) fn deleted_at(&self, suffix: &[u8]) -> Option<Hlc> {
        self.periods.values().filter_map(|deleted| deleted.deleted_at(suffix)).max()
    }

    /// Returns the filter for the partition's rows.
    pub(super) fn filter(&self) -> RangeFilter {
        if self.periods.is_empty() {
            return RangeFilter::new(self.prefix, RangeTombstones::default());
        }
        let deleted = RangeTombstones::union(&Vec::from_iter(self.periods.values()));
        RangeFilter::new(self.prefix, deleted)
    }

    /// Adds the range tombstones and what `filter` leaves of the static row to the result of a slice.
    pub(super) fn write(&self, filter: &mut RangeFilter, out: &mut BundleWriter) -> Result<(), EngineError> {
        let mut encoded = Vec::new();
        for (suffix, deleted) in self.periods.iter().filter(|(_, deleted)| !deleted.is_empty()) {
            encoded.clear();
            deleted.encode(&mut encoded);
            out.push(suffix, &encoded);
        }
        if let Some(stored) = self.statics.current()
            && let Some(statics) = filter.apply(&member_key(self.prefix, &[key::STATICS]), stored)?
        {
            out.push(&[key::STATICS], statics);
        }
        Ok(())
    }
}
