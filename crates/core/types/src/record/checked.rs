//! Encoded records that are known to be valid, with their summaries.
//!
//! A write is parsed once, where it enters a replica. The store, the engine, the memtable and their observers accept
//! only a [`CheckedRecord`], and read what they need from its summary.

use super::bundle::read_members;
use super::decoded::Record;
use super::paxos_state::PaxosRecord;
use super::raw::{JoinResult, RecordView, is_last_write_wins, join, join_paxos, latest_value};
use super::raw_siblings::has_only_later_siblings;
use super::row::is_single_cell;
use crate::codec::{ByteReader, DecodeError, share_or_copy};
use bytes::Bytes;

/// A valid record in its canonical encoding, with its summary. A bundle also has the summary of each member.
#[derive(Clone, Debug)]
pub struct CheckedRecord<'a> {
    whole: CheckedEntry<'a>,
    /// Empty unless the record is a bundle.
    members: Vec<CheckedEntry<'a>>,
}

/// One of the records that a write stores; see [`CheckedRecord::entries`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CheckedEntry<'a> {
    /// Suffix of the record's key after the key of the write; empty unless it is a member of a bundle.
    pub suffix: &'a [u8],
    /// Canonical encoding.
    pub bytes: &'a [u8],
    /// Summary of `bytes`.
    pub view: RecordView,
    /// The shared buffer that `bytes` are in, if any.
    buffer: Option<&'a Bytes>,
}

impl CheckedEntry<'_> {
    /// Returns the encoding, without a copy if it [is worth sharing](crate::codec::is_worth_sharing).
    pub fn to_shared(&self) -> Bytes {
        share_or_copy(self.bytes, self.buffer.unwrap_or(&Bytes::new()))
    }

    /// Merges this record into `stored`, which must be valid too, like [`join`] with this record as the second input. A
    /// write that plainly replaces `stored` is not validated again, and only the start of `stored` is read.
    ///
    /// # Errors
    ///
    /// Fails like [`join`].
    #[inline]
    pub fn join_into(&self, stored: &[u8], out: &mut Vec<u8>) -> Result<JoinResult, DecodeError> {
        out.clear();
        if let ([Record::PAXOS, ..], [Record::PAXOS, ..]) = (stored, self.bytes) {
            return Ok(join_paxos(stored, self.bytes, out));
        }
        let replaces = if self.view.is_single_cell {
            let row = latest_value(stored)?;
            row.is_some_and(|row| row.written < self.view.written_max && row.data.is_some_and(is_single_cell))
        } else {
            self.view.has_siblings && self.bytes != stored && has_only_later_siblings(self.bytes, stored)?
        };
        if replaces { Ok(JoinResult::Second) } else { join(stored, self.bytes, out) }
    }
}

impl<'a> CheckedRecord<'a> {
    /// Validates and summarises an encoded record in one pass.
    ///
    /// # Errors
    ///
    /// Fails exactly when [`Record::decode`] would fail.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<CheckedRecord<'a>, DecodeError> {
        match bytes.first() {
            Some(&Record::BUNDLE) => CheckedRecord::parse_bundle(bytes),
            _ => Ok(CheckedRecord::new(bytes, RecordView::parse_canonical(bytes)?, Vec::new())),
        }
    }

    fn parse_bundle(bytes: &'a [u8]) -> Result<CheckedRecord<'a>, DecodeError> {
        let mut reader = ByteReader::from_slice(bytes);
        reader.expect_u8(Record::BUNDLE, "record kind")?;
        let mut members = Vec::new();
        read_members(&mut reader, |suffix, bytes| {
            members.push(CheckedEntry {
                suffix,
                bytes,
                view: RecordView::parse_canonical(bytes)?,
                buffer: None,
            });
            Ok(())
        })?;
        reader.finish("end of record")?;
        let view = RecordView::of_members(members.iter().map(|member| &member.view));
        Ok(CheckedRecord::new(bytes, view, members))
    }

    #[inline]
    fn new(bytes: &'a [u8], view: RecordView, members: Vec<CheckedEntry<'a>>) -> CheckedRecord<'a> {
        CheckedRecord { whole: CheckedEntry { suffix: &[], bytes, view, buffer: None }, members }
    }

    /// Notes that the record is all of `buffer`.
    #[inline]
    pub(super) fn within(mut self, buffer: &'a Bytes) -> CheckedRecord<'a> {
        self.whole.buffer = Some(buffer);
        for member in &mut self.members {
            member.buffer = Some(buffer);
        }
        self
    }

    /// Returns the canonical encoding.
    #[inline]
    pub fn bytes(&self) -> &'a [u8] {
        self.whole.bytes
    }

    /// Returns the summary. That of a bundle covers all its members.
    #[inline]
    pub fn view(&self) -> &RecordView {
        &self.whole.view
    }

    /// Returns whether the record is a bundle.
    #[inline]
    pub fn is_bundle(&self) -> bool {
        self.whole.bytes.first() == Some(&Record::BUNDLE)
    }

    /// Like [`Record::is_deletion`]. Decodes the record unless it has only tombstones.
    pub fn is_deletion(&self) -> bool {
        self.view().tombstone || Record::decode_slice(self.bytes()).is_ok_and(|record| record.is_deletion())
    }

    /// Returns whether this is a record of a `last_write_wins` table.
    #[inline]
    pub fn is_last_write_wins(&self) -> bool {
        is_last_write_wins(self.whole.bytes)
    }

    /// Returns the records that a write of this one stores: the members of a bundle in ascending order, or else the
    /// record itself.
    #[inline]
    pub fn entries(&self) -> &[CheckedEntry<'a>] {
        if self.is_bundle() { &self.members } else { std::slice::from_ref(&self.whole) }
    }
}

impl PaxosRecord {
    /// Returns the record with its summary, without parsing it again.
    #[inline]
    pub fn checked(&self) -> CheckedRecord<'_> {
        CheckedRecord::new(self.bytes(), RecordView::of_acceptor(&self.summary()), Vec::new())
    }
}

impl Record {
    /// Returns the record's encoding, which must be `encoded`, with its summary.
    ///
    /// # Errors
    ///
    /// Fails if the record is a bundle with a member that does not belong under its suffix.
    pub fn checked<'a>(&self, encoded: &'a Bytes) -> Result<CheckedRecord<'a>, DecodeError> {
        Ok(self.summarise(encoded)?.within(encoded))
    }

    /// Calls `work` with the record's encoding and summary. The encoding is built in a reusable thread-local buffer.
    ///
    /// # Errors
    ///
    /// Fails like [`Record::checked`], without calling `work`.
    pub fn with_checked<T>(&self, work: impl FnOnce(&CheckedRecord<'_>) -> T) -> Result<T, DecodeError> {
        self.with_bytes(|bytes| Ok(work(&self.summarise(bytes)?)))
    }

    fn summarise<'a>(&self, bytes: &'a [u8]) -> Result<CheckedRecord<'a>, DecodeError> {
        let checked = match self {
            // A set keeps its invariant, so its encoding is canonical.
            Record::Siblings(set) => CheckedRecord::new(bytes, RecordView::of_siblings(set), Vec::new()),
            _ => CheckedRecord::parse(bytes)?,
        };
        debug_assert_eq!(
            CheckedRecord::parse(bytes).map(|parsed| parsed.whole.view),
            Ok(checked.whole.view),
            "invariant V6: an encoded record is canonical"
        );
        Ok(checked)
    }
}
