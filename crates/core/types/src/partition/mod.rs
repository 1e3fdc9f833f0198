//! Partitions of tables with clustering columns: ranges of their rows, and requests to read them.
//!
//! The row is the unit of versions, merging, repair and purging. A partition is all records whose storage keys
//! share one prefix; [`key`] describes that layout. Two kinds of record exist only in such tables:
//! [`RangeTombstones`](crate::record::RangeTombstones) and [`Bundle`](crate::record::Bundle).

pub mod key;

use crate::limits::KEY_BYTES_MAX;
use crate::time::Hlc;
use bytes::Bytes;
use key::{END, ROW, STATICS};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// Half-open range of [key suffixes](key) within a partition.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct KeyRange {
    /// Inclusive lower bound.
    pub start: Bytes,
    /// Exclusive upper bound.
    pub end: Bytes,
}

/// Non-empty, disjoint ranges in ascending order.
pub type KeyRanges = SmallVec<KeyRange, 1>;

impl KeyRange {
    /// Returns the range of all rows, without the static row.
    pub const fn rows() -> KeyRange {
        KeyRange { start: Bytes::from_static(&[ROW]), end: Bytes::from_static(&[END]) }
    }

    /// Returns the range of the static row.
    pub const fn statics() -> KeyRange {
        KeyRange { start: Bytes::from_static(&[STATICS]), end: Bytes::from_static(&[ROW]) }
    }

    /// Returns the range of the static row and all other rows.
    pub const fn partition() -> KeyRange {
        KeyRange { start: Bytes::from_static(&[STATICS]), end: Bytes::from_static(&[END]) }
    }

    /// Returns the range that contains only `suffix`.
    pub fn single(suffix: &[u8]) -> KeyRange {
        let end = key::successor(suffix);
        KeyRange { start: end.slice(..suffix.len()), end }
    }

    /// Returns the range of all suffixes that begin with `start`.
    pub fn with_prefix(start: Bytes) -> KeyRange {
        KeyRange { end: key::prefix_end(&start), start }
    }

    /// Returns the only suffix in the range, if it contains exactly one.
    pub fn as_single(&self) -> Option<&Bytes> {
        (self.end.split_last() == Some((&0, &self.start[..]))).then_some(&self.start)
    }

    /// Returns whether the range contains no suffix.
    pub fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    /// Returns whether the range contains `suffix`.
    pub fn contains(&self, suffix: &[u8]) -> bool {
        self.start[..] <= *suffix && *suffix < self.end[..]
    }

    /// Returns whether one of `ranges`, which are disjoint and ascending, contains `suffix`.
    pub fn any_contains(ranges: &[KeyRange], suffix: &[u8]) -> bool {
        let first = ranges.partition_point(|range| range.end[..] <= *suffix);
        ranges.get(first).is_some_and(|range| range.contains(suffix))
    }

    /// Returns the part that both ranges contain; `None` if there is none.
    pub fn intersection(&self, other: &KeyRange) -> Option<KeyRange> {
        let start = (&self.start).max(&other.start);
        let end = (&self.end).min(&other.end);
        (start < end).then(|| KeyRange { start: start.clone(), end: end.clone() })
    }

    /// Returns the suffix under which the deletion of this range is stored, given the length of the partition key.
    ///
    /// It contains the common prefix of the range's bounds, with which every row in the range begins. So the range
    /// tombstones over a row are found under the prefixes of that row, and a record has at most 256 disjoint ranges.
    /// A common prefix that is too long for a key is shortened.
    ///
    /// Each period of `2^period_bits` microseconds has its own records, which therefore age and are purged as a whole.
    /// For a backdated tombstone, pass its local deletion time as `written`.
    pub fn tombstones_suffix(&self, partition_bytes: usize, written: Hlc, period_bits: u32) -> Bytes {
        // The rest of the key has 13 bytes, and escaping may double the length.
        let length_max = KEY_BYTES_MAX.saturating_sub(partition_bytes + 13) / 2;
        let length = key::common_length(&self.start, &self.end).min(length_max);
        let mut suffix = key::tombstones_start(&self.start[..length]);
        suffix.extend_from_slice(&[0, 0]);
        suffix.extend_from_slice(&(written.0 >> period_bits).to_be_bytes());
        suffix.into()
    }
}

/// Position at which a read of a slice stopped. The result says nothing about rows beyond it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cut {
    /// An ascending read is complete for the suffixes less than this one.
    Before(Bytes),
    /// A descending read is complete for this suffix and all greater ones.
    From(Bytes),
}

impl Cut {
    /// Returns the cut of a read whose last row was `suffix`.
    pub fn after_row(suffix: &[u8], reversed: bool) -> Cut {
        if reversed { Cut::From(Bytes::copy_from_slice(suffix)) } else { Cut::Before(key::successor(suffix)) }
    }

    /// Returns the cut of a read whose next row is `suffix`.
    pub fn before_row(suffix: &[u8], reversed: bool) -> Cut {
        if reversed { Cut::From(key::successor(suffix)) } else { Cut::Before(Bytes::copy_from_slice(suffix)) }
    }

    /// Returns whether the read is complete for `suffix`. It always is for range tombstones and the static row.
    pub fn includes(&self, suffix: &[u8]) -> bool {
        !key::is_row(suffix)
            || match self {
                Cut::Before(end) => *suffix < end[..],
                Cut::From(start) => *suffix >= start[..],
            }
    }

    /// Returns the parts of `ranges` that remain to be read.
    pub fn remaining(&self, ranges: &[KeyRange]) -> KeyRanges {
        let rest = match self {
            Cut::Before(start) => KeyRange { start: start.clone(), ..KeyRange::rows() },
            Cut::From(end) => KeyRange { end: end.clone(), ..KeyRange::rows() },
        };
        ranges.iter().filter_map(|range| range.intersection(&rest)).collect()
    }

    /// Returns the cut that includes fewer rows. The cuts of one read all have the same direction.
    pub(crate) fn nearer(self, other: Cut) -> Cut {
        match (self, other) {
            (Cut::Before(a), Cut::Before(b)) => Cut::Before(a.min(b)),
            (Cut::From(a), Cut::From(b)) => Cut::From(a.max(b)),
            (cut @ Cut::Before(_), Cut::From(_)) | (Cut::From(_), cut @ Cut::Before(_)) => cut,
        }
    }
}

/// Request to read rows of one partition from a replica.
///
/// The result is a [`Bundle`](crate::record::Bundle) of the range tombstones that overlap the ranges or the static row,
/// the static row, and the rows up to a [`Cut`], including deleted and expired ones. Range tombstones beyond the cut
/// may be missing. After many of them there is a cut too, which need not be at a row.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Slice {
    /// Rows to read; empty to read only the static row.
    pub ranges: KeyRanges,
    /// Whether to begin with the last row.
    pub reversed: bool,
    /// Maximum number of rows, at least 1.
    pub rows: u32,
    /// Size in bytes after which no further row is added.
    pub bytes: u32,
}

impl Slice {
    /// Maximum number of rows that one read of a replica returns.
    pub const ROWS_MAX: u32 = 512;
    /// Size in bytes after which one read of a replica adds no further row.
    pub const BYTES_MAX: u32 = 1 << 20;

    /// Creates an ascending slice of the maximum size.
    pub fn new(ranges: KeyRanges) -> Slice {
        Slice { ranges, reversed: false, rows: Slice::ROWS_MAX, bytes: Slice::BYTES_MAX }
    }

    /// Returns whether the limits are within their bounds, and the ranges are ordered ranges of rows.
    pub fn is_valid(&self) -> bool {
        (1..=Slice::ROWS_MAX).contains(&self.rows)
            && (1..=Slice::BYTES_MAX).contains(&self.bytes)
            && self.ranges.iter().all(|range| key::is_row(&range.start) && !range.is_empty())
            && self.ranges.windows(2).all(|pair| pair[0].end <= pair[1].start)
    }
}
