//! Encoding and parsing of stream frames, without I/O. All integers are little-endian.
//!
//! ```text
//! stream   u8 kind (lane, or lane | OWN) | frames and pieces
//! request  u32 length of the rest | u64 id | u32 timeout in ms | body
//! response u32 length of the rest | u64 id | u8 status | body
//! piece    u32 length of the rest, with bit 31 set | one Zstandard frame
//! ```
//! On a lane's stream a body has at most [`LANE_BODY_MAX`] bytes. A larger body gets a dedicated stream:
//! bidirectional for a request, whose response returns on it, and unidirectional for a large response to a
//! small request.
//!
//! A piece may stand wherever a frame may start. It holds up to [`PIECE_PLAIN_MAX`] bytes of frames, cut anywhere; a
//! frame that starts in a piece continues in the next piece. The sender alone decides what it compresses.

use super::compression::{self, PIECE_COMPRESSED_MAX, PIECE_PLAIN_MAX};
use crate::batch::{BatchedCall, Lane};
use crate::response::{CallOutcome, TransportError};
use bytes::{Buf, Bytes, BytesMut};
use dunlin_types::limits::MESSAGE_BYTES_MAX;
use std::time::Duration;

/// Maximum size in bytes of a message sent on the long-lived stream of its [`Lane`]. A larger one gets its
/// own stream.
pub(super) const LANE_BODY_MAX: usize = 64 << 10;
/// Flag in a stream's first byte that marks it as dedicated to a single message.
const OWN: u8 = 0x80;
/// Flag in a length field that marks a compressed piece.
const PIECE: u32 = 1 << 31;
const REQUEST_HEAD: usize = 12;
const RESPONSE_HEAD: usize = 9;
/// Maximum frame length on a lane's stream, excluding the length field.
pub(super) const LANE_FRAME_MAX: usize = LANE_BODY_MAX + REQUEST_HEAD;
/// Maximum number of bytes on a stream dedicated to a single message.
pub(super) const OWN_STREAM_MAX: usize = MESSAGE_BYTES_MAX + REQUEST_HEAD + 4;

/// Error for malformed frame data. It is fatal for the stream and its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed frame: {0}")]
pub(super) struct MalformedFrame(&'static str);

/// Status byte of a response frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseStatus {
    /// The request was handled; the body is the handler's response.
    Handled = 0,
    /// The request was rejected because no handler is registered yet.
    Rejected = 1,
}

pub(super) struct ResponseFrame {
    pub id: u64,
    pub status: ResponseStatus,
    pub body: Bytes,
}

impl ResponseFrame {
    pub fn into_outcome(self) -> CallOutcome {
        match self.status {
            ResponseStatus::Handled => Ok(self.body),
            ResponseStatus::Rejected => {
                Err(TransportError::Unreachable("the peer is not accepting calls yet".to_owned()))
            }
        }
    }
}

/// Encoded frames of one lane that are sent in one write.
#[derive(Default)]
pub(super) struct FrameBatch {
    pub bytes: Vec<u8>,
    pub frames: u64,
}

impl FrameBatch {
    /// Appends a frame, and returns whether it is the first. The writer takes all queued frames at once, so only the
    /// first needs to wake it.
    pub fn push(&mut self, head: &[u8], body: &[u8]) -> bool {
        self.bytes.extend_from_slice(head);
        self.bytes.extend_from_slice(body);
        self.frames += 1;
        self.frames == 1
    }
}

/// All lanes, each at the index of its discriminant.
pub(super) const LANES: [Lane; 3] = [Lane::Gossip, Lane::Request, Lane::Bulk];

/// Returns a lane's QUIC stream priority; higher values are sent first.
pub(super) fn priority(lane: Lane) -> i32 {
    match lane {
        Lane::Gossip => 10,
        Lane::Request => 0,
        Lane::Bulk => -10,
    }
}

/// Returns the first byte of a stream, which encodes its lane and whether it is dedicated to one message.
pub(super) fn stream_kind(lane: Lane, own: bool) -> u8 {
    lane as u8 | if own { OWN } else { 0 }
}

/// Parses a stream's first byte into its lane and whether it is dedicated to one message.
pub(super) fn parse_stream_kind(byte: u8) -> Result<(Lane, bool), MalformedFrame> {
    let lane = LANES.get(usize::from(byte & !OWN)).ok_or(MalformedFrame("unknown lane"))?;
    Ok((*lane, byte & OWN != 0))
}

/// Encodes the header of a request frame.
pub(super) fn request_head(id: u64, timeout: Duration, body_bytes: usize) -> [u8; 4 + REQUEST_HEAD] {
    let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    let mut head = [0; 4 + REQUEST_HEAD];
    head[..4].copy_from_slice(&length_field(REQUEST_HEAD + body_bytes));
    head[4..12].copy_from_slice(&id.to_le_bytes());
    head[12..].copy_from_slice(&timeout_ms.to_le_bytes());
    head
}

/// Encodes the header of a response frame.
pub(super) fn response_head(id: u64, status: ResponseStatus, body_bytes: usize) -> [u8; 4 + RESPONSE_HEAD] {
    let mut head = [0; 4 + RESPONSE_HEAD];
    head[..4].copy_from_slice(&length_field(RESPONSE_HEAD + body_bytes));
    head[4..12].copy_from_slice(&id.to_le_bytes());
    head[12] = status as u8;
    head
}

fn length_field(length: usize) -> [u8; 4] {
    u32::try_from(length).expect("bodies are limited to less than 4 GiB").to_le_bytes()
}

/// Encodes up to [`PIECE_PLAIN_MAX`] bytes of frames as a compressed piece.
pub(super) fn piece(plain: &[u8]) -> Vec<u8> {
    debug_assert!(plain.len() <= PIECE_PLAIN_MAX, "the receiver rejects a larger piece");
    let mut piece = vec![0; 4];
    let length = compression::compress(plain, &mut piece);
    piece[..4].copy_from_slice(&length_field(length | PIECE as usize));
    piece
}

/// Parser of a stream's frames, whether plain or compressed.
#[derive(Default)]
pub(super) struct FrameReader {
    /// Bytes from the stream that have not been parsed yet.
    pub received: BytesMut,
    /// Content of the latest pieces: at most one piece and the start of one frame.
    decompressed: BytesMut,
}

impl FrameReader {
    /// Removes the next complete frame, if there is one. Fails if it is longer than `length_max`.
    pub fn next_frame(&mut self, length_max: usize) -> Result<Option<Bytes>, MalformedFrame> {
        loop {
            if let Some(frame) = split_frame(&mut self.decompressed, length_max)? {
                return Ok(Some(frame));
            }

            let Some(field) = self.received.first_chunk::<4>() else { return Ok(None) };
            let field = u32::from_le_bytes(*field);
            if field & PIECE == 0 {
                if !self.decompressed.is_empty() {
                    return Err(MalformedFrame("plain frame inside a compressed one"));
                }
                return split_frame(&mut self.received, length_max);
            }

            let length = (field & !PIECE) as usize;
            if length > PIECE_COMPRESSED_MAX {
                return Err(MalformedFrame("compressed piece exceeds the limit"));
            }
            let Some(compressed) = self.received.get(4..4 + length) else { return Ok(None) };
            compression::decompress(compressed, &mut self.decompressed)
                .ok_or(MalformedFrame("piece cannot be decompressed"))?;
            self.received.advance(4 + length);
        }
    }

    fn is_empty(&self) -> bool {
        self.received.is_empty() && self.decompressed.is_empty()
    }
}

/// Removes the next complete frame from the buffer, if there is one. Fails as soon as the length field
/// exceeds `length_max`, before any memory is reserved for the frame.
fn split_frame(buffer: &mut BytesMut, length_max: usize) -> Result<Option<Bytes>, MalformedFrame> {
    let Some(field) = buffer.first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_le_bytes(*field) as usize;
    if length > length_max {
        return Err(MalformedFrame("frame length exceeds the limit"));
    }
    if buffer.len() < 4 + length {
        return Ok(None);
    }
    buffer.advance(4);
    Ok(Some(buffer.split_to(length).freeze()))
}

/// Returns the size that the first frame or piece declares, with its length field; zero if that is incomplete.
pub(super) fn first_length(bytes: &[u8]) -> usize {
    bytes.first_chunk::<4>().map_or(0, |field| 4 + (u32::from_le_bytes(*field) & !PIECE) as usize)
}

/// Extracts the single frame from the complete contents of a dedicated stream.
pub(super) fn only_frame(content: Vec<u8>) -> Result<Bytes, MalformedFrame> {
    let received = BytesMut::from(Bytes::from(content));
    let mut reader = FrameReader { received, decompressed: BytesMut::new() };
    match reader.next_frame(OWN_STREAM_MAX)? {
        Some(frame) if reader.is_empty() => Ok(frame),
        _ => Err(MalformedFrame("dedicated stream does not contain exactly one frame")),
    }
}

pub(super) fn parse_request(mut frame: Bytes) -> Result<BatchedCall, MalformedFrame> {
    if frame.len() < REQUEST_HEAD {
        return Err(MalformedFrame("truncated request"));
    }
    let id = frame.get_u64_le();
    let timeout = Duration::from_millis(u64::from(frame.get_u32_le()));
    Ok(BatchedCall { id, timeout, body: frame })
}

pub(super) fn parse_response(mut frame: Bytes) -> Result<ResponseFrame, MalformedFrame> {
    if frame.len() < RESPONSE_HEAD {
        return Err(MalformedFrame("truncated response"));
    }
    let id = frame.get_u64_le();
    let status = match frame.get_u8() {
        0 => ResponseStatus::Handled,
        1 => ResponseStatus::Rejected,
        _ => return Err(MalformedFrame("unknown response status")),
    };
    Ok(ResponseFrame { id, status, body: frame })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_testkit::golden;

    #[test]
    fn frames_split_at_any_byte() {
        let mut all = Vec::new();
        for (id, body) in [(1, &b"one"[..]), (2, b""), (u64::MAX, b"three")] {
            all.extend_from_slice(&request_head(id, Duration::from_millis(250), body.len()));
            all.extend_from_slice(body);
        }
        // The frames three times: plain, in two pieces that divide a length field, and plain again.
        let all = [&all[..], &piece(&all[..21])[..], &piece(&all[21..])[..], &all[..]].concat();
        for cut in 0..all.len() {
            let mut reader = FrameReader::default();
            let mut seen = Vec::new();
            for part in [&all[..cut], &all[cut..]] {
                reader.received.extend_from_slice(part);
                while let Some(frame) = reader.next_frame(LANE_FRAME_MAX).unwrap() {
                    let request = parse_request(frame).unwrap();
                    assert_eq!(request.timeout, Duration::from_millis(250));
                    seen.push((request.id, request.body));
                }
            }
            assert!(reader.is_empty());
            let expected = [(1, "one"), (2, ""), (u64::MAX, "three")].repeat(3).into_iter();
            assert_eq!(seen, expected.map(|(id, body)| (id, Bytes::from(body))).collect::<Vec<_>>());
        }
    }

    #[test]
    fn frames_equal_the_golden_file() {
        let mut bytes: Vec<u8> =
            LANES.into_iter().flat_map(|lane| [false, true].map(|own| stream_kind(lane, own))).collect();
        bytes.extend(request_head(7, Duration::from_millis(250), 3));
        bytes.extend(response_head(7, ResponseStatus::Handled, 3));
        bytes.extend(response_head(8, ResponseStatus::Rejected, 0));
        golden::assert_equal(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/frames"), bytes);
    }

    /// The piece is only read, because another version of Zstandard may compress differently.
    #[test]
    fn golden_piece_is_read() {
        let plain = [&request_head(7, Duration::from_millis(250), 100)[..], &[b'x'; 100][..]].concat();
        let stored =
            golden::read_or_create(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/piece"), || {
                piece(&plain)
            });
        assert_eq!(only_frame(stored).unwrap(), plain[4..]);
    }

    #[test]
    fn responses_round_trip() {
        let mut content = response_head(7, ResponseStatus::Rejected, 2).to_vec();
        content.extend_from_slice(b"no");
        let response = parse_response(only_frame(content).unwrap()).unwrap();
        assert_eq!(
            (response.id, response.status, &response.body[..]),
            (7, ResponseStatus::Rejected, &b"no"[..])
        );
    }

    #[test]
    fn malformed_pieces_are_rejected() {
        let error = |stream: &[u8]| {
            let mut reader = FrameReader::default();
            reader.received.extend_from_slice(stream);
            reader.next_frame(LANE_FRAME_MAX).unwrap_err().0
        };
        let mut expanding = vec![0; 4];
        let length = compression::compress(&vec![0; PIECE_PLAIN_MAX + 1], &mut expanding);
        expanding[..4].copy_from_slice(&length_field(length | PIECE as usize));
        assert_eq!(error(&expanding), "piece cannot be decompressed");
        assert_eq!(error(&[2, 0, 0, 0x80, 1, 2]), "piece cannot be decompressed");
        assert_eq!(error(&[0xff; 4]), "compressed piece exceeds the limit");
        assert_eq!(error(&piece(&piece(&[0; 4]))), "frame length exceeds the limit");
        let interrupted = [piece(&[9, 0, 0, 0, 1]), vec![0; 4]].concat();
        assert_eq!(error(&interrupted), "plain frame inside a compressed one");
        assert!(only_frame(piece(&[0, 0, 0, 0, 9])).is_err());
    }

    #[test]
    fn malformed_frames_are_rejected() {
        let mut too_long = BytesMut::from(&u32::MAX.to_le_bytes()[..]);
        assert!(split_frame(&mut too_long, LANE_FRAME_MAX).is_err());
        assert!(only_frame(vec![1, 0, 0, 0]).is_err());
        assert!(only_frame(vec![0, 0, 0, 0, 9]).is_err());
        assert!(parse_request(Bytes::from_static(&[0; 11])).is_err());
        assert!(parse_response(Bytes::from_static(&[0; 8])).is_err());
        assert!(parse_response(Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0, 0, 2])).is_err());
        assert!(parse_stream_kind(3).is_err());
        assert_eq!(parse_stream_kind(0x82), Ok((Lane::Bulk, true)));
    }
}
