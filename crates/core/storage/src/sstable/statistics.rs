//! Per-SSTable statistics, used to pick compactions and purges.

use crate::LogPosition;
use crate::error::EngineError;
use crate::members::split_member;
use dunlin_types::partition::key::{ROW, STATICS};
use dunlin_types::record::raw::{RecordView, floor_max};
use dunlin_types::{Hlc, Micros, Record, Token};
use serde::{Deserialize, Serialize};

/// Statistics of an SSTable's entries. For an empty set, a minimum time is the highest value and a maximum
/// time is zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SstStatistics {
    pub(crate) entries: u64,
    /// Number of distinct tokens, which is that of partitions unless tokens collide. It stops at its maximum.
    pub(crate) tokens: u32,
    /// Number of records that consist only of tombstones.
    pub(crate) tombstones: u64,
    /// Number of records that are tombstones or whose values all expire, and that may therefore be purged
    /// eventually.
    pub(crate) dead_or_expiring: u64,
    pub(crate) key_bytes: u64,
    pub(crate) record_bytes: u64,
    pub(crate) first: Token,
    pub(crate) last: Token,
    /// Earliest write time of any value or tombstone.
    pub(crate) written_min: Hlc,
    /// Latest write time of any value or tombstone.
    pub(crate) written_max: Hlc,
    /// Minimum, over all tombstone-only records, of the record's latest write time.
    pub(crate) tombstone_written_min: Hlc,
    /// Earliest expiry of any value.
    pub(crate) expires_min: Micros,
    /// Earliest time at which a record counted in `dead_or_expiring` has fully expired; zero for a tombstone.
    pub(crate) dead_at_min: Micros,
    /// Latest time at which a record counted in `dead_or_expiring` has fully expired.
    pub(crate) dead_at_max: Micros,
    /// Number of records of range tombstones. If it is zero, reads need not look for any.
    pub(crate) range_tombstones: u64,
    /// Number of keys that have the form of a static row's. If it is zero, slices need not look for any.
    pub(crate) static_rows: u64,
    /// Number of last-write-wins rows that are not [a single cell](RecordView::is_single_cell). If it is zero, a later
    /// single cell replaces any record in the SSTable.
    pub(crate) lww_rows: u64,
    /// Size of the largest last-write-wins row with elements, in bytes.
    pub(crate) collection_bytes_max: u64,
    /// Highest log position at which an entry has changed.
    pub(crate) changed_max: LogPosition,
    /// Highest floor of a folded collection.
    pub(crate) floor_max: Hlc,
    /// Least [`row_order`] of the keys that have the form of a row's.
    pub(crate) row_min: u64,
    /// Greatest [`row_order`] of those keys.
    pub(crate) row_max: u64,
}

/// Returns a number that does not decrease with the suffix of a row, or with a bound of rows: the first eight bytes
/// of the clustering values.
fn row_order(suffix: &[u8]) -> u64 {
    match suffix {
        [ROW, values @ ..] => {
            let (mut bytes, length) = ([0; 8], values.len().min(8));
            bytes[..length].copy_from_slice(&values[..length]);
            u64::from_be_bytes(bytes)
        }
        [] | [0..ROW, ..] => 0,
        _ => u64::MAX,
    }
}

impl SstStatistics {
    /// Creates statistics for an empty SSTable.
    pub(crate) fn new() -> SstStatistics {
        let never = Micros(u64::MAX);
        SstStatistics {
            written_min: never,
            tombstone_written_min: never,
            expires_min: never,
            dead_at_min: never,
            row_min: u64::MAX,
            ..SstStatistics::default()
        }
    }

    /// Returns the statistics assumed for an SSTable with a corrupt footer: it may contain any token and
    /// timestamp.
    pub(crate) fn unknown() -> SstStatistics {
        let never = Micros(u64::MAX);
        let zero = Micros(0);
        SstStatistics {
            last: Token(u64::MAX),
            written_min: zero,
            written_max: never,
            dead_at_max: never,
            range_tombstones: u64::MAX,
            static_rows: u64::MAX,
            lww_rows: u64::MAX,
            changed_max: LogPosition(u64::MAX),
            row_min: 0,
            row_max: u64::MAX,
            ..SstStatistics::new()
        }
    }

    /// Adds the next entry and returns its latest write time. Fails if the record is malformed.
    pub(crate) fn add(
        &mut self,
        token: Token,
        key: &[u8],
        record: &[u8],
        changed: LogPosition,
    ) -> Result<Hlc, EngineError> {
        let view = RecordView::parse(record).map_err(|e| {
            EngineError::corrupt("a record being written to an SSTable", e.offset as u64, e.what)
        })?;

        if self.entries == 0 {
            self.first = token;
        }
        self.tokens = self.tokens.saturating_add((self.entries == 0 || self.last != token).into());
        self.last = token;
        self.entries += 1;
        self.changed_max = self.changed_max.max(changed);
        self.key_bytes += key.len() as u64;
        self.record_bytes += record.len() as u64;
        self.written_min = self.written_min.min(view.written_min);
        self.written_max = self.written_max.max(view.written_max);

        if view.tombstone {
            self.tombstones += 1;
            let deleted = view.written_max.max(view.dead_at.unwrap_or_default());
            self.tombstone_written_min = self.tombstone_written_min.min(deleted);
        }
        self.expires_min = view.expires_min.map_or(self.expires_min, |at| at.min(self.expires_min));
        if let Some(at) = view.dead_at {
            self.dead_or_expiring += 1;
            self.dead_at_min = self.dead_at_min.min(at);
            self.dead_at_max = self.dead_at_max.max(at);
        }

        self.range_tombstones += u64::from(Record::is_range_tombstones(record));
        match split_member(key) {
            Some((_, [STATICS])) => self.static_rows += 1,
            Some((_, suffix @ [ROW, ..])) => {
                let order = row_order(suffix);
                self.row_min = self.row_min.min(order);
                self.row_max = self.row_max.max(order);
            }
            _ => {}
        }

        self.lww_rows += u64::from(record.first() == Some(&Record::LATEST) && !view.is_single_cell);
        if view.has_elements {
            self.collection_bytes_max = self.collection_bytes_max.max(record.len() as u64);
        }
        if view.has_floor {
            self.floor_max = self.floor_max.max(floor_max(record).unwrap_or_default());
        }
        Ok(view.written_max)
    }

    /// Returns `false` only if no row has a suffix from `first` to `last`, inclusive.
    pub(crate) fn may_have_rows(&self, first: &[u8], last: &[u8]) -> bool {
        self.row_min.max(row_order(first)) <= self.row_max.min(row_order(last))
    }

    /// Returns whether every entry was written, and is deleted or expired, before `horizon`.
    pub(crate) fn is_dead_before(&self, horizon: Micros) -> bool {
        self.dead_or_expiring == self.entries && self.dead_at_max.max(self.written_max) < horizon
    }
}
