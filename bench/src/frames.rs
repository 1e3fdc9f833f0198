//! Frames of version 4 of the native protocol.

use anyhow::{Context, Result, bail};
use std::io::{self, Read};

pub(crate) const ERROR: u8 = 0x00;
pub(crate) const STARTUP: u8 = 0x01;
pub(crate) const QUERY: u8 = 0x07;
pub(crate) const PREPARE: u8 = 0x09;
pub(crate) const EXECUTE: u8 = 0x0a;
pub(crate) const QUORUM: [u8; 2] = [0, 4];

/// A frame from a node.
pub(crate) struct ResponseFrame {
    pub stream: u16,
    pub opcode: u8,
    pub body: Vec<u8>,
}

impl ResponseFrame {
    /// Returns the body, or fails with the printable text of an error response.
    pub(crate) fn into_body(self) -> Result<Vec<u8>> {
        if self.opcode == ERROR {
            // The message follows its code and its length.
            let text = self.body.iter().skip(6).take_while(|byte| !byte.is_ascii_control());
            bail!(text.copied().map(char::from).collect::<String>());
        }
        Ok(self.body)
    }

    /// Returns the id of a prepared statement, with its length in two bytes. Fails if this is an error response.
    pub(crate) fn into_prepared_id(self) -> Result<Vec<u8>> {
        let body = self.into_body()?;
        // The id follows the kind of result.
        let length = body.get(4..).and_then(<[u8]>::first_chunk).context("the statement has no id")?;
        Ok(body[4..][..2 + usize::from(u16::from_be_bytes(*length))].to_vec())
    }
}

/// Encodes a request.
pub(crate) fn request(stream: u16, opcode: u8, body: &[u8]) -> Vec<u8> {
    let [high, low] = stream.to_be_bytes();
    with_length(&[4, 0, high, low, opcode], body)
}

/// Encodes the body of a `QUERY` at QUORUM, without values.
pub(crate) fn query(statement: &str) -> Vec<u8> {
    let flags = [0];
    [&long_string(statement)[..], &QUORUM, &flags].concat()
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
