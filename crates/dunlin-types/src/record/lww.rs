//! Last-write-wins records: one row, in which the latest write of each cell wins.

use super::row::{self, Row};
use super::value::{Origin, RawValue, RecordValue};
use crate::codec::DecodeError;

/// The record of a `conflicts = 'last_write_wins'` table. Two versions of a cell are compared by write time, then
/// tombstone over value, then origin, then expiry, then value bytes; the largest wins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LwwRecord {
    /// Origin of the latest write.
    pub origin: Origin,
    /// The encoded row or a row tombstone, with the time of the latest write.
    pub value: RecordValue,
}

impl LwwRecord {
    /// Creates the record that inserts `cell` into a key-value table. Without data, it deletes the row.
    pub fn new(origin: impl Into<Origin>, cell: RecordValue) -> LwwRecord {
        let value = match cell.data {
            Some(data) => row::encode_insert(cell.written, cell.expires, &data),
            None => RecordValue::tombstone(cell.written),
        };
        LwwRecord { origin: origin.into(), value }
    }

    /// Creates the record of an encoded row or a row tombstone, in canonical form unless the row is malformed.
    pub fn row(origin: impl Into<Origin>, value: &RecordValue) -> LwwRecord {
        let record = LwwRecord { origin: origin.into(), value: value.clone() };
        record.to_row().map_or(record, |row| LwwRecord::from_row(&row))
    }

    /// Encodes a row canonically. The value expires when the last cell does, and is a tombstone if the row has no
    /// cells.
    pub fn from_row(row: &Row) -> LwwRecord {
        let (origin, value) = row.to_latest();
        LwwRecord { origin, value }
    }

    /// Decodes the row.
    ///
    /// # Errors
    ///
    /// Fails if the payload is not a valid row.
    pub fn to_row(&self) -> Result<Row, DecodeError> {
        Row::decode(self.origin, &self.value)
    }

    /// Borrows the value with its origin.
    pub fn as_raw(&self) -> RawValue<'_> {
        RawValue::new(self.origin, &self.value)
    }

    /// Merges the values of any number of records of one key, and copies each surviving cell once.
    ///
    /// # Errors
    ///
    /// Fails if a payload is not a valid row.
    pub fn merge_all<'a>(rows: impl IntoIterator<Item = RawValue<'a>>) -> Result<LwwRecord, DecodeError> {
        row::merge_encoded(rows).map(|(origin, value)| LwwRecord { origin, value })
    }

    /// Merges another replica's record into this one.
    pub(super) fn merge(&mut self, other: &LwwRecord) {
        // Merging a row with itself must not change it, even if its encoding is not canonical.
        if self == other || row::overwrites(self.as_raw(), other.as_raw()) {
            return;
        }
        if row::overwrites(other.as_raw(), self.as_raw()) {
            return self.clone_from(other);
        }
        match LwwRecord::merge_all([self.as_raw(), other.as_raw()]) {
            Ok(merged) => *self = merged,
            // If either row is corrupt, keep the higher-ranked record.
            Err(_) if self.as_raw().rank() >= other.as_raw().rank() => {}
            Err(_) => self.clone_from(other),
        }
    }
}
