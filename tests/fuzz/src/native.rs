//! Requests of the native protocol.

use bytes::BytesMut;
use dunlin_native::FrameCompression;
use dunlin_native::frame::{self, FrameFormat, NativeFrameError};
use dunlin_native::request::DecodedRequest;
use dunlin_native::segment::{SegmentEncoder, SegmentFormat};

/// Maximum size of a native frame body, both compressed and decompressed.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Decodes input from a native protocol client into segments, frames and requests.
pub fn request(data: &[u8]) {
    take_frames(BytesMut::from(data));
    for format in [SegmentFormat::Plain, SegmentFormat::Lz4] {
        take_frames(payloads(format, data));
    }
}

/// Returns the payloads of the segments, up to the first that is incomplete or corrupt.
fn payloads(format: SegmentFormat, data: &[u8]) -> BytesMut {
    let (mut input, mut frames) = (BytesMut::from(data), BytesMut::new());
    while format.take(&mut input, &mut frames) == Ok(true) {}
    frames
}

fn segments(format: SegmentFormat, frames: &[u8]) -> Vec<u8> {
    let (mut writer, mut out) = (SegmentEncoder::new(format), Vec::new());
    writer.put(&mut out, false, |out| out.extend_from_slice(frames));
    writer.finish(&mut out);
    out
}

fn take_frames(mut input: BytesMut) {
    let mut format = FrameFormat::default();
    loop {
        let before = input.len();
        match frame::take(&mut input, &mut format, BODY_BYTES_MAX) {
            Ok(Some(frame)) => {
                for algorithm in FrameCompression::ALL {
                    format.compression = Some(algorithm);
                    drop(DecodedRequest::read(frame.clone(), format, BODY_BYTES_MAX));
                }
            }
            Ok(None) => return,
            Err(NativeFrameError::TooLong { length, max, .. }) => {
                assert!(length > max);
                return;
            }
            Err(_) => return,
        }
        assert!(input.len() < before, "decoding a frame must consume input");
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let request = |opcode: u8, flags: u8, body: &[u8]| {
        let length = u32::try_from(body.len()).expect("a short body").to_be_bytes();
        [&[4, flags, 0, 1, opcode][..], &length, body].concat()
    };
    let startup = b"\0\x01\0\x0bCQL_VERSION\0\x053.0.0";
    // Named value, page size, paging state, serial consistency, timestamp.
    let query =
        b"\0\0\0\x01x\0\x06\x7d\0\x01\0\x01a\0\0\0\x01\x09\0\0\0\x64\0\0\0\x01\x07\0\x08\0\0\0\0\0\0\0\x05";
    let batch = b"\x01\0\x02\0\0\0\0\x01x\0\0\x01\0\x01\x05\0\x01\xff\xff\xff\xff\0\x04\0";
    // Encode a compressed response frame, then patch its version byte to make it a request.
    let mut packed = Vec::new();
    let format = FrameFormat { compression: Some(FrameCompression::Lz4), ..FrameFormat::default() };
    frame::put(&mut packed, (1, 0x09, 0), format, |out| {
        out.extend_from_slice(&[&[0, 0, 4, 0][..], &[b' '; 1024]].concat())
    });
    packed[0] = format.version().number();
    // In version 5, PREPARE has a keyspace, and EXECUTE a result metadata id and a keyspace.
    let version_5 = |opcode: u8, body: &[u8]| [&[5][..], &request(opcode, 0, body)[1..]].concat();
    let prepare = version_5(0x09, b"\0\0\0\x01x\0\0\0\x01\0\x01k");
    let frames = [prepare, version_5(0x0a, b"\0\x01i\0\x01r\0\x01\0\0\0\x82\0\x01k")].concat();
    vec![
        [request(0x05, 0, b""), request(0x01, 0, startup)].concat(),
        request(0x07, 0x02, query),
        request(0x0d, 0, batch),
        packed,
        segments(SegmentFormat::Plain, &frames),
        segments(SegmentFormat::Lz4, &frames.repeat(20)),
        frames,
    ]
}
