//! A minimal client of the native protocol.

use dunlin_native::frame::{self, FrameFormat, HEADER_BYTES};
use dunlin_native::request::opcode::{QUERY, STARTUP};
use dunlin_native::wire::{put_bytes, put_short};
use dunlin_tests::cluster::{LocalCluster, TIMEOUT};
use std::io::{Read, Write};
use std::net::TcpStream;

/// Opcodes of the native protocol's responses.
pub const ERROR: u8 = 0x00;
pub const READY: u8 = 0x02;
pub const RESULT: u8 = 0x08;
pub const EVENT: u8 = 0x0c;
/// Query parameters of the native protocol: consistency level QUORUM, and no flags.
pub const AT_QUORUM: [u8; 3] = [0, 4, 0];

pub struct RawNativeConnection(TcpStream);

impl RawNativeConnection {
    pub fn open(cluster: &LocalCluster) -> RawNativeConnection {
        let stream = TcpStream::connect(("127.0.0.1", cluster.base_port + 3)).expect("node 1 accepts");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        let mut connection = RawNativeConnection(stream);
        connection.send(0, STARTUP, |body| put_short(body, 0));
        connection.receive(READY);
        connection
    }

    pub fn send(&mut self, stream: i16, opcode: u8, body: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::new();
        frame::put(&mut bytes, (stream, opcode, 0), FrameFormat::default(), body);
        // The first byte of a request is the version without the response bit.
        bytes[0] = FrameFormat::default().version().number();
        self.0.write_all(&bytes).expect("the request is sent");
    }

    pub fn query(&mut self, stream: i16, text: &str) {
        self.send(stream, QUERY, |body| {
            put_bytes(body, Some(text.as_bytes()));
            body.extend(AT_QUORUM);
        });
    }

    /// Returns the stream id and body of the next frame, which must have this opcode.
    pub fn receive(&mut self, expected: u8) -> (i16, Vec<u8>) {
        let mut header = [0; HEADER_BYTES];
        self.0.read_exact(&mut header).expect("a header");
        let [_, _, high, low, opcode, length @ ..] = header;
        let mut body = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut body).expect("a body");
        assert_eq!(opcode, expected, "{}", String::from_utf8_lossy(&body));
        (i16::from_be_bytes([high, low]), body)
    }
}
