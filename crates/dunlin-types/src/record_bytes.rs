//! Records that are passed on, or compared, without being read.

use crate::codec::DecodeError;
use crate::record::{Record, Shown};
use crate::time::Micros;
use crate::view::{self, Joined, RecordView};
use bytes::Bytes;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// A record's canonical bytes, as replicas store and send them. Equal records have equal bytes. Those of another node may be
/// of no record: that shows when they are opened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordBytes(Bytes);

impl RecordBytes {
    /// Takes what is said to be a record.
    pub fn new(bytes: Bytes) -> RecordBytes {
        RecordBytes(bytes)
    }

    /// Of that record.
    pub fn of(record: &Record) -> RecordBytes {
        RecordBytes(record.to_bytes())
    }

    /// The record; its values share these bytes.
    pub fn open(&self) -> Result<Record, DecodeError> {
        Record::decode(&self.0)
    }

    /// Error: [`RecordBytes::open`] would be one. Builds no record.
    pub fn check(&self) -> Result<(), DecodeError> {
        view::check(&self.0)
    }

    /// Whether it is of a last_write_wins table.
    pub fn is_latest(&self) -> bool {
        matches!(self.0.first(), Some(&(Record::LATEST | Record::ROW)))
    }

    /// The bytes.
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }

    /// The values that a reader at `now` is shown, as [`Record::visible`] has them, without building the record. They share
    /// its bytes.
    pub fn into_visible(self, now: Micros) -> Result<Shown, DecodeError> {
        view::visible(self.0, now)
    }

    /// What [`RecordView`] tells. Where it is no error, [`RecordBytes::into_visible`] is none either.
    pub fn view(&self) -> Result<RecordView, DecodeError> {
        RecordView::parse(&self.0)
    }

    /// Joins another copy of the same key, as [`Record::merge`]. After an error it is as it was.
    pub fn join(&mut self, other: &RecordBytes) -> Result<(), DecodeError> {
        let mut joined = Vec::new();
        match view::join(&self.0, &other.0, &mut joined)? {
            Joined::First => {}
            Joined::Second => self.0 = other.0.clone(),
            Joined::New => self.0 = joined.into(),
        }
        Ok(())
    }

    /// As [`Record::digest`].
    pub fn digest(&self) -> [u8; 16] {
        crate::record::digest(&self.0)
    }

    /// How many there are.
    pub fn length(&self) -> usize {
        self.0.len()
    }
}

/// In the same form as the record itself.
impl Serialize for RecordBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for RecordBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RecordBytes, D::Error> {
        deserializer.deserialize_bytes(Copied)
    }
}

struct Copied;

impl Visitor<'_> for Copied {
    type Value = RecordBytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the canonical bytes of a record")
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<RecordBytes, E> {
        Ok(RecordBytes(Bytes::copy_from_slice(bytes)))
    }
}
