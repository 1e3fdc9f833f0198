//! The changes of one replica, from which `WATCH` is built.
//!
//! Write times cannot order changes, because hints, repair and clients deliver old timestamps late. Each replica
//! therefore orders them by their position in its own commit log.

use crate::ids::TableId;
use crate::key::{Key, Position, Token, TokenRange};
use crate::partition::{KeyRange, KeyRanges, key};
use crate::record::{RangeTombstones, Record, RecordBytes};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The part of a table that is watched.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WatchScope {
    /// Rows of one partition.
    Partition {
        /// Token of the partition.
        token: Token,
        /// Prefix of the partition, or the key of its row if the table has no clustering columns.
        key: Key,
        /// Suffixes of the rows, which may include the static row. Empty without clustering columns.
        rows: KeyRanges,
    },
    /// All partitions in a token range.
    Tokens(TokenRange),
}

impl WatchScope {
    /// Returns the tokens of the scope.
    pub fn tokens(&self) -> TokenRange {
        match *self {
            WatchScope::Partition { token, .. } => TokenRange::single(token),
            WatchScope::Tokens(range) => range,
        }
    }

    /// Returns whether a storage key is that of a watched row, or of range tombstones in a watched partition.
    pub fn contains(&self, token: Token, key: &[u8]) -> bool {
        self.tokens().contains(token)
            && match self {
                WatchScope::Tokens(_) => true,
                WatchScope::Partition { key: only, rows, .. } if rows.is_empty() => key == only.as_bytes(),
                WatchScope::Partition { key: prefix, rows, .. } => {
                    key.strip_prefix(prefix.as_bytes()).is_some_and(|row| {
                        matches!(row, [key::TOMBSTONES, ..]) || KeyRange::any_contains(rows, row)
                    })
                }
            }
    }

    /// Restricts encoded range tombstones to the watched rows; `None` if they cover none. Any other record is
    /// returned unchanged.
    pub fn clip<'a>(&self, record: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        if let (WatchScope::Partition { rows, .. }, [Record::RANGE_TOMBSTONES, ..]) = (self, record)
            && let Ok(all) = RangeTombstones::decode(record)
        {
            let clipped = all.within(rows);
            let mut encoded = Vec::new();
            clipped.encode(&mut encoded);
            return (!clipped.is_empty()).then_some(Cow::Owned(encoded));
        }
        Some(Cow::Borrowed(record))
    }
}

/// Progress of a reader through one replica's changes of a scope. The default precedes all records.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChangeCursor {
    /// Identifies the history of the commit log to which the positions belong. It changes with every start of the
    /// replica, which alone can tell whether it still has that history.
    pub epoch: u64,
    /// Position up to which all changes have been read; 0 if none has.
    pub position: u64,
    /// Unfinished scan for the changes after `position`.
    pub scan: Option<ChangeScan>,
}

impl ChangeCursor {
    /// Returns whether the change of a key at the position `changed` has been read.
    pub fn has_passed(&self, token: Token, key: &Key, changed: u64) -> bool {
        match &self.scan {
            Some(ChangeScan { until, after }) if (token, key) <= (after.0, &after.1) => changed <= *until,
            _ => self.position > 0 && changed <= self.position,
        }
    }
}

/// Progress of a scan for changes, in (token, key) order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeScan {
    /// Position at which the scan began, and from which the cursor continues after it.
    pub until: u64,
    /// Last token and key that were examined.
    pub after: Position,
}

/// Request for one page of a replica's changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangesRequest {
    /// Table to read.
    pub table: TableId,
    /// Rows to read.
    pub scope: WatchScope,
    /// Cursor to continue from; `None` to skip all changes so far, which only returns a cursor.
    pub after: Option<ChangeCursor>,
    /// Maximum number of entries. A page may always have one.
    pub rows: u32,
    /// Size of keys and records, in bytes, after which no further entry is added.
    pub bytes: u32,
}

/// A record that has changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangedRecord {
    /// Token of the key.
    pub token: Token,
    /// Storage key.
    pub key: Key,
    /// Current record of a row, as a read returns it. Range tombstones are [clipped](WatchScope::clip) and may
    /// lack the intervals that have not changed; only their key can occur more than once in a page.
    pub record: RecordBytes,
    /// Position of the record's last change, or a later one.
    pub changed: u64,
    /// [`ChangeCursor::position`] after this entry.
    pub position: u64,
}

/// Records that were looked up by key, with the positions of their last changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RecordPositions {
    /// The replica's current [`ChangeCursor::epoch`].
    pub epoch: u64,
    /// Record and [`ChangedRecord::changed`] of each of the first keys, if it exists.
    pub records: Vec<Option<(RecordBytes, u64)>>,
}

/// Reason why a replica cannot continue from a cursor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ChangeGap {
    /// A deleted or expired record that changed after the cursor may have been purged.
    Purged,
    /// The replica has lost data since it issued the cursor, or does not know the cursor.
    Lost,
}

/// One page of a replica's changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChangesPage {
    /// Changed records: in (token, key) order in a scan, and otherwise in the order of their changes.
    pub entries: Vec<ChangedRecord>,
    /// [`ChangeScan::until`] if the page is part of a scan.
    pub scan_until: Option<u64>,
    /// Cursor after the whole page. It may advance without any entry.
    pub next: ChangeCursor,
    /// Whether to read again without waiting. If not, every write that was applied before the request has been
    /// returned, or a later state of its row has.
    pub more: bool,
    /// Set if changes may be missing. The page is then that of a request without a cursor.
    pub gap: Option<ChangeGap>,
}

impl ChangesPage {
    /// Returns the cursor after the first `count` entries; `None` if that is still the cursor of the request.
    pub fn cursor_after(&self, count: usize) -> Option<ChangeCursor> {
        if count >= self.entries.len() {
            return Some(self.next.clone());
        }
        let ChangedRecord { token, key, position, .. } = &self.entries[count.checked_sub(1)?];
        let scan = self.scan_until.map(|until| ChangeScan { until, after: (*token, key.clone()) });
        Some(ChangeCursor { epoch: self.next.epoch, position: *position, scan })
    }
}
