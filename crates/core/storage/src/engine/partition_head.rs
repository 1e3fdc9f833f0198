//! The records that precede the rows of a partition: its range tombstones and its static row.
//!
//! Range tombstones are stored by the common prefix of their bounds ([`KeyRange::tombstones_suffix`]). Those that
//! overlap a range of rows therefore have a common prefix that is a prefix of its start, or lies inside it. All others
//! are skipped.

use super::merged_record::MergedRecord;
use super::state::LsmState;
use crate::LogPosition;
use crate::cursor::{ANY_TIME, Cursor, Direction, SeekPosition};
use crate::entry::{MERGE_SOURCE, corrupt_record};
use crate::error::EngineError;
use crate::members::member_key;
use crate::memtable::TokenEntries;
use crate::options::ReadMode;
use crate::range_filter::RangeFilter;
use crate::sstable::{SsTable, SstCursor};
use dunlin_types::partition::{Cut, KeyRange, Slice, key};
use dunlin_types::record::{BundleWriter, RangeTombstones};
use dunlin_types::{Hlc, Record, Token};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The rows whose range tombstones are collected.
#[derive(Clone, Copy)]
pub(super) enum WantedRows<'a> {
    All,
    /// The row with this suffix.
    One(&'a [u8]),
    /// The static row, and the rows of a slice up to the point where the tombstones inside it have this size in bytes.
    Slice(&'a Slice, usize),
}

/// Merge of a partition's range tombstones and, for a slice, its static row, over the sources added so far.
pub(super) struct PartitionHead<'a> {
    token: Token,
    prefix: &'a [u8],
    rows: WantedRows<'a>,
    /// Range tombstones by key suffix, clipped to `rows`.
    records: BTreeMap<Vec<u8>, RangeTombstones>,
    /// The static row, if it is collected.
    statics: Option<MergedRecord>,
    /// Position beyond which range tombstones may be missing.
    cut: Option<Cut>,
    /// Log position of the last synced write of these records.
    pub(super) position: LogPosition,
}

impl<'a> PartitionHead<'a> {
    /// Begins to collect the range tombstones over `rows`.
    pub(super) fn new(token: Token, prefix: &'a [u8], rows: WantedRows<'a>) -> PartitionHead<'a> {
        let (records, position) = Default::default();
        PartitionHead { token, prefix, rows, records, statics: None, cut: None, position }
    }

    /// Collects the static row too.
    pub(super) fn with_statics(self) -> PartitionHead<'a> {
        PartitionHead { statics: Some(MergedRecord::default()), ..self }
    }

    /// Adds all SSTables of a table.
    pub(super) fn with_sstables(mut self, state: &LsmState, mode: ReadMode) -> Result<Self, EngineError> {
        let token = self.token;
        for sstable in state.sstables.covering(token) {
            if self.needs(sstable) && sstable.may_contain(token, Some(self.prefix), mode) {
                self.add_sstable(sstable, mode)?;
            }
        }
        Ok(self)
    }

    fn needs(&self, sstable: &SsTable) -> bool {
        let statistics = &sstable.statistics;
        statistics.range_tombstones > 0 || (self.statics.is_some() && statistics.static_rows > 0)
    }

    pub(super) fn add_sstable(&mut self, sstable: &Arc<SsTable>, mode: ReadMode) -> Result<(), EngineError> {
        if !self.needs(sstable) {
            return Ok(());
        }
        let token = self.token;
        self.add(|from, direction| {
            SstCursor::within_token(Arc::clone(sstable), SeekPosition::at(token, from), direction, mode)
        })
    }

    pub(super) fn add_memtable(&mut self, entries: &TokenEntries<'_>) -> Result<(), EngineError> {
        if entries.has_only_rows() || (self.statics.is_none() && !entries.has_tombstone_keys()) {
            return Ok(());
        }
        self.add(|from, direction| entries.cursor(from, direction))
    }

    /// Adds the source for which `open` returns a cursor that starts at the given key.
    fn add<C: Cursor>(&mut self, open: impl Fn(&[u8], Direction) -> C) -> Result<(), EngineError> {
        let mut cursor = open(self.prefix, Direction::Ascending);
        let mut is_first = true;
        while cursor.advance()? {
            let Some(suffix) = cursor.key().strip_prefix(self.prefix) else { break };
            // Range tombstones sort first, then the static row, so the head ends at any other record.
            if cursor.kind() != Some(Record::RANGE_TOMBSTONES) {
                if let ([key::STATICS], Some(statics)) = (suffix, &mut self.statics) {
                    statics.add(cursor.record(), MERGE_SOURCE)?;
                    self.position = self.position.max(cursor.position());
                }
                break;
            }

            if std::mem::take(&mut is_first) {
                self.cut_source(&open)?;
            }

            let common = key::common_prefix_in(suffix);
            let next = match next_needed(self.rows, self.cut.as_ref(), &common) {
                Some(next) if *next == common[..] => {
                    let needed = self.decode_clipped(&common, cursor.record())?;
                    if !needed.is_empty() {
                        self.position = self.position.max(cursor.position());
                    }
                    // Merged even if it is empty, or the local deletion time would depend on what was compacted.
                    self.records.entry(suffix.to_vec()).and_modify(|t| t.merge(&needed)).or_insert(needed);
                    continue;
                }
                Some(next) => key::tombstones_start(next),
                None if self.statics.is_some() => vec![key::STATICS],
                None => break,
            };
            cursor.skip(&member_key(self.prefix, &next), ANY_TIME);
        }
        Ok(())
    }

    fn decode_clipped(&self, common: &[u8], record: &[u8]) -> Result<RangeTombstones, EngineError> {
        let all = RangeTombstones::decode(record).map_err(corrupt_record)?;
        Ok(match self.rows {
            WantedRows::All => all,
            WantedRows::One(row) => all.within([&KeyRange::single(row)]),
            WantedRows::Slice(slice, _) => {
                let ranges = ending_after(slice, common);
                let may_overlap =
                    |range: &KeyRange| range.start[..] < *common || range.start.starts_with(common);
                all.clipped(&ranges[..ranges.partition_point(may_overlap)])
            }
        })
    }

    /// Moves the cut of a slice nearer if one source alone has too many range tombstones inside it.
    fn cut_source<C: Cursor>(&mut self, open: impl Fn(&[u8], Direction) -> C) -> Result<(), EngineError> {
        let WantedRows::Slice(slice, bytes_max) = self.rows else { return Ok(()) };
        let prefix = self.prefix;
        let direction = if slice.reversed { Direction::Descending } else { Direction::Ascending };
        let start_of = |range: &KeyRange| member_key(prefix, &key::tombstones_start(direction.start(range)));
        let mut ranges = &slice.ranges[..];
        let Some(first) = direction.first(ranges) else { return Ok(()) };
        let mut cursor = open(&start_of(first), direction);

        // Twice the limit, so that the final cut is that of `finish`, which does not depend on what was compacted.
        let mut left = bytes_max.saturating_mul(2);
        while cursor.advance()? && cursor.kind() == Some(Record::RANGE_TOMBSTONES) {
            let Some(suffix) = cursor.key().strip_prefix(prefix) else { break };
            let common = key::common_prefix_in(suffix);
            direction.skip_while(&mut ranges, |range| !direction.precedes(&common, direction.end(range)));
            let Some(range) = direction.first(ranges) else { break };
            if direction.precedes(&common, direction.start(range)) {
                cursor.skip(&start_of(range), ANY_TIME);
            } else if !self.charge(slice, &common, suffix.len() + cursor.record().len(), &mut left) {
                break;
            }
        }
        Ok(())
    }

    /// Subtracts the size of a record inside the slice from the bytes that are `left`, and cuts the slice after its
    /// common prefix if none remain. Returns whether the slice continues.
    fn charge(&mut self, slice: &Slice, common: &[u8], bytes: usize, left: &mut usize) -> bool {
        if self.cut.as_ref().is_some_and(|cut| !cut.includes(common)) {
            return false;
        }
        // The prefixes of a range's start are free, so a single row is never cut, and every slice advances.
        if ending_after(slice, common).first().is_some_and(|range| range.start[..] < *common) {
            *left = left.saturating_sub(bytes);
            if *left == 0 {
                self.cut = Some(Cut::after_row(common, slice.reversed));
                return false;
            }
        }
        true
    }

    /// Limits the merged range tombstones of a slice, once all sources were added. Returns the position up to which
    /// they are complete, unless that is the end.
    pub(super) fn finish(&mut self) -> Option<Cut> {
        let WantedRows::Slice(slice, mut left) = self.rows else { return None };

        let mut sizes = Vec::with_capacity(self.records.len());
        for (suffix, deleted) in &self.records {
            sizes.push((key::common_prefix_in(suffix), suffix.len() + deleted.approximate_size()));
        }
        if slice.reversed {
            sizes.reverse();
        }
        for (common, bytes) in sizes {
            if !self.charge(slice, &common, bytes, &mut left) {
                break;
            }
        }

        let cut = self.cut.take()?;
        let rows = self.rows;
        self.records.retain(|suffix, _| {
            let common = key::common_prefix_in(suffix);
            next_needed(rows, Some(&cut), &common) == Some(&common[..])
        });
        Some(cut)
    }

    /// Returns the time of the latest range tombstone over the row `suffix`.
    pub(super) fn deleted_at(&self, suffix: &[u8]) -> Option<Hlc> {
        self.records.values().filter_map(|deleted| deleted.deleted_at(suffix)).max()
    }

    /// Returns whether no range tombstone was found.
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns the filter for the partition's rows.
    pub(super) fn filter(&self) -> RangeFilter {
        if self.records.is_empty() {
            return RangeFilter::new(self.prefix, RangeTombstones::default());
        }
        let deleted = RangeTombstones::union(&Vec::from_iter(self.records.values()));
        RangeFilter::new(self.prefix, deleted)
    }

    /// Adds the range tombstones and what `filter` leaves of the static row to the result of a slice.
    pub(super) fn write(&self, filter: &mut RangeFilter, out: &mut BundleWriter) -> Result<(), EngineError> {
        let mut encoded = Vec::new();
        for (suffix, deleted) in self.records.iter().filter(|(_, deleted)| !deleted.is_empty()) {
            encoded.clear();
            deleted.encode(&mut encoded);
            out.push(suffix, &encoded);
        }
        if let Some(stored) = self.statics.as_ref().and_then(MergedRecord::current)
            && let Some(statics) = filter.apply(&member_key(self.prefix, &[key::STATICS]), stored)?
        {
            out.push(&[key::STATICS], statics);
        }
        Ok(())
    }
}

/// Returns the least common prefix, from `common` on, under which range tombstones may cover `rows` up to `cut`.
fn next_needed<'a>(rows: WantedRows<'a>, cut: Option<&'a Cut>, common: &'a [u8]) -> Option<&'a [u8]> {
    let start = match (rows, cut) {
        _ if !key::is_row(common) => common,
        (WantedRows::All, _) => common,
        (WantedRows::One(row), _) => (common <= row).then_some(row)?,
        (_, Some(Cut::Before(end))) if *common >= end[..] => return None,
        (WantedRows::Slice(slice, _), Some(Cut::From(from))) => {
            &from.max(&ending_after(slice, common.max(&from[..])).first()?.start)[..]
        }
        (WantedRows::Slice(slice, _), _) => &ending_after(slice, common).first()?.start[..],
    };
    let is_needed = start <= common || start.starts_with(common);
    Some(if is_needed { common } else { &start[..=key::common_length(common, start)] })
}

/// Returns the ranges of a slice that end after `suffix`.
fn ending_after<'a>(slice: &'a Slice, suffix: &[u8]) -> &'a [KeyRange] {
    &slice.ranges[slice.ranges.partition_point(|range| range.end[..] <= *suffix)..]
}
