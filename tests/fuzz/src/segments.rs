//! Fuzz target for the segments of native protocol version 5, as a connection unwraps them.

use bytes::BytesMut;
use dunlin_frontend::native::frames_in_segments;
use dunlin_frontend::receive_budget::ReceiveBudget;
use dunlin_native::frame;
use dunlin_native::segment::{PAYLOAD_BYTES_MAX, SegmentEncoder, SegmentFormat};
use dunlin_native::{FrameFormat, NativeFrame, NativeFrameError};
use dunlin_testkit::executor::{SimRuntime, SimWorld};

/// Maximum size of a frame's body in bytes.
const BODY_BYTES_MAX: usize = 1 << 20;

/// The frames of a connection, and the error that ends it.
type Received = (Vec<NativeFrame>, Option<NativeFrameError>);

/// Treats the input as segments with corrected checksums, and as frames that are wrapped in segments. Its first three
/// bytes select the format, the size of the reads, and the places at which frames are split.
pub fn segments(data: &[u8]) {
    let Some((&[options, read_bytes, piece_bytes], bytes)) = data.split_first_chunk::<3>() else { return };
    let format = if options & 1 == 0 { SegmentFormat::Plain } else { SegmentFormat::Lz4 };
    let budget = ReceiveBudget::new(1 << 30, SimRuntime::start(&SimWorld::scripted()));
    let receive = |stream: &[u8]| -> Received {
        let in_reads =
            |size: usize| frames_in_segments(budget.clone(), format, stream.chunks(size), BODY_BYTES_MAX);
        let whole = in_reads(stream.len().max(1));
        let split = in_reads(1 + usize::from(read_bytes) + stream.len() / 256);
        assert!(whole == split, "the sizes of the reads must not matter");
        whole
    };
    receive(bytes);
    receive(&resealed(format, bytes));

    // Only a frame of more than 128 KiB fills a segment.
    let (frames, piece_bytes) = match options & 0xf0 {
        0xf0 => (frame_of(&bytes.repeat(PAYLOAD_BYTES_MAX / bytes.len().max(1) + 1)), usize::MAX),
        _ => (bytes.to_vec(), 1 + 4 * usize::from(piece_bytes)),
    };
    let expected = unwrapped(&frames);
    let mut stream = wrapped(format, frames.chunks(piece_bytes), options & 2 != 0);
    assert!(receive(&stream) == expected, "frames must arrive as they were sent, however they are split");
    assert!(resealed(format, &stream) == stream, "the checksums must be those of the specification");
    if !stream.is_empty() {
        let at = usize::from(read_bytes) * 251 % stream.len();
        stream[at] ^= 1 << ((options >> 2) % 8);
        let (frames, error) = receive(&stream);
        assert!(error.is_some() && expected.0.starts_with(&frames), "a flipped bit must end the connection");
    }
}

/// Splits frames that are not in segments.
fn unwrapped(bytes: &[u8]) -> Received {
    let (mut input, mut format, mut frames) = (BytesMut::from(bytes), FrameFormat::default(), Vec::new());
    loop {
        match frame::take(&mut input, &mut format, BODY_BYTES_MAX) {
            Ok(Some(frame)) => frames.push(frame),
            end => return (frames, end.err()),
        }
    }
}

/// Wraps pieces of frames in segments: one for each piece if they `are_separate`, and otherwise as few as possible.
fn wrapped<'a>(format: SegmentFormat, pieces: impl Iterator<Item = &'a [u8]>, are_separate: bool) -> Vec<u8> {
    let (mut encoder, mut stream) = (SegmentEncoder::new(format), Vec::new());
    for piece in pieces {
        encoder.put(&mut stream, are_separate, |out| out.extend_from_slice(piece));
    }
    encoder.finish(&mut stream);
    stream
}

/// Corrects the checksums of consecutive segments, as section 2 of `native_protocol_v5.spec` defines them.
fn resealed(format: SegmentFormat, bytes: &[u8]) -> Vec<u8> {
    let header_bytes = if format == SegmentFormat::Plain { 3 } else { 5 };
    let mut stream = bytes.to_vec();
    let mut start = 0;
    while let Some(header) = stream.get_mut(start..start + header_bytes + 3) {
        let mut crc: u32 = 0x87_5060;
        for byte in &header[..header_bytes] {
            crc ^= u32::from(*byte) << 16;
            for _ in 0..8 {
                crc <<= 1;
                crc ^= (crc >> 24) * 0x197_4f0b;
            }
        }
        header[header_bytes..].copy_from_slice(&crc.to_le_bytes()[..3]);
        let length = u32::from_le_bytes([header[0], header[1], header[2] & 1, 0]) as usize;
        let payload = start + header_bytes + 3;
        start = payload + length + 4;
        if let Some(rest) = stream.get_mut(payload..start) {
            let crc = crc32fast::hash(&[&[0xfa, 0x2d, 0x55, 0xca], &rest[..length]].concat());
            rest[length..].copy_from_slice(&crc.to_le_bytes());
        }
    }
    stream
}

/// Returns a `QUERY` frame of version 5.
fn frame_of(body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).expect("a body of less than 4 GiB").to_be_bytes();
    [&[5, 0, 0, 1, 7][..], &length, body].concat()
}

pub fn seeds() -> Vec<Vec<u8>> {
    // The second frame is long enough to be compressed.
    let frames = [frame_of(b"short"), frame_of(&b"long ".repeat(120)), frame_of(b"")].concat();
    let mut seeds = vec![[&[0xf1, 200, 0][..], &frames[..40]].concat()];
    for (options, format) in [(0, SegmentFormat::Plain), (1, SegmentFormat::Lz4)] {
        seeds.push([&[options, 0, 255][..], &frames].concat());
        seeds.push([&[options | 2, 6, 1][..], &frames].concat());
        seeds.push([&[options, 2, 3][..], &wrapped(format, frames.chunks(600), true)].concat());
    }
    seeds
}
