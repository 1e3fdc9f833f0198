//! Connection-level tests of protocol version 5.

use super::{AUTH_RESPONSE, EXECUTE, OPTIONS, PREPARE, QUERY, STARTUP};
use crate::native::connection::serve_in_memory;
use crate::receive_budget::ReceiveBudget;
use crate::text::tests::{SUPERUSER_PASSWORD, TestNode, run};
use bytes::{Buf, Bytes, BytesMut};
use dunlin_native::frame::HEADER_BYTES;
use dunlin_native::segment::{SegmentEncoder, SegmentFormat};
use dunlin_native::wire::{BodyReader, put_bytes, put_int, put_short_bytes, put_string};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

const ERROR: u8 = 0x00;
const READY: u8 = 0x02;
const SUPPORTED: u8 = 0x06;
const RESULT: u8 = 0x08;
const RECEIVE_BYTES: usize = 512 << 10;

struct SegmentedTestConnection {
    stream: DuplexStream,
    format: SegmentFormat,
    receiving: Arc<ReceiveBudget>,
    input: BytesMut,
    frames: BytesMut,
    /// Number of segments received.
    segments: usize,
}

fn frame(opcode: u8, body: &[u8]) -> Vec<u8> {
    let mut frame = vec![5, 0, 0, 1, opcode];
    put_bytes(&mut frame, Some(body));
    frame
}

/// Returns a `QUERY` in the keyspace `dunlin`.
fn query(text: &str) -> Vec<u8> {
    let mut body = Vec::new();
    put_bytes(&mut body, Some(text.as_bytes()));
    body.extend_from_slice(b"\0\x01\0\0\0\x80\0\x06dunlin");
    frame(QUERY, &body)
}

fn insert(bytes: usize) -> Vec<u8> {
    query(&format!("INSERT INTO kv (key, value) VALUES ('k', '{}')", "v".repeat(bytes)))
}

impl SegmentedTestConnection {
    /// Connects, and returns the opcode and body of the response to `STARTUP`, which is not in a segment.
    async fn open(node: &TestNode, compression: &str) -> (SegmentedTestConnection, u8, Vec<u8>) {
        let (mut stream, theirs) = tokio::io::duplex(4 << 20);
        let receiving = ReceiveBudget::new(RECEIVE_BYTES, node.services.runtime().clone());
        tokio::spawn(serve_in_memory(theirs, node.services.clone(), Arc::default(), receiving.clone()));
        let mut options = vec![0, 1];
        put_string(&mut options, "COMPRESSION");
        put_string(&mut options, compression);
        stream.write_all(&frame(STARTUP, &options)).await.unwrap();
        assert_eq!(stream.read_u32().await.unwrap(), 0x8500_0001);
        let opcode = stream.read_u8().await.unwrap();
        let mut body = vec![0; stream.read_u32().await.unwrap() as usize];
        stream.read_exact(&mut body).await.unwrap();
        let format = if compression.is_empty() { SegmentFormat::Plain } else { SegmentFormat::Lz4 };
        let (input, frames) = (BytesMut::new(), BytesMut::new());
        (SegmentedTestConnection { stream, format, receiving, input, frames, segments: 0 }, opcode, body)
    }

    fn encode(&self, frames: &[Vec<u8>]) -> Vec<u8> {
        let (mut writer, mut out) = (SegmentEncoder::new(self.format), Vec::new());
        for frame in frames {
            writer.put(&mut out, false, |out| out.extend_from_slice(frame));
        }
        writer.finish(&mut out);
        out
    }

    async fn send(&mut self, frames: &[Vec<u8>]) {
        let bytes = self.encode(frames);
        self.stream.write_all(&bytes).await.unwrap();
    }

    /// Returns the opcode and body of the next response, or `None` when the connection closes.
    async fn receive(&mut self) -> Option<(u8, Bytes)> {
        loop {
            if let Some(&[version, flags, _, _, opcode, length @ ..]) =
                self.frames.first_chunk::<HEADER_BYTES>()
            {
                assert_eq!((version, flags), (0x85, 0));
                let length = u32::from_be_bytes(length) as usize;
                if self.frames.len() >= HEADER_BYTES + length {
                    self.frames.advance(HEADER_BYTES);
                    return Some((opcode, self.frames.split_to(length).freeze()));
                }
            }
            if self.format.take(&mut self.input, &mut self.frames).unwrap() {
                self.segments += 1;
            } else if self.stream.read_buf(&mut self.input).await.unwrap() == 0 {
                return None;
            }
        }
    }

    async fn call(&mut self, request: Vec<u8>, expected: u8) -> Bytes {
        self.send(&[request]).await;
        let (opcode, body) = self.receive().await.unwrap();
        assert_eq!(opcode, expected, "{body:?}");
        body
    }

    /// Returns the statement's id and its result metadata id.
    async fn prepare(&mut self, text: &str) -> (Bytes, Bytes) {
        let mut body = Vec::new();
        put_bytes(&mut body, Some(text.as_bytes()));
        body.extend_from_slice(b"\0\0\0\x01\0\x06dunlin");
        let mut result = BodyReader::new(self.call(frame(PREPARE, &body), RESULT).await.slice(4..));
        (result.short_bytes("id").unwrap(), result.short_bytes("result id").unwrap())
    }
}

#[test]
fn small_frames_share_a_segment_and_large_ones_span_several() {
    run(async {
        let node = TestNode::start().await;
        for compression in ["", "lz4"] {
            let (mut wire, opcode, _) = SegmentedTestConnection::open(&node, compression).await;
            assert_eq!(opcode, READY);
            wire.send(&vec![frame(OPTIONS, &[]); 20]).await;
            for _ in 0..20 {
                let (opcode, body) = wire.receive().await.unwrap();
                assert!(opcode == SUPPORTED && body.ends_with(b"5/v5"), "{body:?}");
            }
            assert_eq!(wire.segments, 1);
            wire.call(insert(300_000), RESULT).await;
            let rows = wire.call(query("SELECT value FROM kv WHERE key = 'k'"), RESULT).await;
            assert!(rows.ends_with(&vec![b'v'; 300_000]));
            assert_eq!((wire.segments, wire.receiving.left()), (5, RECEIVE_BYTES));
            wire.call(frame(STARTUP, &[0, 0]), ERROR).await;
        }
    });
}

#[test]
fn frame_beyond_the_receive_budget_is_skipped_even_if_it_is_compressed() {
    run(async {
        let node = TestNode::start().await;
        for compression in ["", "lz4"] {
            let (mut wire, ..) = SegmentedTestConnection::open(&node, compression).await;
            assert_eq!(wire.call(insert(2 * RECEIVE_BYTES), ERROR).await.get_i32(), 0x1001);
            wire.call(insert(10), RESULT).await;
            assert_eq!(wire.receiving.left(), RECEIVE_BYTES);
        }
    });
}

#[test]
fn corrupt_segment_gets_one_error_and_closes_the_connection() {
    run(async {
        let node = TestNode::start().await;
        for position in [0, 20] {
            let (mut wire, ..) = SegmentedTestConnection::open(&node, "").await;
            let mut bytes = wire.encode(&[insert(10)]);
            bytes[position] ^= 1;
            wire.stream.write_all(&bytes).await.unwrap();
            let (opcode, body) = wire.receive().await.unwrap();
            assert!(opcode == ERROR && body[6..].starts_with(b"corrupt segment"), "{body:?}");
            assert_eq!(wire.receive().await, None);
        }
    });
}

#[test]
fn login_is_in_segments_and_has_a_small_frame_limit() {
    run(async {
        let node = TestNode::start().await;
        node.enable_authentication();
        let (mut wire, opcode, _) = SegmentedTestConnection::open(&node, "lz4").await;
        assert_eq!(opcode, 0x03);
        let mut token = Vec::new();
        put_bytes(&mut token, Some(format!("\0admin\0{SUPERUSER_PASSWORD}").as_bytes()));
        wire.call(frame(AUTH_RESPONSE, &token), 0x10).await;
        wire.call(insert(70_000), RESULT).await;
        let (mut stranger, ..) = SegmentedTestConnection::open(&node, "lz4").await;
        assert!(stranger.call(insert(70_000), ERROR).await[6..].starts_with(b"frame too large"));
    });
}

#[test]
fn node_reports_the_versions_of_cassandra_5() {
    run(async {
        let node = TestNode::start().await;
        let (mut wire, ..) = SegmentedTestConnection::open(&node, "").await;
        let select = query("SELECT release_version, cql_version, native_protocol_version FROM system.local");
        assert!(wire.call(select, RESULT).await.ends_with(b"\x055.0.0\0\0\0\x053.4.7\0\0\0\x015"));
    });
}

#[test]
fn snappy_is_rejected_with_the_message_on_which_drivers_step_down() {
    run(async {
        let (_, opcode, body) = SegmentedTestConnection::open(&TestNode::start().await, "snappy").await;
        assert!(opcode == ERROR && body[6..].starts_with(b"Invalid or unsupported protocol version"));
    });
}

#[test]
fn columns_are_omitted_only_while_the_client_holds_the_current_ones() {
    run(async {
        let node = TestNode::start().await;
        let (mut wire, ..) = SegmentedTestConnection::open(&node, "").await;
        let execute = |id: &[u8], result_id: &[u8], flags| {
            let mut body = Vec::new();
            put_short_bytes(&mut body, id);
            put_short_bytes(&mut body, result_id);
            body.extend_from_slice(&[0, 1]);
            put_int(&mut body, flags);
            frame(EXECUTE, &body)
        };
        let select = "SELECT * FROM lww WHERE k = 1";
        let (id, old) = wire.prepare(select).await;
        assert_eq!(wire.call(execute(&id, &old, 0), RESULT).await[7], 0x01);
        assert_eq!(wire.call(execute(&id, &old, 2), RESULT).await[4..], *b"\0\0\0\x04\0\0\0\x02\0\0\0\0");
        wire.call(query("ALTER TABLE lww ADD w int"), RESULT).await;
        assert_eq!(wire.call(execute(&id, &old, 2), ERROR).await.get_i32(), 0x2500);
        let (again, new) = wire.prepare(select).await;
        assert!(again == id && new != old);
        let changed = wire.call(execute(&id, &old, 2), RESULT).await;
        assert_eq!((changed[7], changed.slice(14..22)), (0x09, new.clone()));
        assert_eq!(wire.call(execute(&id, &new, 2), RESULT).await[7], 0x04);
        // The columns of a condition's result depend on its outcome.
        let (id, none) = wire.prepare("UPDATE lww SET v = 1 WHERE k = 1 IF EXISTS").await;
        assert_eq!(wire.call(execute(&id, &none, 2), RESULT).await[7], 0x01);
    });
}
