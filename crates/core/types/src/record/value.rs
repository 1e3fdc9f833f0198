//! A written value with its write time, expiry and origin, and the order that decides which write wins.

use crate::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use crate::ids::HostId;
use crate::time::{Hlc, Micros};
use bytes::Bytes;

/// Source of a write's timestamp. Between equal timestamps, the greater origin wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Origin {
    /// The client chose the timestamp. The order of such writes does not depend on which node coordinated them.
    Client,
    /// The client chose a timestamp far in the past for a row or cell tombstone. Holds the *local deletion time*:
    /// the coordinator's wall clock time, from which `gc_grace_seconds` count.
    Backdated(Micros),
    /// This node assigned the timestamp.
    Node(HostId),
    /// A new list element whose timestamp, and so its place in the list, is not known yet. It is never stored.
    Unplaced,
}

impl Origin {
    /// Returns the local deletion time; zero unless the origin is [`Origin::Backdated`].
    #[inline]
    pub(super) fn local_deletion_time(self) -> Micros {
        if let Origin::Backdated(time) = self { time } else { Micros(0) }
    }

    /// Returns the encoding, a number that sorts like the origin. Host ids have 128 random bits, so they do not
    /// collide with the other variants.
    #[inline]
    pub(super) fn to_bytes(self) -> [u8; 16] {
        match self {
            Origin::Client => [0; 16],
            Origin::Backdated(time) => u128::from(time.0).to_be_bytes(),
            Origin::Node(host) => host.0,
            Origin::Unplaced => [u8::MAX; 16],
        }
    }

    #[inline]
    pub(super) fn from_bytes(bytes: [u8; 16]) -> Origin {
        match u128::from_be_bytes(bytes) {
            0 => Origin::Client,
            u128::MAX => Origin::Unplaced,
            number => u64::try_from(number)
                .map_or(Origin::Node(HostId(bytes)), |time| Origin::Backdated(Micros(time))),
        }
    }

    #[inline(always)]
    pub(super) fn read(reader: &mut ByteReader<'_>) -> Result<Origin, DecodeError> {
        reader.array("origin").map(Origin::from_bytes)
    }
}

impl From<HostId> for Origin {
    fn from(host: HostId) -> Origin {
        Origin::Node(host)
    }
}

/// Encoding of a row without cells.
const NO_CELLS: &[u8] = &[0, 0];

/// A written value or a tombstone: of a cell, or of a whole record.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RecordValue {
    /// Write timestamp.
    pub written: Hlc,
    /// Expiry time, from which the value reads as absent.
    pub expires: Option<Micros>,
    /// Payload; `None` marks a tombstone. That of a record is an encoded [row](super::row::Row).
    pub data: Option<Bytes>,
}

impl RecordValue {
    /// Creates a tombstone.
    pub fn tombstone(written: Hlc) -> RecordValue {
        RecordValue { written, expires: None, data: None }
    }

    /// Creates a *stamp*: a row without cells, which dates a write to a `siblings` table for purging. `expires` is that of
    /// the write's own row.
    pub fn stamp(written: Hlc, expires: Option<Micros>) -> RecordValue {
        RecordValue { written, expires, data: Some(Bytes::from_static(NO_CELLS)) }
    }

    /// Returns whether the value of a sibling is a [stamp](RecordValue::stamp).
    pub fn is_stamp(&self) -> bool {
        self.data.as_deref() == Some(NO_CELLS)
    }

    /// Returns whether the value of a sibling is neither a tombstone nor a [stamp](RecordValue::stamp).
    pub fn has_cells(&self) -> bool {
        self.data.is_some() && !self.is_stamp()
    }

    /// Returns whether this is a tombstone, or the row or stamp of a write that sets no value. Those expire at time zero.
    #[inline]
    pub fn only_deletes(&self) -> bool {
        self.data.is_none() || self.expires == Some(Micros(0))
    }

    /// Returns the payload, or `None` if the value is a tombstone or has expired at `now`.
    pub fn visible(&self, now: Micros) -> Option<&Bytes> {
        match self.expires {
            Some(at) if at <= now => None,
            _ => self.data.as_ref(),
        }
    }

    /// Returns the size of the payload in bytes; zero for a tombstone.
    pub fn data_bytes(&self) -> usize {
        self.data.as_ref().map_or(0, Bytes::len)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        RawValue::new(Origin::Client, self).encode(out);
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<RecordValue, DecodeError> {
        let RawValue { written, expires, data, .. } = RawValue::read(reader, Origin::Client)?;
        Ok(RecordValue { written, expires, data: data.map(|data| reader.share(data)) })
    }
}

/// Borrowed view of a [`RecordValue`], with its origin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RawValue<'a> {
    /// Source of the timestamp.
    pub origin: Origin,
    /// Write timestamp.
    pub written: Hlc,
    /// Expiry time, from which the value reads as absent.
    pub expires: Option<Micros>,
    /// Payload; `None` marks a tombstone.
    pub data: Option<&'a [u8]>,
}

impl<'a> RawValue<'a> {
    /// Borrows a value.
    #[inline]
    pub fn new(origin: Origin, value: &'a RecordValue) -> RawValue<'a> {
        RawValue { origin, written: value.written, expires: value.expires, data: value.data.as_deref() }
    }

    /// Returns whether the value is neither a tombstone nor expired at `now`.
    #[inline]
    pub fn is_live(&self, now: Micros) -> bool {
        self.data.is_some() && self.expires.is_none_or(|at| at > now)
    }

    /// Returns whether this is a tombstone other than a [trimmed](super::trim) value.
    #[inline]
    pub fn is_deletion(&self) -> bool {
        self.data.is_none() && self.expires.is_none()
    }

    /// Like [`RecordValue::is_stamp`].
    #[inline]
    pub(super) fn is_stamp(&self) -> bool {
        self.data == Some(NO_CELLS)
    }

    /// Returns the time from which the grace period of a cell counts, unless its write time is later; `None` if it stays
    /// live. A [trimmed](super::trim) value keeps that of its expiry.
    #[inline]
    pub(super) fn dead_at(&self) -> Option<Micros> {
        self.expires.or_else(|| self.data.is_none().then(|| self.origin.local_deletion_time()))
    }

    /// Returns the key by which the greater of two versions of a cell wins a merge.
    ///
    /// At equal timestamps a tombstone beats every value, regardless of origin, so `DELETE USING TIMESTAMP t`
    /// deletes data written at `t`. Between clients' timestamps the origin is equal, which leaves Cassandra's rule:
    /// a value with a TTL, then the later expiry, then the greater unsigned bytes.
    ///
    /// A tombstone with an expiry is a [trimmed](super::trim) value. It ranks just above the values with its origin
    /// and expiry, so it loses to a value that expires later, as it did before it was trimmed.
    #[inline]
    pub(super) fn rank(self) -> impl Ord + 'a {
        (self.written, self.is_deletion(), self.origin, self.expires, self.data.is_none(), self.data)
    }

    /// Appends the write time, expiry and payload.
    #[inline]
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        self.encode_head(out);
        if let Some(data) = self.data {
            put_bytes(out, data);
        }
    }

    /// Appends all that precedes the length of the payload.
    #[inline]
    pub(super) fn encode_head(self, out: &mut Vec<u8>) {
        out.push(u8::from(self.data.is_some()) | u8::from(self.expires.is_some()) << 1);
        put_varint(out, self.written.0);
        if let Some(at) = self.expires {
            put_varint(out, at.0);
        }
    }

    /// Reverses [`RawValue::encode`].
    #[inline(always)]
    pub(super) fn read(reader: &mut ByteReader<'a>, origin: Origin) -> Result<RawValue<'a>, DecodeError> {
        let bad = reader.error("value flags");
        let flags = reader.u8("value flags")?;
        if flags > 3 {
            return Err(bad);
        }
        let written = Micros(reader.varint("write time")?);
        let expires = if flags & 2 != 0 { Some(Micros(reader.varint("expiry")?)) } else { None };
        let data = if flags & 1 != 0 { Some(reader.slice("value")?) } else { None };
        Ok(RawValue { origin, written, expires, data })
    }
}
