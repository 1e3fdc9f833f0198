//! Encoded records that can be forwarded or compared without being decoded.

use crate::codec::DecodeError;
use crate::partition::{BundleWriter, RawBundle};
use crate::raw_record::{self, JoinResult, RecordView};
use crate::record::{Record, VisibleValues};
use crate::time::Micros;
use bytes::Bytes;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// A record in its canonical encoding, as replicas store and send it. Equal records have equal bytes. Bytes
/// received from another node may be invalid, which is detected only when they are decoded.
#[derive(Clone, PartialEq, Eq, Debug)]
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
        raw_record::check(&self.0)
    }

    /// Returns whether this is a record of a last_write_wins table.
    pub fn is_last_write_wins(&self) -> bool {
        raw_record::is_last_write_wins(&self.0)
    }

    /// Returns whether the record has more than one sibling, without building the record.
    ///
    /// # Errors
    ///
    /// Fails if the start of the encoding is malformed.
    pub fn has_siblings(&self) -> Result<bool, DecodeError> {
        raw_record::has_siblings(&self.0)
    }

    /// Returns the reference-counted buffer of the encoded bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns the encoded bytes.
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }

    /// Returns the values visible at `now`, like [`Record::visible`], without building the record. The values
    /// reference these bytes without copying.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are malformed.
    pub fn into_visible(self, now: Micros) -> Result<VisibleValues, DecodeError> {
        raw_record::visible(self.0, now)
    }

    /// Extracts the record's timestamps as a [`RecordView`]. If this succeeds, [`RecordBytes::into_visible`]
    /// succeeds too.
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
        match raw_record::join(&self.0, &other.0, &mut joined)? {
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

    /// Returns the same hash as [`Record::digest`], without decoding.
    pub fn digest(&self) -> [u8; 16] {
        crate::record::digest(&self.0)
    }

    /// Returns the encoded size in bytes.
    pub fn length(&self) -> usize {
        self.0.len()
    }
}

/// Serialises to the same form as [`Record`].
impl Serialize for RecordBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for RecordBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RecordBytes, D::Error> {
        deserializer.deserialize_bytes(RecordBytesVisitor)
    }
}

struct RecordBytesVisitor;

impl Visitor<'_> for RecordBytesVisitor {
    type Value = RecordBytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the canonical bytes of a record")
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<RecordBytes, E> {
        Ok(RecordBytes(Bytes::copy_from_slice(bytes)))
    }
}
