//! Encoded records that can be forwarded or compared without being decoded.

use super::bundle::{BundleWriter, RawBundle};
use super::checked::CheckedRecord;
use super::decoded::{Record, RecordVisitor};
use super::raw::{self, JoinResult, RecordView};
use crate::codec::{DecodeError, share_input};
use crate::key::{Key, Position, Token};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};

/// A record in its canonical encoding, as replicas store and send it. Equal records have equal bytes. Bytes
/// received from another node may be invalid, which is detected only when they are decoded. It is
/// serialised in the same form as [`Record`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct RecordBytes(Bytes);

impl RecordBytes {
    /// Wraps encoded bytes without validating them.
    pub fn new(bytes: Bytes) -> RecordBytes {
        RecordBytes(bytes)
    }

    /// Encodes a record.
    pub fn from_record(record: &Record) -> RecordBytes {
        RecordBytes(record.to_bytes())
    }

    /// Decodes the record. Its values reference these bytes without copying.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not a valid record.
    pub fn decode(&self) -> Result<Record, DecodeError> {
        Record::decode(&self.0)
    }

    /// Validates the encoding without building a record.
    ///
    /// # Errors
    ///
    /// Fails exactly when [`RecordBytes::decode`] would fail.
    pub fn check(&self) -> Result<(), DecodeError> {
        raw::check(&self.0)
    }

    /// Validates and summarises the record, so that it can be written.
    ///
    /// # Errors
    ///
    /// Fails exactly when [`RecordBytes::decode`] would fail.
    #[inline]
    pub fn checked(&self) -> Result<CheckedRecord<'_>, DecodeError> {
        Ok(CheckedRecord::parse(&self.0)?.within(&self.0))
    }

    /// Returns whether this is a record of a last_write_wins table.
    pub fn is_last_write_wins(&self) -> bool {
        raw::is_last_write_wins(&self.0)
    }

    /// Returns the reference-counted buffer of the encoded bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns the encoded bytes.
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }

    /// Extracts the record's timestamps as a [`RecordView`].
    ///
    /// # Errors
    ///
    /// Fails if the bytes are malformed.
    pub fn view(&self) -> Result<RecordView, DecodeError> {
        RecordView::parse(&self.0)
    }

    /// Merges another replica's record for the same key, like [`Record::merge`].
    ///
    /// # Errors
    ///
    /// Fails if either record is malformed; `self` is then unchanged.
    pub fn join(&mut self, other: &RecordBytes) -> Result<(), DecodeError> {
        let mut joined = Vec::new();
        match raw::join(&self.0, &other.0, &mut joined)? {
            JoinResult::First => {}
            JoinResult::Second => self.0 = other.0.clone(),
            JoinResult::New => self.0 = joined.into(),
        }
        Ok(())
    }

    /// Returns what must be written to a replica that returned `copy` so that it has this merged record: the
    /// record itself or, of a bundle, the members that differ. `None` if the replica lacks nothing.
    pub fn missing_from(&self, copy: Option<&RecordBytes>) -> Option<RecordBytes> {
        if copy == Some(self) {
            return None;
        }
        let Ok(merged) = RawBundle::parse(&self.0) else { return Some(self.clone()) };
        let present = copy.and_then(|copy| RawBundle::parse(&copy.0).ok()).unwrap_or_default();
        let mut missing = BundleWriter::new(false);
        for (suffix, record) in merged.members {
            if present.get(suffix) != Some(record) {
                missing.push(suffix, record);
            }
        }
        (!missing.is_empty()).then(|| RecordBytes(missing.finish(None)))
    }

    /// Returns the BLAKE3 hash of the encoding, truncated to 16 bytes. Repair and Merkle tree leaves compare
    /// this value.
    pub fn digest(&self) -> [u8; 16] {
        *blake3::hash(&self.0).as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes")
    }

    /// Returns the encoded size in bytes.
    pub fn length(&self) -> usize {
        self.0.len()
    }
}

impl<'de> Deserialize<'de> for RecordBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RecordBytes, D::Error> {
        deserializer.deserialize_bytes(RecordVisitor(|bytes| Ok(RecordBytes(share_input(bytes)))))
    }
}

/// A record with its token and key, as returned by scans.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScannedRecord {
    /// Token of the key.
    pub token: Token,
    /// Key of the record.
    pub key: Key,
    /// Encoded record as stored, including tombstones.
    pub record: RecordBytes,
}

/// One page of records from a range scan.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RecordPage {
    /// Records in (token, key) order.
    pub entries: Vec<ScannedRecord>,
    /// Whether more records may follow [`RecordPage::last_position`].
    pub more: bool,
    /// Last position examined, if that is beyond the last entry because range tombstones cover the rows in
    /// between. The page may then have no entries.
    pub resume: Option<Position>,
}

impl RecordPage {
    /// Returns the position after which the next page starts.
    pub fn last_position(&self) -> Option<Position> {
        self.resume.clone().or_else(|| self.entries.last().map(|last| (last.token, last.key.clone())))
    }
}
