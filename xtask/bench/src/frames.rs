//! Frames of version 4 of the native protocol, for clients that must not retry or reroute as a driver does.

use std::io::{self, Read};

pub(crate) const ERROR: u8 = 0x00;
pub(crate) const STARTUP: u8 = 0x01;
pub(crate) const QUERY: u8 = 0x07;
pub(crate) const QUORUM: [u8; 2] = [0, 4];

/// A frame from a node.
pub(crate) struct ResponseFrame {
    pub stream: u16,
    pub opcode: u8,
    pub body: Vec<u8>,
}

/// Encodes a request.
pub(crate) fn request(stream: u16, opcode: u8, body: &[u8]) -> Vec<u8> {
    let [high, low] = stream.to_be_bytes();
    with_length(&[4, 0, high, low, opcode], body)
}

/// Reads the next response.
pub(crate) fn read(input: &mut impl Read) -> io::Result<ResponseFrame> {
    let mut header = [0; 9];
    input.read_exact(&mut header)?;
    let [_, _, high, low, opcode, length @ ..] = header;

    let mut body = vec![0; u32::from_be_bytes(length) as usize];
    input.read_exact(&mut body)?;
    Ok(ResponseFrame { stream: u16::from_be_bytes([high, low]), opcode, body })
}

/// Returns `prefix`, the length of `bytes` in four bytes, and `bytes`.
pub(crate) fn with_length(prefix: &[u8], bytes: &[u8]) -> Vec<u8> {
    [prefix, &(bytes.len() as u32).to_be_bytes()[..], bytes].concat()
}

/// Encodes a `[long string]`.
pub(crate) fn long_string(text: &str) -> Vec<u8> {
    with_length(&[], text.as_bytes())
}
