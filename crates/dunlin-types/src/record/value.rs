//! A single written value, with its write time and expiry.

use crate::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use crate::time::{Hlc, Micros};
use bytes::Bytes;
use smallvec::SmallVec;
use std::borrow::Borrow;

/// A written value or a tombstone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RecordValue {
    /// Write timestamp.
    pub written: Hlc,
    /// Expiry time, from which the value reads as absent.
    pub expires: Option<Micros>,
    /// Payload; `None` marks a tombstone.
    pub data: Option<Bytes>,
}

impl RecordValue {
    /// Returns the payload, or `None` if the value is a tombstone or has expired at `now`.
    pub fn visible(&self, now: Micros) -> Option<&Bytes> {
        match self.expires {
            Some(at) if at <= now => None,
            _ => self.data.as_ref(),
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_value(out, self.written, self.expires, self.data.as_deref());
    }

    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Result<RecordValue, DecodeError> {
        let (written, expires, data) = read_value(reader, |reader| reader.bytes("value"))?;
        Ok(RecordValue { written, expires, data })
    }
}

/// Values visible to a read. Usually there is exactly one, which is stored inline.
pub type VisibleValues<V = RecordValue> = SmallVec<[V; 1]>;

/// Appends `value` to the list if it is visible at `now` and no value with equal data is already present.
pub(crate) fn push_if_visible<V: Borrow<RecordValue>>(visible: &mut VisibleValues<V>, value: V, now: Micros) {
    let is_new = |data| !visible.iter().any(|other| other.borrow().data.as_ref() == Some(data));
    if value.borrow().visible(now).is_some_and(is_new) {
        visible.push(value);
    }
}

/// Appends a value's write time, expiry and payload.
#[inline]
pub(crate) fn put_value(out: &mut Vec<u8>, written: Hlc, expires: Option<Micros>, data: Option<&[u8]>) {
    out.push(u8::from(data.is_some()) | u8::from(expires.is_some()) << 1);
    put_varint(out, written.0);
    if let Some(at) = expires {
        put_varint(out, at.0);
    }
    if let Some(data) = data {
        put_bytes(out, data);
    }
}

/// Decodes a value's write time, expiry and payload. The `data` callback decodes the payload, either shared
/// or borrowed.
#[inline(always)]
pub(crate) fn read_value<'a, D>(
    reader: &mut ByteReader<'a>,
    data: impl FnOnce(&mut ByteReader<'a>) -> Result<D, DecodeError>,
) -> Result<(Hlc, Option<Micros>, Option<D>), DecodeError> {
    let bad = reader.error("value flags");
    let flags = reader.u8("value flags")?;
    if flags > 3 {
        return Err(bad);
    }
    let written = Micros(reader.varint("write time")?);
    let expires = if flags & 2 != 0 { Some(Micros(reader.varint("expiry")?)) } else { None };
    let data = if flags & 1 != 0 { Some(data(reader)?) } else { None };
    Ok((written, expires, data))
}

/// Value of a sibling, either decoded or still encoded.
pub trait SiblingValue: Clone {
    /// Returns a measure of the value's size. Two copies of one write differ only if expired data was trimmed
    /// from one of them ([`crate::trim`]); the smaller copy wins a merge.
    fn size(&self) -> usize;
}

impl SiblingValue for RecordValue {
    fn size(&self) -> usize {
        self.data.as_ref().map_or(0, |data| data.len() + 1)
    }
}

/// Kind of value that a table stores. A siblings record does not encode this, so the caller must supply it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum ValueKind {
    /// Each value is the bytes of the table's single value column.
    Plain,
    /// Each value is an encoded [`Row`](crate::row::Row) with one cell per column.
    Row,
}
