//! The fixed layout of an acceptor's requests and responses. A statement needs ten of them, and serde would handle their
//! hashes and ids byte by byte. Within another message, each is one byte string.
//!
//! Numbers are varints unless their size is given, and *bytes* have their length before them.
//!
//! | part | fields |
//! |---|---|
//! | request | table 8, token 8, key *bytes*, register 16, flags 1, the receipts' register 16 if it differs, action, reads |
//! | action | `0` and a ballot 24; `1` and a proposal *bytes*; `2` and a recovered proposal *bytes*; or `3`, for a read |
//! | reads | number of slices, each in the stable encoding; number of receipts, each as its key suffix 18 |
//! | response | `0` and a ballot 24, for a preemption; or `1` and a vote |
//! | vote | state *bytes*, empty for the default; number of rows, each `0`, or `1` and *bytes*; receipts in the stable encoding; write time |

use super::paxos::{PaxosAction, PaxosReads, PaxosRequest, PaxosResponse, PaxosVote};
use bytes::Bytes;
use dunlin_transport::codec::reserve_field;
use dunlin_types::codec::{
    ByteReader, DecodeError, put_bytes, put_varint, share_input, share_or_copy, stable,
};
use dunlin_types::paxos::{Ballot, ReceiptId, RegisterKey};
use dunlin_types::record::PaxosRecord;
use dunlin_types::{Key, KeyAddress, Micros, RecordBytes, TableId, Token};
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// Flag of a request whose receipts are in another register than its state.
const OTHER_RECEIPTS: u8 = 1;
/// Flag for [`PaxosReads::written`].
const READS_WRITTEN: u8 = 2;
/// Initial capacity in bytes for a part of another message, which suffices for a request that closes a ballot.
const PART_BYTES: usize = 192;

pub(super) fn put_request(
    out: &mut Vec<u8>,
    PaxosRequest { at, register, receipts, action, reads }: &PaxosRequest,
) {
    out.extend_from_slice([at.table.0, at.token.0].map(u64::to_le_bytes).as_flattened());
    put_bytes(out, at.key.as_bytes());
    out.extend_from_slice(&register.0);
    let flags = if reads.written { READS_WRITTEN } else { 0 };
    if receipts == register {
        out.push(flags);
    } else {
        out.push(flags | OTHER_RECEIPTS);
        out.extend_from_slice(&receipts.0);
    }

    match action {
        PaxosAction::Prepare(ballot) => {
            out.push(0);
            out.extend_from_slice(&ballot.to_bytes());
        }
        PaxosAction::Accept { proposal, is_recovery } => {
            out.push(1 + u8::from(*is_recovery));
            reserve_field(out, proposal.bytes().len());
            put_bytes(out, proposal.bytes());
        }
        PaxosAction::Read => out.push(3),
    }

    put_varint(out, reads.rows.len() as u64);
    for slice in &reads.rows {
        stable::append(out, slice);
    }
    put_varint(out, reads.receipts.len() as u64);
    for id in &reads.receipts {
        out.extend_from_slice(&id.suffix());
    }
}

/// Reads a request that ends the input. Its key and proposal reference that.
#[inline]
pub(super) fn read_request(mut reader: ByteReader<'_>) -> Result<PaxosRequest, DecodeError> {
    let table = TableId(u64::from_le_bytes(reader.array("table")?));
    let token = Token(u64::from_le_bytes(reader.array("token")?));
    let key = Key::new(reader.bytes("key")?).map_err(|_| reader.error("key"))?;
    let register = RegisterKey(reader.array("register")?);
    let flags = reader.u8("flags")?;
    if flags > OTHER_RECEIPTS | READS_WRITTEN {
        return Err(reader.error("flags"));
    }
    let receipts =
        if flags & OTHER_RECEIPTS == 0 { register } else { RegisterKey(reader.array("register")?) };

    let action = match reader.u8("action")? {
        0 => PaxosAction::Prepare(Ballot::from_bytes(reader.array("ballot")?)),
        tag @ (1 | 2) => {
            let proposal = reader.bytes("proposal")?.try_into()?;
            PaxosAction::Accept { proposal, is_recovery: tag == 2 }
        }
        3 => PaxosAction::Read,
        _ => return Err(reader.error("action")),
    };

    let mut reads = PaxosReads { written: flags & READS_WRITTEN != 0, ..PaxosReads::default() };
    for _ in 0..read_count(&mut reader, PaxosReads::SLICES_MAX, "slices")? {
        reads.rows.push(reader.value("slice")?);
    }
    for _ in 0..read_count(&mut reader, PaxosReads::RECEIPTS_MAX, "receipts")? {
        let suffix: [u8; ReceiptId::SUFFIX_BYTES] = reader.array("receipt id")?;
        reads.receipts.push(ReceiptId::from_suffix(&suffix).ok_or(reader.error("receipt id"))?);
    }
    reader.finish("end of request")?;
    Ok(PaxosRequest { at: KeyAddress { table, token, key }, register, receipts, action, reads })
}

pub(super) fn put_response(out: &mut Vec<u8>, response: &PaxosResponse) {
    let PaxosVote { state, rows, receipts, written } = match response {
        PaxosResponse::Preempted(ballot) => {
            out.push(0);
            return out.extend_from_slice(&ballot.to_bytes());
        }
        PaxosResponse::Granted(vote) => vote,
    };
    let records = state.bytes().len() + rows.iter().flatten().map(RecordBytes::length).sum::<usize>();
    reserve_field(out, records);
    out.push(1);
    put_bytes(out, if state.is_default() { &[] } else { state.bytes() });
    put_varint(out, rows.len() as u64);
    for record in rows {
        out.push(record.is_some().into());
        if let Some(record) = record {
            put_bytes(out, record.as_slice());
        }
    }
    stable::append(out, receipts);
    put_varint(out, written.0);
}

/// Reads a response that ends `message`. Only a large record references that.
#[inline]
pub(super) fn read_response(
    mut reader: ByteReader<'_>,
    message: &Bytes,
) -> Result<PaxosResponse, DecodeError> {
    let response = match reader.u8("response")? {
        0 => PaxosResponse::Preempted(Ballot::from_bytes(reader.array("ballot")?)),
        1 => PaxosResponse::Granted(read_vote(&mut reader, message)?),
        _ => return Err(reader.error("response")),
    };
    reader.finish("end of response")?;
    Ok(response)
}

#[inline]
fn read_vote(reader: &mut ByteReader<'_>, message: &Bytes) -> Result<PaxosVote, DecodeError> {
    let state = match reader.slice("state")? {
        [] => PaxosRecord::default(),
        state => share_or_copy(state, message).try_into()?,
    };
    let mut vote = PaxosVote { state, ..PaxosVote::default() };
    for _ in 0..read_count(reader, PaxosReads::SLICES_MAX, "rows")? {
        vote.rows.push(match reader.u8("rows")? {
            0 => None,
            1 => Some(RecordBytes::new(share_or_copy(reader.slice("rows")?, message))),
            _ => return Err(reader.error("rows")),
        });
    }
    vote.receipts = reader.value("receipts")?;
    vote.written = Micros(reader.varint("write time")?);
    Ok(vote)
}

#[inline]
fn read_count(reader: &mut ByteReader<'_>, most: usize, what: &'static str) -> Result<usize, DecodeError> {
    let count = reader.count(1, what)?;
    if count <= most { Ok(count) } else { Err(reader.error(what)) }
}

fn encode_request(request: &PaxosRequest) -> Vec<u8> {
    let mut out = Vec::with_capacity(PART_BYTES);
    put_request(&mut out, request);
    out
}

fn decode_request(bytes: &[u8]) -> Result<PaxosRequest, DecodeError> {
    read_request(ByteReader::from_slice(bytes))
}

fn encode_response(response: &PaxosResponse) -> Vec<u8> {
    let mut out = Vec::with_capacity(PART_BYTES);
    put_response(&mut out, response);
    out
}

fn decode_response(bytes: &[u8]) -> Result<PaxosResponse, DecodeError> {
    let message = share_input(bytes);
    read_response(ByteReader::new(&message), &message)
}

/// Serde visitor that decodes a byte string in the deserialiser's buffer.
struct InPlace<F>(F);

impl<T, F: FnOnce(&[u8]) -> Result<T, DecodeError>> Visitor<'_> for InPlace<F> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the bytes of a Paxos message")
    }

    #[inline]
    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<T, E> {
        self.0(bytes).map_err(E::custom)
    }
}

impl Serialize for PaxosRequest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&encode_request(self))
    }
}

impl<'de> Deserialize<'de> for PaxosRequest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<PaxosRequest, D::Error> {
        deserializer.deserialize_bytes(InPlace(decode_request))
    }
}

impl Serialize for PaxosResponse {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&encode_response(self))
    }
}

impl<'de> Deserialize<'de> for PaxosResponse {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<PaxosResponse, D::Error> {
        deserializer.deserialize_bytes(InPlace(decode_response))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::HostId;
    use dunlin_types::partition::{KeyRange, Slice};
    use dunlin_types::record::{Receipt, ReceiptOutcome};

    const BALLOT: Ballot = Ballot { round: 7, host: HostId([8; 16]) };
    const ID: ReceiptId = ReceiptId::Client([5; 16]);

    fn ballot() -> Vec<u8> {
        [&[0, 0, 0, 0, 0, 0, 0, 7][..], &[8; 16]].concat()
    }

    fn request(action: PaxosAction) -> PaxosRequest {
        let at = KeyAddress { table: TableId(1), token: Token(2), key: Key::new("k").unwrap() };
        let register = RegisterKey([3; 16]);
        PaxosRequest { at, register, receipts: register, action, reads: PaxosReads::default() }
    }

    /// Checks that `bytes` decode to `value`, that no prefix or extension does, and that no other byte causes a panic.
    fn check<T: PartialEq + fmt::Debug>(bytes: &[u8], value: T, decode: fn(&[u8]) -> Result<T, DecodeError>) {
        assert_eq!(decode(bytes), Ok(value));
        assert!(decode(&[bytes, &[0]].concat()).is_err());
        for at in 0..bytes.len() {
            assert!(decode(&bytes[..at]).is_err());
            for byte in [0, 1, 4, 0x7f, 0xff] {
                let _ = decode(&[&bytes[..at], &[byte], &bytes[at + 1..]].concat());
            }
        }
    }

    #[test]
    fn requests_are_encoded_as_documented() {
        let head = [&1u64.to_le_bytes()[..], &2u64.to_le_bytes(), b"\x01k", &[3; 16]].concat();
        let accept =
            |is_recovery| PaxosAction::Accept { proposal: PaxosRecord::promise(BALLOT), is_recovery };
        let reads = PaxosReads { rows: [None].into(), receipts: vec![ID], written: true };
        let read = PaxosRequest { receipts: RegisterKey([4; 16]), reads, ..request(PaxosAction::Read) };
        for (request, rest) in [
            (request(PaxosAction::Prepare(BALLOT)), [&[0, 0][..], &ballot(), &[0, 0]].concat()),
            (request(accept(false)), [&[0, 1, 25, 6][..], &ballot(), &[0, 0]].concat()),
            (request(accept(true)), [&[0, 2, 25, 6][..], &ballot(), &[0, 0]].concat()),
            (read, [&[3][..], &[4; 16], &[3, 1, 0, 1, 2, 0], &[5; 16]].concat()),
        ] {
            let bytes = encode_request(&request);
            assert_eq!(bytes, [&head[..], &rest].concat());
            check(&bytes, request, decode_request);
        }
    }

    #[test]
    fn slices_round_trip_up_to_their_limit() {
        let mut read = request(PaxosAction::Read);
        let slice = Some(Slice::new([KeyRange::rows()].into()));
        read.reads.rows = vec![slice; PaxosReads::SLICES_MAX].into();
        check(&encode_request(&read), read.clone(), decode_request);
        read.reads.rows.push(None);
        assert!(decode_request(&encode_request(&read)).is_err());
    }

    #[test]
    fn responses_are_encoded_as_documented() {
        let outcome = ReceiptOutcome::Applied;
        let vote = PaxosVote {
            state: PaxosRecord::promise(BALLOT),
            rows: [None, Some(RecordBytes::new("r".into()))].into_iter().collect(),
            receipts: vec![Receipt {
                id: ID,
                written: Micros(1),
                expires: Micros(2),
                fingerprint: [6; 16],
                outcome,
            }],
            written: Micros(9),
        };
        let full =
            [&[1, 25, 6][..], &ballot(), &[2, 0, 1, 1, b'r', 1, 0], &[5; 16], &[1, 2], &[6; 16], &[0, 9]];
        for (response, bytes) in [
            (PaxosResponse::Preempted(BALLOT), [&[0][..], &ballot()].concat()),
            (PaxosResponse::Granted(PaxosVote::default()), vec![1, 0, 0, 0, 0]),
            (PaxosResponse::Granted(vote), full.concat()),
        ] {
            assert_eq!(encode_response(&response), bytes);
            check(&bytes, response, decode_response);
        }
    }
}
