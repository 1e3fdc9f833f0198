//! Native protocol framing (section 2): version, message length, stream id and compression (section 5).

use crate::wire::Malformed;
use bytes::{Buf, Bytes, BytesMut};
use dunlin_types::named_enum;

/// Size of a frame header in bytes.
pub const HEADER_BYTES: usize = 9;
/// Highest bit of the version byte; set in response frames.
const RESPONSE_BIT: u8 = 0x80;
/// Minimum size for compression; shorter bodies and segments are sent uncompressed.
pub(crate) const COMPRESSED_BYTES_MIN: usize = 512;

/// Bits of a header's flags (section 2.2).
pub mod flags {
    /// The body is compressed.
    pub const COMPRESSED: u8 = 0x01;
    /// In a request, enables tracing. In a response, the body starts with a trace id.
    pub const TRACING: u8 = 0x02;
    /// A custom payload precedes the message.
    pub const PAYLOAD: u8 = 0x04;
    /// Warnings precede the message.
    pub const WARNING: u8 = 0x08;
}

/// A version of the native protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProtocolVersion {
    /// Version 3. It lacks unset values, warnings, custom payloads, the failure errors, the partition key
    /// indexes of prepared statements, and the ids of `date`, `time`, `smallint` and `tinyint` (section 10).
    V3 = 3,
    /// Version 4.
    V4 = 4,
    /// Version 5. It adds segments, a keyspace for each request, result metadata ids, the id of `duration`, and
    /// the reasons for a failure.
    V5 = 5,
}

impl ProtocolVersion {
    /// All supported versions, in ascending order.
    pub const ALL: [ProtocolVersion; 3] = [ProtocolVersion::V3, ProtocolVersion::V4, ProtocolVersion::V5];
    /// The highest supported version.
    pub const LATEST: ProtocolVersion = ProtocolVersion::V5;

    /// Returns the version number, which is the first byte of a request frame.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// Returns the version with this number, if it is supported.
    pub fn from_number(number: u8) -> Option<ProtocolVersion> {
        ProtocolVersion::ALL.into_iter().find(|version| version.number() == number)
    }
}

/// The protocol version and compression of a connection's frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FrameFormat {
    /// Version of the client's first frame, or `None` before that frame.
    pub negotiated: Option<ProtocolVersion>,
    /// Compression that the client chose in `STARTUP`.
    pub compression: Option<FrameCompression>,
}

impl FrameFormat {
    /// Returns the negotiated version, or version 4, which most drivers can decode, if there is none yet.
    pub fn version(self) -> ProtocolVersion {
        self.negotiated.unwrap_or(ProtocolVersion::V4)
    }

    /// Returns whether compression applies to single frames. From version 5 on it applies to segments.
    pub(crate) fn compresses_frames(self) -> bool {
        self.version() < ProtocolVersion::V5
    }
}

/// A request frame whose body is not yet decompressed or decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NativeFrame {
    /// Header flags; see [`flags`].
    pub flags: u8,
    /// Stream id, chosen by the client to match the response to the request.
    pub stream: i16,
    /// Message type.
    pub opcode: u8,
    /// Message body, possibly compressed.
    pub body: Bytes,
}

/// A fatal framing error. The server sends it to the client and then closes the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NativeFrameError {
    /// Unsupported protocol version. Drivers match this message text before they try a lower version.
    #[error(
        "Invalid or unsupported protocol version ({version}); the lowest supported version is 3 and the greatest is 5"
    )]
    Version {
        /// The version byte received.
        version: u8,
        /// Stream id of the request; 0 for versions 1 and 2, whose header differs.
        stream: i16,
    },
    /// The connection starts with text instead of a frame.
    #[error("this port serves Cassandra's native protocol: the text protocol is on port 9041 by default")]
    Text,
    /// A frame has another version than the connection's first frame.
    #[error("the protocol version must be the same in all frames of a connection")]
    VersionChanged,
    /// The client sent a response frame.
    #[error("expected a request frame, but received a response frame")]
    NotRequest,
    /// A segment of version 5 was changed on its way, or wrongly encoded. Carries the reason.
    #[error("corrupt segment: {0}")]
    CorruptSegment(&'static str),
    /// The frame body exceeds the size limit.
    #[error("frame too large: {length} bytes, the maximum is {max}")]
    TooLong {
        /// Body length declared in the header.
        length: usize,
        /// Maximum body length in bytes.
        max: usize,
        /// Stream id of the request.
        stream: i16,
    },
}

impl NativeFrameError {
    /// Returns the stream on which the error is sent.
    pub fn stream(self) -> i16 {
        match self {
            NativeFrameError::TooLong { stream, .. } | NativeFrameError::Version { stream, .. } => stream,
            NativeFrameError::CorruptSegment(_)
            | NativeFrameError::Text
            | NativeFrameError::VersionChanged
            | NativeFrameError::NotRequest => 0,
        }
    }
}

/// Removes the next frame from `input`, or returns `None` if it is incomplete. Allocates nothing for the
/// length that a header declares. The first frame sets the version in `format`.
///
/// # Errors
///
/// Fails if the frame is a response, has an unsupported or changed version, or declares a body longer than
/// `bytes_max`.
pub fn take(
    input: &mut BytesMut,
    format: &mut FrameFormat,
    bytes_max: usize,
) -> Result<Option<NativeFrame>, NativeFrameError> {
    let Some(&first) = input.first() else { return Ok(None) };
    // Check the version before waiting for a full header: versions 1 and 2 have a shorter one.
    if first & RESPONSE_BIT != 0 {
        return Err(NativeFrameError::NotRequest);
    }

    let Some(version) = ProtocolVersion::from_number(first) else {
        let stream = match input[..] {
            [0..=2, ..] => 0,
            // No version defines flags that would make the second byte printable.
            [_, b' '..=b'~', ..] if format.negotiated.is_none() => return Err(NativeFrameError::Text),
            [_, _, high, low, ..] => i16::from_be_bytes([high, low]),
            _ => return Ok(None),
        };
        // As in Cassandra, the error has the latest version, with which some drivers then try again.
        format.negotiated.get_or_insert(ProtocolVersion::LATEST);
        return Err(NativeFrameError::Version { version: first, stream });
    };
    if *format.negotiated.get_or_insert(version) != version {
        return Err(NativeFrameError::VersionChanged);
    }

    let Some(&[_, flags, high, low, opcode, length @ ..]) = input.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let stream = i16::from_be_bytes([high, low]);
    let length = u32::from_be_bytes(length) as usize;
    if length > bytes_max {
        return Err(NativeFrameError::TooLong { length, max: bytes_max, stream });
    }

    if input.len() < HEADER_BYTES + length {
        return Ok(None);
    }
    input.advance(HEADER_BYTES);
    Ok(Some(NativeFrame { flags, stream, opcode, body: input.split_to(length).freeze() }))
}

/// Appends a response frame to `out`; `write` appends its body.
pub fn put(
    out: &mut Vec<u8>,
    (stream, opcode, mut flags): (i16, u8, u8),
    format: FrameFormat,
    write: impl FnOnce(&mut Vec<u8>),
) {
    debug_assert_eq!(flags & flags::COMPRESSED, 0, "only this function decides whether to compress");
    let start = out.len();
    // Reserve the header now and fill it in once the body length is known.
    out.extend_from_slice(&[0; HEADER_BYTES]);
    write(out);

    let body = start + HEADER_BYTES;
    let compression =
        format.compression.filter(|_| format.compresses_frames() && out.len() - body >= COMPRESSED_BYTES_MIN);
    if let Some(compressed) = compression.and_then(|algorithm| algorithm.compress(&out[body..])) {
        out.truncate(body);
        out.extend_from_slice(&compressed);
        flags |= flags::COMPRESSED;
    }

    let length = out.len() - body;
    let [high, low] = stream.to_be_bytes();
    let version = format.version().number() | RESPONSE_BIT;
    out[start..start + 5].copy_from_slice(&[version, flags, high, low, opcode]);
    let length = u32::try_from(length).expect("the response length fits in a u32");
    out[start + 5..start + HEADER_BYTES].copy_from_slice(&length.to_be_bytes());
}

/// Upper bound on the decompressed bytes per compressed byte, for both algorithms.
const RATIO_MAX: usize = 255;

named_enum! {
    /// A compression algorithm that a client can choose in `STARTUP`, named as there.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum FrameCompression {
        /// An LZ4 block, preceded by its decompressed length.
        Lz4 = "lz4",
        /// A raw Snappy block.
        Snappy = "snappy",
    }
}

impl FrameCompression {
    /// Compresses a frame body. Returns `None` if it is too long for the algorithm.
    fn compress(self, body: &[u8]) -> Option<Vec<u8>> {
        match self {
            FrameCompression::Lz4 => {
                let length = u32::try_from(body.len()).ok()?;
                let mut block = lz4_flex::block::compress_prepend_size(body);
                // The library writes the length in little-endian order.
                *block.first_chunk_mut()? = length.to_be_bytes();
                Some(block)
            }
            FrameCompression::Snappy => snap::raw::Encoder::new().compress_vec(body).ok(),
        }
    }

    /// Decompresses a frame body.
    ///
    /// # Errors
    ///
    /// Fails if the body is malformed or its decompressed size exceeds `bytes_max`.
    pub fn decompress(self, mut body: &[u8], bytes_max: usize) -> Result<Bytes, Malformed> {
        const MALFORMED: Malformed = Malformed("compressed body");
        let length = match self {
            FrameCompression::Lz4 => body.try_get_u32().map_err(|_| MALFORMED)? as usize,
            FrameCompression::Snappy => snap::raw::decompress_len(body).map_err(|_| MALFORMED)?,
        };
        // Validate the declared length before allocating for it.
        if length > bytes_max || length > body.len().saturating_mul(RATIO_MAX) {
            return Err(MALFORMED);
        }
        let plain = match self {
            _ if length == 0 => Some(Vec::new()),
            FrameCompression::Lz4 => lz4_flex::block::decompress(body, length).ok(),
            FrameCompression::Snappy => snap::raw::Decoder::new().decompress_vec(body).ok(),
        };
        plain.filter(|plain| plain.len() == length).map(Bytes::from).ok_or(MALFORMED)
    }
}

#[cfg(test)]
mod tests {
    use super::FrameCompression::{Lz4, Snappy};
    use super::*;
    use proptest::prelude::*;

    fn take(input: &mut BytesMut, bytes_max: usize) -> Result<Option<NativeFrame>, NativeFrameError> {
        super::take(input, &mut FrameFormat::default(), bytes_max)
    }

    #[test]
    fn first_frame_sets_the_version_of_requests_and_responses() {
        let (mut format, mut out) = (FrameFormat::default(), Vec::new());
        let mut input = BytesMut::from(&[3, 0, 0, 1, 5, 0, 0, 0, 0, 4][..]);
        assert!(super::take(&mut input, &mut format, 100).unwrap().is_some());
        assert_eq!(super::take(&mut input, &mut format, 100), Err(NativeFrameError::VersionChanged));
        put(&mut out, (1, 2, 0), format, |_| {});
        assert_eq!(out, [0x83, 0, 0, 1, 2, 0, 0, 0, 0]);
    }

    #[test]
    fn frame_is_returned_only_when_complete() {
        let whole = [4, 2, 0xff, 0xfe, 7, 0, 0, 0, 2, b'h', b'i', 4];
        for cut in 0..11 {
            assert_eq!(take(&mut BytesMut::from(&whole[..cut]), 100), Ok(None), "{cut} bytes");
        }
        let mut input = BytesMut::from(&whole[..]);
        let frame = NativeFrame { flags: 2, stream: -2, opcode: 7, body: Bytes::from_static(b"hi") };
        assert_eq!(take(&mut input, 100), Ok(Some(frame)));
        assert_eq!(input[..], [4], "the start of the next frame stays in the buffer");
    }

    #[test]
    fn other_versions_are_rejected_with_message_that_drivers_match() {
        for (bytes, stream) in [(&[66, 0, 0, 9, 5, 0, 0, 0, 0][..], 9), (&[6, 16, 1, 0], 256), (&[2], 0)] {
            let mut format = FrameFormat::default();
            let error = super::take(&mut BytesMut::from(bytes), &mut format, 100).unwrap_err();
            assert_eq!(error, NativeFrameError::Version { version: bytes[0], stream });
            assert_eq!((error.stream(), format.version()), (stream, ProtocolVersion::V5));
            assert!(error.to_string().starts_with("Invalid or unsupported protocol version ("));
        }
        assert_eq!(take(&mut BytesMut::from(&[0x84, 0][..]), 100), Err(NativeFrameError::NotRequest));
    }

    #[test]
    fn oversized_declared_lengths_are_rejected() {
        let claims = [4, 0, 0, 1, 7, 0x10, 0, 0, 0];
        let error = take(&mut BytesMut::from(&claims[..]), 1 << 20).unwrap_err();
        assert_eq!(error, NativeFrameError::TooLong { length: 1 << 28, max: 1 << 20, stream: 1 });
    }

    proptest! {
        #[test]
        fn compression_round_trips(body in prop::collection::vec(0u8..4, 0..3000), stream: i16, choice in 0..2usize) {
            let algorithm = FrameCompression::ALL[choice];
            let format = FrameFormat { compression: Some(algorithm), ..FrameFormat::default() };
            let mut out = vec![1, 2, 3];
            put(&mut out, (stream, 8, 0), format, |out| out.extend_from_slice(&body));
            prop_assert_eq!(&out[..3], [1, 2, 3]);
            let mut frame = BytesMut::from(&out[3..]);
            prop_assert_eq!(frame[0], 0x84);
            frame[0] = 4;
            let frame = take(&mut frame, 4000).unwrap().unwrap();
            let shown = match frame.flags & flags::COMPRESSED {
                0 => frame.body,
                _ => algorithm.decompress(&frame.body, 4000).unwrap(),
            };
            prop_assert_eq!(&shown[..], &body[..]);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = take(&mut BytesMut::from(&bytes[..]), 1000);
        }
    }

    #[test]
    fn blocks_decompress_within_the_size_limit() {
        for (algorithm, block) in [(Lz4, &b"\0\0\0\x02\x20hi"[..]), (Snappy, b"\x02\x04hi")] {
            assert_eq!(algorithm.decompress(block, 2).unwrap(), "hi");
            assert!(algorithm.decompress(block, 1).is_err());
        }
    }

    #[test]
    fn implausible_declared_lengths_are_rejected() {
        assert!(Lz4.decompress(&[0, 0xff, 0xff, 0xff, 1, 2, 3], usize::MAX).is_err());
        assert!(Snappy.decompress(&[0xff, 0xff, 0xff, 0x7f, 1, 2, 3], usize::MAX).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_blocks_do_not_panic(bytes: Vec<u8>) {
            for algorithm in FrameCompression::ALL {
                let _ = algorithm.decompress(&bytes, 1000);
            }
        }
    }
}
