//! The kinds of record, and their encoding.

use super::bundle::{BUNDLE_KIND, Bundle, BundleMember, RawBundle};
use super::paxos_state::{PAXOS_KIND, PaxosRecord};
use super::range_tombstones::{RangeTombstones, TOMBSTONES_KIND};
use super::row::{self, Row};
use super::siblings::{SIBLINGS_KIND, SiblingSet};
use super::value::{Origin, RawValue, RecordValue};
use crate::codec::{ByteReader, DecodeError, share_input};
use crate::time::{Hlc, Micros};
use crate::version::{Context, DOT_BYTES_MIN};
use bytes::Bytes;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cell::Cell;
use std::fmt;

/// Maximum capacity of the thread-local encoding buffer that is kept for reuse, in bytes.
const SCRATCH_BYTES_MAX: usize = 1 << 20;

thread_local! {
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Data that a replica stores under one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// Record of a `siblings` table.
    Siblings(SiblingSet),
    /// Record of a `last_write_wins` table.
    Latest(LwwRecord),
    /// Range tombstones of a partition in a `last_write_wins` table.
    RangeTombstones(RangeTombstones),
    /// Several records of one partition; only in messages, hints and the commit log.
    Bundle(Bundle<Record>),
    /// State of an acceptor; only in Paxos tables.
    Paxos(PaxosRecord),
}

impl Record {
    /// Kind byte that starts the encoding of a siblings record.
    pub const SIBLINGS: u8 = SIBLINGS_KIND;
    /// Kind byte that starts the encoding of a last_write_wins record.
    pub const LATEST: u8 = 2;
    /// Kind byte that starts the encoding of range tombstones.
    pub const RANGE_TOMBSTONES: u8 = TOMBSTONES_KIND;
    /// Kind byte that starts the encoding of a bundle.
    pub const BUNDLE: u8 = BUNDLE_KIND;
    /// Kind byte that starts the encoding of an acceptor's state.
    pub const PAXOS: u8 = PAXOS_KIND;

    /// Returns whether an encoded record has the kind byte of range tombstones.
    #[inline]
    pub fn is_range_tombstones(encoded: &[u8]) -> bool {
        encoded.first() == Some(&Record::RANGE_TOMBSTONES)
    }

    fn kind(&self) -> u8 {
        match self {
            Record::Siblings(_) => Record::SIBLINGS,
            Record::Latest(_) => Record::LATEST,
            Record::RangeTombstones(_) => Record::RANGE_TOMBSTONES,
            Record::Paxos(_) => Record::PAXOS,
            Record::Bundle(_) => Record::BUNDLE,
        }
    }

    /// Merges another replica's record for the same key. A key never mixes these variants; if corruption
    /// causes a mix, the lower kind byte wins regardless of merge order.
    pub fn merge(&mut self, other: &Record) {
        match (&mut *self, other) {
            (Record::Siblings(mine), Record::Siblings(theirs)) => mine.merge(theirs),
            (Record::Latest(mine), Record::Latest(theirs)) => mine.merge(theirs),
            (Record::RangeTombstones(mine), Record::RangeTombstones(theirs)) => mine.merge(theirs),
            (Record::Bundle(mine), Record::Bundle(theirs)) => mine.merge(theirs),
            (Record::Paxos(mine), Record::Paxos(theirs)) => mine.merge(theirs),
            (mine, theirs) => {
                if theirs.kind() < mine.kind() {
                    *mine = theirs.clone();
                }
            }
        }
    }

    /// Returns the stored rows that are neither deleted nor expired at `now`, in the same order on every replica. Only
    /// siblings and last_write_wins records have any.
    pub fn visible(&self, now: Micros) -> Vec<&RecordValue> {
        let mut values = match self {
            Record::Siblings(set) => set.stored_rows().collect(),
            Record::Latest(latest) => vec![&latest.value],
            Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => Vec::new(),
        };
        values.retain(|value| value.visible(now).is_some());
        values
    }

    /// Returns the row that a write at `now` builds on: of siblings, their [reduction](Row::reduce). It is
    /// empty if the record holds no row.
    ///
    /// # Errors
    ///
    /// Fails if the row is malformed.
    pub fn combined_row(&self, now: Micros) -> Result<Row, DecodeError> {
        Ok(Row::reduce(self.sibling_rows(now)?, now))
    }

    /// Returns the row at `now`, or each of its siblings.
    ///
    /// # Errors
    ///
    /// Fails if the row is malformed.
    pub fn sibling_rows(&self, now: Micros) -> Result<Vec<Row>, DecodeError> {
        match self {
            Record::Siblings(set) => Ok(set.cells(now)?.into_rows(now)),
            Record::Latest(latest) => Ok(vec![latest.to_row()?]),
            Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => Ok(Vec::new()),
        }
    }

    /// Returns whether any row [has a cell map](SiblingSet::has_cell_map).
    pub fn has_cell_map(&self) -> bool {
        match self {
            Record::Siblings(set) => set.has_cell_map(),
            Record::Bundle(bundle) => bundle.records().any(Record::has_cell_map),
            Record::Latest(_) | Record::RangeTombstones(_) | Record::Paxos(_) => false,
        }
    }

    /// Applies [`SiblingSet::forget_unknown`] to each row of a `siblings` table. `stored` is a replica's record of the same
    /// key or slice.
    pub fn forget_unknown(&mut self, stored: Option<&Record>, horizon: Micros) {
        match self {
            Record::Siblings(set) => {
                set.forget_unknown(&stored.map(Record::context).unwrap_or_default(), horizon)
            }
            Record::Bundle(bundle) => {
                for (suffix, row) in bundle.members_mut() {
                    let stored =
                        if let Some(Record::Bundle(rows)) = stored { rows.get(suffix) } else { None };
                    row.forget_unknown(stored, horizon);
                }
            }
            Record::Latest(_) | Record::RangeTombstones(_) | Record::Paxos(_) => {}
        }
    }

    /// Returns the causal context that a read reports; empty for last_write_wins.
    pub fn context(&self) -> Context {
        match self {
            Record::Siblings(set) => set.seen().clone(),
            Record::Latest(_) | Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => {
                Context::new()
            }
        }
    }

    /// Returns whether any cell expires. A row's own expiry does not tell: it is that of its last cell.
    pub fn has_ttl(&self) -> bool {
        let expires = |row: &Row| {
            let mut values = row.cells().iter().map(|cell| &cell.value);
            values.any(|value| value.data.is_some() && value.expires.is_some())
        };
        match self {
            Record::Bundle(bundle) => bundle.records().any(Record::has_ttl),
            Record::Siblings(set) => {
                set.stored_rows().any(|row| Row::decode(Origin::Client, row).as_ref().is_ok_and(expires))
            }
            Record::Latest(latest) => latest.to_row().as_ref().is_ok_and(expires),
            Record::RangeTombstones(_) | Record::Paxos(_) => false,
        }
    }

    /// Returns whether the record contains only tombstones.
    pub fn is_tombstone(&self) -> bool {
        match self {
            Record::Siblings(set) => {
                !set.has_cell_map() && set.values().iter().all(|(_, v)| v.data.is_none())
            }
            Record::Latest(latest) => latest.value.data.is_none(),
            Record::RangeTombstones(_) => true,
            Record::Paxos(state) => !state.summary().has_changes(),
            Record::Bundle(bundle) => bundle.records().all(Record::is_tombstone),
        }
    }

    /// Returns whether the write that has made this record only deletes: rows, columns, elements or counters. The record
    /// of a `siblings` table also has the values that the write has left.
    pub fn is_deletion(&self) -> bool {
        match self {
            Record::Siblings(set) => set.ends_with_deletion(),
            Record::Latest(latest) => latest.value.only_deletes(),
            Record::RangeTombstones(_) | Record::Paxos(_) => self.is_tombstone(),
            Record::Bundle(bundle) => bundle.records().all(Record::is_deletion),
        }
    }

    /// Returns the latest write time in the record, used for statistics and age-based rules.
    pub fn written_max(&self) -> Hlc {
        match self {
            Record::Siblings(set) => set.written_max(),
            Record::Latest(latest) => latest.value.written,
            Record::RangeTombstones(ranges) => ranges.written_max().unwrap_or_default(),
            Record::Paxos(state) => state.summary().latest_time(),
            Record::Bundle(bundle) => bundle.records().map(Record::written_max).max().unwrap_or_default(),
        }
    }

    /// Returns the approximate encoded size of the record, in bytes.
    pub fn approximate_size(&self) -> usize {
        match self {
            Record::Siblings(set) => {
                let dots = set.seen().vector().len() + set.seen().intervals().len() + set.values().len();
                dots * DOT_BYTES_MIN + set.data_bytes()
            }
            Record::Latest(latest) => DOT_BYTES_MIN + latest.value.data_bytes(),
            Record::RangeTombstones(ranges) => ranges.approximate_size(),
            Record::Paxos(state) => state.bytes().len(),
            Record::Bundle(bundle) => {
                bundle.members().iter().map(|(suffix, record)| suffix.len() + record.approximate_size()).sum()
            }
        }
    }

    /// Appends the canonical encoding, in which equal records have equal bytes. It is used both on disk and
    /// on the wire (`design/formats.md`).
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Record::Siblings(set) => set.encode(out),
            Record::Latest(latest) => {
                out.push(Record::LATEST);
                out.extend_from_slice(&latest.origin.to_bytes());
                latest.value.encode(out);
            }
            Record::RangeTombstones(ranges) => ranges.encode(out),
            Record::Paxos(state) => out.extend_from_slice(state.bytes()),
            Record::Bundle(bundle) => bundle.encode(out, Record::encode),
        }
    }

    /// Returns the record's canonical encoding.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.approximate_size() + 128);
        self.encode(&mut out);
        out.into()
    }

    /// Decodes a record from its canonical encoding. Values reference `bytes` without copying.
    ///
    /// # Errors
    ///
    /// Fails if the input is malformed, not canonical, or has trailing bytes.
    pub fn decode(bytes: &Bytes) -> Result<Record, DecodeError> {
        Record::read(ByteReader::new(bytes))
    }

    /// Decodes a record like [`Record::decode`], but copies the values.
    ///
    /// # Errors
    ///
    /// Fails if the input is malformed, not canonical, or has trailing bytes.
    pub fn decode_slice(bytes: &[u8]) -> Result<Record, DecodeError> {
        Record::read(ByteReader::from_slice(bytes))
    }

    fn read(mut reader: ByteReader<'_>) -> Result<Record, DecodeError> {
        let bad = reader.error("record kind");
        let record = match reader.u8("record kind")? {
            Record::SIBLINGS => Record::Siblings(SiblingSet::decode(&mut reader)?),
            Record::LATEST => Record::Latest(LwwRecord {
                origin: Origin::read(&mut reader)?,
                value: RecordValue::decode(&mut reader)?,
            }),
            Record::RANGE_TOMBSTONES => Record::RangeTombstones(RangeTombstones::read(&mut reader)?),
            Record::BUNDLE => {
                let RawBundle { members, cut } = RawBundle::read(&mut reader)?;
                let decode =
                    |(suffix, record)| Ok((reader.share(suffix), Record::decode(&reader.share(record))?));
                Record::Bundle(Bundle {
                    members: members.into_iter().map(decode).collect::<Result<_, _>>()?,
                    cut,
                })
            }
            Record::PAXOS => return reader.into_input().try_into().map(Record::Paxos),
            _ => return Err(bad),
        };

        reader.finish("end of record")?;
        Ok(record)
    }

    /// Calls `work` with the record's canonical encoding, built in a reusable thread-local buffer.
    pub fn with_bytes<T>(&self, work: impl FnOnce(&[u8]) -> T) -> T {
        // Taking the buffer instead of borrowing it lets `work` encode another record.
        let mut bytes = SCRATCH.take();
        bytes.clear();
        self.encode(&mut bytes);
        let result = work(&bytes);
        // Drop an oversized buffer so that one large record does not pin its memory.
        if bytes.capacity() <= SCRATCH_BYTES_MAX {
            SCRATCH.set(bytes);
        }
        result
    }
}

impl BundleMember for Record {
    fn merge_member(&mut self, other: &Record) {
        self.merge(other);
    }

    fn range_tombstones(&self) -> Option<&RangeTombstones> {
        if let Record::RangeTombstones(ranges) = self { Some(ranges) } else { None }
    }

    fn retain_after(&mut self, deleted: Hlc) -> bool {
        let Record::Latest(latest) = self else { return true };
        if latest.value.written <= deleted {
            return false;
        }
        // A corrupt row is left for reads to report.
        if let Ok(mut row) = latest.to_row() {
            if !row.retain_after(deleted) {
                return false;
            }
            *latest = LwwRecord::from_row(&row);
        }
        true
    }
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.with_bytes(|bytes| serializer.serialize_bytes(bytes))
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Record, D::Error> {
        deserializer.deserialize_bytes(RecordVisitor(|bytes| Record::decode(&share_input(bytes))))
    }
}

/// Serde visitor that converts the bytes of a record directly from the deserialiser's buffer.
pub(super) struct RecordVisitor<T>(pub fn(&[u8]) -> Result<T, DecodeError>);

impl<T> Visitor<'_> for RecordVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the canonical bytes of a record")
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<T, E> {
        self.0(bytes).map_err(E::custom)
    }
}

/// The record of a `conflicts = 'last_write_wins'` table. Two versions of a cell are compared by write time, then
/// tombstone over value, then origin, then expiry, then value bytes; the largest wins. A [trimmed](super::trim) cell
/// counts as a value with the largest bytes.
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
    fn merge(&mut self, other: &LwwRecord) {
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
