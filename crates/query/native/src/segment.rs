//! Segments: the outer framing of protocol version 5, which both sides use after the response to `STARTUP`
//! (section 2 of `native_protocol_v5.spec`, which calls them frames, and calls our frames envelopes).
//!
//! A segment is a header, its CRC-24, a payload and its CRC-32, all in little-endian order. The payload of a
//! self-contained segment is any number of whole frames. That of any other segment is a part of one frame.

use crate::frame::{COMPRESSED_BYTES_MIN, FrameFormat, NativeFrameError, ProtocolVersion};
use bytes::{Buf, BytesMut};

/// Width of each length in a segment's header.
const LENGTH_BITS: usize = 17;
/// Maximum size of a segment's payload in bytes, both compressed and decompressed.
pub const PAYLOAD_BYTES_MAX: usize = (1 << LENGTH_BITS) - 1;
const CRC24_BYTES: usize = 3;
const CRC32_BYTES: usize = 4;

/// The layout of a connection's segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SegmentFormat {
    /// The header has the payload's length and the self-contained flag.
    Plain,
    /// The header also has the decompressed length, which is 0 if the payload is not compressed.
    Lz4,
}

impl SegmentFormat {
    /// Returns the format that follows `STARTUP`, or `None` if the connection's version has no segments.
    pub fn of(format: FrameFormat) -> Option<SegmentFormat> {
        let segments = if format.compression.is_some() { SegmentFormat::Lz4 } else { SegmentFormat::Plain };
        (format.version() >= ProtocolVersion::V5).then_some(segments)
    }

    /// Returns the size of the header in bytes, without its checksum.
    fn header_bytes(self) -> usize {
        match self {
            SegmentFormat::Plain => 3,
            SegmentFormat::Lz4 => 5,
        }
    }

    fn payload_offset(self) -> usize {
        self.header_bytes() + CRC24_BYTES
    }

    fn self_contained_flag(self) -> u64 {
        match self {
            SegmentFormat::Plain => 1 << LENGTH_BITS,
            SegmentFormat::Lz4 => 1 << (2 * LENGTH_BITS),
        }
    }

    /// Moves the payload of the next segment of `input` to the end of `frames`. Returns false if that segment is
    /// incomplete. An uncompressed payload is not copied if `frames` is empty.
    ///
    /// The self-contained flag is ignored, because each frame has its length.
    ///
    /// # Errors
    ///
    /// Fails if a checksum is wrong, or the payload does not decompress to its declared length.
    pub fn take(self, input: &mut BytesMut, frames: &mut BytesMut) -> Result<bool, NativeFrameError> {
        if frames.is_empty() {
            // It may share the allocation of `input`, which could then not be reused for the next read.
            *frames = BytesMut::new();
        }

        let Some(mut head) = input.get(..self.payload_offset()) else { return Ok(false) };
        let expected = crc24(&head[..self.header_bytes()]);
        let header = head.get_uint_le(self.header_bytes());
        if head.get_uint_le(CRC24_BYTES) != u64::from(expected) {
            return Err(NativeFrameError::CorruptSegment("its header has the wrong checksum"));
        }

        let length_at = |shift: usize| (header >> shift) as usize & PAYLOAD_BYTES_MAX;
        if input.len() < self.payload_offset() + length_at(0) + CRC32_BYTES {
            return Ok(false);
        }
        input.advance(self.payload_offset());
        let payload = input.split_to(length_at(0));
        if input.get_u32_le() != crc32(&payload) {
            return Err(NativeFrameError::CorruptSegment("its payload has the wrong checksum"));
        }

        // An uncompressed length of zero means that the sender did not compress this payload.
        let plain_bytes = if self == SegmentFormat::Lz4 { length_at(LENGTH_BITS) } else { 0 };
        if plain_bytes == 0 {
            frames.unsplit(payload);
            return Ok(true);
        }

        let start = frames.len();
        frames.resize(start + plain_bytes, 0);
        match lz4_flex::block::decompress_into(&payload, &mut frames[start..]) {
            Ok(written) if written == plain_bytes => Ok(true),
            _ => Err(NativeFrameError::CorruptSegment(
                "its payload is not an LZ4 block of the declared length",
            )),
        }
    }
}

/// Encoder that packs consecutive frames into one segment, in place at the end of an output buffer.
///
/// Until [`SegmentEncoder::finish`] is called, every call must get the same buffer, and nothing else may change it.
#[derive(Debug)]
pub struct SegmentEncoder {
    format: SegmentFormat,
    /// Offset in the buffer of the segment that may still get frames.
    open: Option<usize>,
}

impl SegmentEncoder {
    /// Creates an encoder without an unfinished segment.
    pub fn new(format: SegmentFormat) -> SegmentEncoder {
        SegmentEncoder { format, open: None }
    }

    /// Adds the frame that `write` appends to `out`. It is copied only if it does not fit in the unfinished segment,
    /// or `is_separate` asks for segments that are not self-contained, and therefore hold nothing else.
    pub fn put(&mut self, out: &mut Vec<u8>, is_separate: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.begin(out);
        let payload = start + self.format.payload_offset();
        let end = out.len();
        write(out);
        if !is_separate && out.len() - payload <= PAYLOAD_BYTES_MAX {
            return;
        }
        let frame = out.split_off(end);
        if end > payload {
            self.finish(out);
        }
        let parts = frame.chunks(PAYLOAD_BYTES_MAX);
        let is_self_contained = !is_separate && parts.len() == 1;
        out.reserve_exact(frame.len() + parts.len() * (self.format.payload_offset() + CRC32_BYTES));
        for part in parts {
            self.begin(out);
            out.extend_from_slice(part);
            self.seal(out, is_self_contained);
        }
    }

    /// Completes the unfinished segment, if there is one, so that `out` can be sent.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        self.seal(out, true);
    }

    /// Returns the offset of the unfinished segment. If there is none, starts one by reserving its header.
    fn begin(&mut self, out: &mut Vec<u8>) -> usize {
        let header = self.format.payload_offset();
        *self.open.get_or_insert_with(|| {
            out.resize(out.len() + header, 0);
            out.len() - header
        })
    }

    fn seal(&mut self, out: &mut Vec<u8>, is_self_contained: bool) {
        let Some(start) = self.open.take() else { return };
        let header_bytes = self.format.header_bytes();
        let payload = start + self.format.payload_offset();
        let mut header = if is_self_contained { self.format.self_contained_flag() } else { 0 };
        let plain_bytes = out.len() - payload;
        if self.format == SegmentFormat::Lz4 && plain_bytes >= COMPRESSED_BYTES_MIN {
            let block = lz4_flex::block::compress(&out[payload..]);
            if block.len() < plain_bytes {
                out.truncate(payload);
                out.extend_from_slice(&block);
                header |= (plain_bytes as u64) << LENGTH_BITS;
            }
        }
        let header = (header | (out.len() - payload) as u64).to_le_bytes();
        let (fields, checksum) = out[start..payload].split_at_mut(header_bytes);
        fields.copy_from_slice(&header[..header_bytes]);
        checksum.copy_from_slice(&crc24(fields).to_le_bytes()[..CRC24_BYTES]);
        let checksum = crc32(&out[payload..]);
        out.extend_from_slice(&checksum.to_le_bytes());
    }
}

/// Computes the checksum of a header, with Cassandra's initial value and polynomial.
fn crc24(header: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc << 1) ^ if crc & 0x80_0000 == 0 { 0 } else { 0x197_4f0b };
    header.iter().fold(0x87_5060, |crc, byte| (0..8).fold(crc ^ (u32::from(*byte) << 16), shift))
}

/// Computes the checksum of a payload. Cassandra hashes four fixed bytes first.
fn crc32(payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[0xfa, 0x2d, 0x55, 0xca]);
    hasher.update(payload);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::SegmentFormat::{Lz4, Plain};
    use super::*;
    use proptest::prelude::*;

    /// A `Set_keyspace` result, and the segments in which Cassandra 5.0.9 sent it.
    const FRAME: &[u8] = b"\x85\0\0\x01\x08\0\0\0\x0c\0\0\0\x03\0\x06system";
    const HEADERS: [(SegmentFormat, &[u8]); 2] =
        [(Plain, b"\x15\0\x02\xb5\xa4A"), (Lz4, b"\x15\0\0\0\x04l\x90\xaa")];
    const CHECKSUM: &[u8] = b"G\xfb\xf9\xec";

    fn encode(format: SegmentFormat, frames: &[(Vec<u8>, bool)]) -> Vec<u8> {
        let (mut writer, mut out) = (SegmentEncoder::new(format), Vec::new());
        for (frame, is_separate) in frames {
            writer.put(&mut out, *is_separate, |out| out.extend_from_slice(frame));
        }
        writer.finish(&mut out);
        out
    }

    /// Returns the payload and the self-contained flag of each complete segment.
    fn decode(format: SegmentFormat, bytes: &[u8]) -> Result<Vec<(BytesMut, bool)>, NativeFrameError> {
        let (mut input, mut segments) = (BytesMut::from(bytes), Vec::new());
        loop {
            let header = (&input[..]).try_get_uint_le(format.header_bytes()).unwrap_or(0);
            let mut payload = BytesMut::new();
            if !format.take(&mut input, &mut payload)? {
                return Ok(segments);
            }
            segments.push((payload, header & format.self_contained_flag() != 0));
        }
    }

    #[test]
    fn segments_match_those_of_cassandra() {
        for (format, header) in HEADERS {
            let segment = [header, FRAME, CHECKSUM].concat();
            assert_eq!(encode(format, &[(FRAME.to_vec(), false)]), segment);
            assert_eq!(decode(format, &segment), Ok(vec![(FRAME.into(), true)]));
            for end in 0..segment.len() {
                assert_eq!(decode(format, &segment[..end]), Ok(Vec::new()));
            }
        }
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        for (format, header) in HEADERS {
            let segment = [header, FRAME, CHECKSUM].concat();
            for bit in 0..8 * segment.len() {
                let mut corrupt = segment.clone();
                corrupt[bit / 8] ^= 1 << (bit % 8);
                assert!(decode(format, &corrupt).is_err(), "bit {bit}");
            }
        }
    }

    #[test]
    fn frames_share_a_segment_unless_they_are_large_or_separate() {
        const MAX: usize = PAYLOAD_BYTES_MAX;
        let frames = [(9, false), (MAX - 9, false), (20, false), (MAX + 1, false), (9, false), (30, true)];
        let frames = frames.map(|(bytes, is_separate)| (vec![7; bytes], is_separate));
        for format in [Plain, Lz4] {
            let encoded = encode(format, &frames);
            assert_eq!(encoded.len() < MAX, format == Lz4);
            let segments = decode(format, &encoded).unwrap();
            let found: Vec<_> = segments.iter().map(|(payload, flag)| (payload.len(), *flag)).collect();
            assert_eq!(found, [(MAX, true), (20, true), (MAX, false), (1, false), (9, true), (30, false)]);
        }
    }

    #[test]
    fn uncompressed_payload_is_not_copied() {
        let mut input = BytesMut::from(&encode(Plain, &[(FRAME.to_vec(), false)])[..]);
        let (address, mut frames) = (input[Plain.payload_offset()..].as_ptr(), BytesMut::new());
        assert_eq!(Plain.take(&mut input, &mut frames), Ok(true));
        assert_eq!(frames.as_ptr(), address);
    }

    proptest! {
        #[test]
        fn frames_round_trip(
            frames in prop::collection::vec((prop::collection::vec(0u8..4, 1..700), any::<bool>()), 0..5),
            is_compressed: bool,
        ) {
            let format = if is_compressed { Lz4 } else { Plain };
            let (mut input, mut all) = (BytesMut::from(&encode(format, &frames)[..]), BytesMut::new());
            while format.take(&mut input, &mut all).unwrap() {}
            prop_assert!(input.is_empty());
            prop_assert_eq!(all.to_vec(), frames.into_iter().flat_map(|(frame, _)| frame).collect::<Vec<_>>());
        }
    }
}
