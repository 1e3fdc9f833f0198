//! The encoding of requests and responses.
//!
//! Most calls merge or read one key, or are a step of [Paxos](super::paxos_codec). These messages have a fixed layout, which is
//! read in place. All others, and the optional parts in brackets, are in the [codec]'s encoding. Integers are little-endian.
//!
//! ```text
//! request   u8 version | host id | varint newest layout | u64 its digest | varint read layout | u8 kind | content
//! merge     u64 table | u64 token | bytes key | u64 made | u8 flags | bytes record | [request id]
//! read      u64 table | u64 token | bytes key | u8 flags | [slice]
//! response  u8 version | u8 kind | content
//! ```

use super::paxos::PaxosRequest;
use super::paxos_codec::{put_request, put_response, read_request, read_response};
use super::write::{MergeReason, MergeRequest, SiblingWrite, WaitLimit};
use super::{Envelope, ReadRequest, ReplicaReadKind, ReplicaRequest, ReplicaResponse};
use bytes::Bytes;
use dunlin_ring::{Fence, LayoutStamp};
use dunlin_transport::codec::{self, CodecError, VERSION};
use dunlin_types::codec::{ByteReader, put_bytes, put_varint, share_or_copy};
use dunlin_types::partition::Slice;
use dunlin_types::{Durability, HostId, Key, KeyAddress, KeyRef, Micros, RecordBytes, TableId, Token};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Kind of a request or response without a fixed layout.
const OTHER: u8 = 0;
/// Kinds of request.
const MERGE: u8 = 1;
const READ: u8 = 2;
const PAXOS: u8 = 3;
/// Kinds of response: a merge that was not superseded, a read that found nothing, one with a record or a digest, and a vote.
const MERGED: u8 = 1;
const NO_RECORD: u8 = 2;
const RECORD: u8 = 3;
const DIGEST: u8 = 4;
const VOTE: u8 = 5;

/// Flag of a merge or read whose optional part is present.
const HAS_OPTIONAL: u8 = 0x80;
/// Flag of a merge that is [`Durability::Buffered`].
const IS_BUFFERED: u8 = 0x40;
/// The other bits of the flags are an index into one of these.
const REASONS: [MergeReason; 4] =
    [MergeReason::Write, MergeReason::Repair, MergeReason::TimestampedWrite, MergeReason::Restore];
const READ_KINDS: [ReplicaReadKind; 3] =
    [ReplicaReadKind::Record, ReplicaReadKind::Digest, ReplicaReadKind::Versions];

/// A request whose parts are borrowed, for senders that may need to resend it.
#[derive(Clone, Copy, Debug)]
pub enum RequestRef<'a> {
    /// A [`ReplicaRequest::Coordinate`].
    Coordinate(&'a SiblingWrite, WaitLimit),
    /// A [`ReplicaRequest::Merge`].
    Merge(&'a MergeRequest),
    /// A [`ReplicaRequest::Read`].
    #[allow(missing_docs, reason = "the fields are those of `ReadRequest`")]
    Read { at: KeyRef<'a>, wanted: ReplicaReadKind, slice: Option<&'a Slice> },
    /// A [`ReplicaRequest::Paxos`].
    Paxos(&'a PaxosRequest),
    /// Any other request.
    Other(&'a ReplicaRequest),
}

/// Has the encoding of the first variant of [`ReplicaRequest`].
#[derive(Serialize)]
enum FirstVariant<'a> {
    Coordinate(&'a SiblingWrite, WaitLimit),
}

impl RequestRef<'_> {
    /// Encodes the request with its envelope.
    #[inline]
    pub fn encode(self, from: HostId, fence: Fence) -> Bytes {
        codec::encode_with(|out| {
            out.extend_from_slice(&from.0);
            put_varint(out, fence.newest.version);
            out.extend_from_slice(&fence.newest.digest.to_le_bytes());
            put_varint(out, fence.read);

            match self {
                RequestRef::Merge(merge) => put_merge(out, merge),
                RequestRef::Read { at, wanted, slice } => {
                    put_address(out, READ, at);
                    out.push(wanted as u8 | flag(slice.is_some(), HAS_OPTIONAL));
                    slice.inspect(|slice| codec::append(out, slice));
                }
                RequestRef::Coordinate(write, limit) => {
                    put_other(out, &FirstVariant::Coordinate(write, limit))
                }
                RequestRef::Paxos(step) => {
                    out.push(PAXOS);
                    put_request(out, step);
                }
                RequestRef::Other(request) => put_other(out, request),
            }
        })
    }
}

fn flag(is_set: bool, bit: u8) -> u8 {
    if is_set { bit } else { 0 }
}

fn put_other(out: &mut Vec<u8>, message: &impl Serialize) {
    out.push(OTHER);
    codec::append(out, message);
}

#[inline]
fn put_address(out: &mut Vec<u8>, kind: u8, at: KeyRef<'_>) {
    out.push(kind);
    out.extend_from_slice(&at.table.0.to_le_bytes());
    out.extend_from_slice(&at.token.0.to_le_bytes());
    put_bytes(out, at.key);
}

fn put_merge(out: &mut Vec<u8>, merge: &MergeRequest) {
    let MergeRequest { at, record, made, durability, reason, idempotent } = merge;
    put_address(out, MERGE, at.borrowed());
    out.extend_from_slice(&made.0.to_le_bytes());
    let is_buffered = *durability == Durability::Buffered;
    out.push(*reason as u8 | flag(is_buffered, IS_BUFFERED) | flag(idempotent.is_some(), HAS_OPTIONAL));
    codec::reserve_field(out, record.length());
    put_bytes(out, record.as_slice());
    idempotent.inspect(|write| codec::append(out, write));
}

/// The start of an encoded request, which has been read up to its content.
pub struct RequestHead<'a> {
    /// Host id of the sender, and the ring layouts that it uses.
    pub sender: (HostId, Fence),
    kind: u8,
    message: &'a Bytes,
    content: ByteReader<'a>,
}

/// The kinds of request that a replica tells apart before it decodes their content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestKind {
    /// A [`ReplicaRequest::Merge`].
    Merge,
    /// A [`ReplicaRequest::Read`].
    Read,
    /// A [`ReplicaRequest::Paxos`].
    Paxos,
    /// Any other request.
    Other,
}

impl<'a> RequestHead<'a> {
    /// Reads the start of a request.
    ///
    /// # Errors
    ///
    /// Fails if it is truncated or has another version.
    #[inline]
    pub fn decode(message: &'a Bytes) -> Result<RequestHead<'a>, CodecError> {
        let mut content = codec::open(message)?;
        let from = HostId(content.array("sender")?);
        let version = content.varint("layout")?;
        let newest = LayoutStamp { version, digest: u64::from_le_bytes(content.array("layout digest")?) };
        let fence = Fence { newest, read: content.varint("read layout")? };
        Ok(RequestHead { sender: (from, fence), kind: content.u8("kind")?, message, content })
    }

    /// Returns the kind of the request.
    #[inline]
    pub fn kind(&self) -> RequestKind {
        match self.kind {
            MERGE => RequestKind::Merge,
            READ => RequestKind::Read,
            PAXOS => RequestKind::Paxos,
            _ => RequestKind::Other,
        }
    }

    /// Decodes the content of a [`RequestKind::Merge`]. Its key and record reference the message.
    ///
    /// # Errors
    ///
    /// Fails if it is malformed.
    #[inline]
    pub fn into_merge(mut self) -> Result<MergeRequest, CodecError> {
        let at = self.address()?;
        let made = Micros(u64::from_le_bytes(self.content.array("time")?));
        let flags = self.content.u8("flags")?;
        let reason = REASONS.get(usize::from(flags & !(HAS_OPTIONAL | IS_BUFFERED)));
        let reason = *reason.ok_or(self.content.error("reason"))?;
        let durability = if flags & IS_BUFFERED == 0 { Durability::Synced } else { Durability::Buffered };
        let record = RecordBytes::new(self.content.bytes("record")?);
        Ok(MergeRequest { at, record, made, durability, reason, idempotent: self.optional(flags)? })
    }

    /// Decodes the content of a [`RequestKind::Read`]. Its key references the message.
    ///
    /// # Errors
    ///
    /// Fails if it is malformed.
    #[inline]
    pub fn into_read(mut self) -> Result<ReadRequest, CodecError> {
        let at = self.address()?;
        let flags = self.content.u8("flags")?;
        let wanted =
            *READ_KINDS.get(usize::from(flags & !HAS_OPTIONAL)).ok_or(self.content.error("read kind"))?;
        Ok(ReadRequest { at, wanted, slice: self.optional(flags)? })
    }

    /// Decodes the content of a [`RequestKind::Paxos`]. Its key and proposal reference the message.
    ///
    /// # Errors
    ///
    /// Fails if it is malformed.
    #[inline]
    pub fn into_paxos(self) -> Result<PaxosRequest, CodecError> {
        Ok(read_request(self.content)?)
    }

    #[inline]
    fn address(&mut self) -> Result<KeyAddress, CodecError> {
        let table = TableId(u64::from_le_bytes(self.content.array("table")?));
        let token = Token(u64::from_le_bytes(self.content.array("token")?));
        let key = Key::new(self.content.bytes("key")?).map_err(|_| self.content.error("key"))?;
        Ok(KeyAddress { table, token, key })
    }

    /// Decodes the end of a merge or read with these flags.
    #[inline]
    fn optional<T: DeserializeOwned>(self, flags: u8) -> Result<Option<T>, CodecError> {
        if flags & HAS_OPTIONAL != 0 {
            return codec::decode_rest(self.message, &self.content).map(Some);
        }
        self.content.finish("end of the request")?;
        Ok(None)
    }
}

impl Envelope {
    /// Encodes the envelope for the transport.
    pub fn encode(&self) -> Bytes {
        let request = match &self.request {
            ReplicaRequest::Merge(merge) => RequestRef::Merge(merge),
            ReplicaRequest::Read(ReadRequest { at, wanted, slice }) => {
                RequestRef::Read { at: at.borrowed(), wanted: *wanted, slice: slice.as_ref() }
            }
            ReplicaRequest::Paxos(step) => RequestRef::Paxos(step),
            other => RequestRef::Other(other),
        };
        request.encode(self.from, self.fence)
    }

    /// Decodes an envelope received from the transport.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are truncated or malformed.
    pub fn decode(bytes: &Bytes) -> Result<Envelope, CodecError> {
        let head = RequestHead::decode(bytes)?;
        let (from, fence) = head.sender;
        let request = match head.kind {
            MERGE => ReplicaRequest::Merge(head.into_merge()?),
            READ => ReplicaRequest::Read(head.into_read()?),
            PAXOS => ReplicaRequest::Paxos(Box::new(head.into_paxos()?)),
            OTHER => codec::decode_rest(bytes, &head.content)?,
            _ => return Err(head.content.error("kind").into()),
        };
        Ok(Envelope { from, fence, request })
    }
}

impl ReplicaResponse {
    /// Encodes the response for the transport.
    #[inline]
    pub fn encode(&self) -> Bytes {
        let with_content = |kind: u8, content: &[u8]| {
            codec::encode_with(|out| {
                out.push(kind);
                out.extend_from_slice(content);
            })
        };
        match self {
            ReplicaResponse::Merged { superseded_by: None } => Bytes::from_static(&[VERSION, MERGED]),
            ReplicaResponse::Record(None) => Bytes::from_static(&[VERSION, NO_RECORD]),
            ReplicaResponse::Record(Some(record)) => with_content(RECORD, record.as_slice()),
            ReplicaResponse::Digest(Some(digest)) => with_content(DIGEST, digest),
            ReplicaResponse::Paxos(vote) => codec::encode_with(|out| {
                out.push(VOTE);
                put_response(out, vote);
            }),
            other => codec::encode_with(|out| put_other(out, other)),
        }
    }

    /// Decodes a response received from the transport. Only a large record references it.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are truncated or malformed.
    #[inline]
    pub fn decode(bytes: &Bytes) -> Result<ReplicaResponse, CodecError> {
        let mut content = codec::open(bytes)?;
        let response = match content.u8("kind")? {
            MERGED => ReplicaResponse::Merged { superseded_by: None },
            NO_RECORD => ReplicaResponse::Record(None),
            DIGEST => ReplicaResponse::Digest(Some(content.array("digest")?)),
            RECORD => {
                let record = share_or_copy(&bytes[bytes.len() - content.remaining()..], bytes);
                return Ok(ReplicaResponse::Record(Some(RecordBytes::new(record))));
            }
            VOTE => return Ok(ReplicaResponse::Paxos(Box::new(read_response(content, bytes)?))),
            OTHER => return codec::decode_rest(bytes, &content),
            _ => return Err(content.error("kind").into()),
        };
        content.finish("end of the response")?;
        Ok(response)
    }
}
