//! Encoding and decoding of the native protocol's primitive types (section 3).

use bytes::{Buf, Bytes};
use dunlin_types::{BoundValue, Consistency};
use std::net::{IpAddr, SocketAddr};

/// A truncated or invalid message. Carries the name of the field that could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: cannot decode the {0}")]
pub struct Malformed(pub &'static str);

/// Sequential decoder for a message body. It copies only strings and never allocates for data that was not
/// received.
#[derive(Debug)]
pub struct BodyReader(Bytes);

type WireResult<T> = Result<T, Malformed>;

impl BodyReader {
    /// Creates a reader at the start of a message body.
    pub fn new(bytes: Bytes) -> BodyReader {
        BodyReader(bytes)
    }

    /// Reads a `[byte]`.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated.
    pub fn byte(&mut self, field: &'static str) -> WireResult<u8> {
        self.0.try_get_u8().map_err(|_| Malformed(field))
    }

    /// Reads a `[short]`.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated.
    pub fn short(&mut self, field: &'static str) -> WireResult<u16> {
        self.0.try_get_u16().map_err(|_| Malformed(field))
    }

    /// Reads an `[int]`.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated.
    pub fn int(&mut self, field: &'static str) -> WireResult<i32> {
        self.0.try_get_i32().map_err(|_| Malformed(field))
    }

    /// Reads a `[long]`.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated.
    pub fn long(&mut self, field: &'static str) -> WireResult<i64> {
        self.0.try_get_i64().map_err(|_| Malformed(field))
    }

    fn take(&mut self, length: usize, field: &'static str) -> WireResult<Bytes> {
        if length > self.0.len() {
            return Err(Malformed(field));
        }
        Ok(self.0.split_to(length))
    }

    fn text(&mut self, length: usize, field: &'static str) -> WireResult<String> {
        String::from_utf8(self.take(length, field)?.into()).map_err(|_| Malformed(field))
    }

    /// Reads a `[string]`.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated or the text is not UTF-8.
    pub fn string(&mut self, field: &'static str) -> WireResult<String> {
        let length = self.short(field)?;
        self.text(length.into(), field)
    }

    /// Reads a `[long string]`.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated, the length is negative or the text is not UTF-8.
    pub fn long_string(&mut self, field: &'static str) -> WireResult<String> {
        let length = usize::try_from(self.int(field)?).map_err(|_| Malformed(field))?;
        self.text(length, field)
    }

    /// Reads a `[short bytes]` field.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated.
    pub fn short_bytes(&mut self, field: &'static str) -> WireResult<Bytes> {
        let length = self.short(field)?;
        self.take(length.into(), field)
    }

    /// Reads a `[bytes]` field; `None` is null.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated.
    pub fn bytes(&mut self, field: &'static str) -> WireResult<Option<Bytes>> {
        match usize::try_from(self.int(field)?) {
            Ok(length) => self.take(length, field).map(Some),
            Err(_) => Ok(None),
        }
    }

    /// Reads a `[value]`.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated or the length is below -2.
    pub fn value(&mut self, field: &'static str) -> WireResult<BoundValue> {
        match self.int(field)? {
            -1 => Ok(BoundValue::Null),
            -2 => Ok(BoundValue::Unset),
            length => match usize::try_from(length) {
                Ok(length) => self.take(length, field).map(BoundValue::Value),
                Err(_) => Err(Malformed(field)),
            },
        }
    }

    /// Reads a `[string list]`.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated or a string is not UTF-8.
    pub fn string_list(&mut self, field: &'static str) -> WireResult<Vec<String>> {
        let count = self.short(field)?;
        (0..count).map(|_| self.string(field)).collect()
    }

    /// Reads a `[string map]`.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated or a string is not UTF-8.
    pub fn string_map(&mut self, field: &'static str) -> WireResult<Vec<(String, String)>> {
        let count = self.short(field)?;
        (0..count).map(|_| Ok((self.string(field)?, self.string(field)?))).collect()
    }

    /// Reads a `[bytes map]`.
    ///
    /// # Errors
    ///
    /// Fails if the message is truncated or a key is not UTF-8.
    pub fn bytes_map(&mut self, field: &'static str) -> WireResult<Vec<(String, Option<Bytes>)>> {
        let count = self.short(field)?;
        (0..count).map(|_| Ok((self.string(field)?, self.bytes(field)?))).collect()
    }
}

/// Returns the code of a consistency level (`[consistency]`).
pub fn consistency_code(level: Consistency) -> u16 {
    match level {
        Consistency::Any => 0x0,
        Consistency::One => 0x1,
        Consistency::Two => 0x2,
        Consistency::Three => 0x3,
        Consistency::Quorum => 0x4,
        Consistency::All => 0x5,
        Consistency::LocalQuorum => 0x6,
        Consistency::EachQuorum => 0x7,
        Consistency::LocalOne => 0xa,
        Consistency::Serial => 0x8,
        Consistency::LocalSerial => 0x9,
    }
}

/// Appends a `[short]`.
pub fn put_short(out: &mut Vec<u8>, n: u16) {
    out.extend_from_slice(&n.to_be_bytes());
}

/// Appends the length of a list that the server defines or limits, as a `[short]`.
pub(crate) fn put_short_count(out: &mut Vec<u8>, count: usize) {
    put_short(out, u16::try_from(count).expect("payloads, options and types have fewer than 65,536 entries"));
}

/// Appends an `[int]`.
pub fn put_int(out: &mut Vec<u8>, n: i32) {
    out.extend_from_slice(&n.to_be_bytes());
}

/// Appends a `[string]`, truncated to 65,535 bytes. Only human-readable messages can be that long.
pub fn put_string(out: &mut Vec<u8>, text: &str) {
    let text = &text[..text.floor_char_boundary(u16::MAX.into())];
    put_short(out, u16::try_from(text.len()).unwrap_or(u16::MAX));
    out.extend_from_slice(text.as_bytes());
}

/// Appends a `[string list]`, truncated to 65,535 strings.
pub fn put_string_list(out: &mut Vec<u8>, texts: &[String]) {
    let count = u16::try_from(texts.len()).unwrap_or(u16::MAX);
    put_short(out, count);
    for text in texts.iter().take(count.into()) {
        put_string(out, text);
    }
}

/// Appends a `[short bytes]` field.
///
/// # Panics
///
/// Panics if `bytes` is longer than 65,535 bytes.
pub fn put_short_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    let length = u16::try_from(bytes.len()).expect("a statement id has at most 65,535 bytes");
    put_short(out, length);
    out.extend_from_slice(bytes);
}

/// Appends a `[bytes]` field; `None` is null.
pub fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    let Some(bytes) = bytes else { return put_int(out, -1) };
    put_int(out, i32::try_from(bytes.len()).expect("the value length fits in an i32"));
    out.extend_from_slice(bytes);
}

/// Appends an `[inet]`: IP address and port.
pub fn put_inet(out: &mut Vec<u8>, address: SocketAddr) {
    put_inet_address(out, address.ip());
    put_int(out, address.port().into());
}

/// Appends an `[inetaddr]`: an IP address without a port.
pub(crate) fn put_inet_address(out: &mut Vec<u8>, ip: IpAddr) {
    out.push(if ip.is_ipv4() { 4 } else { 16 });
    out.extend_from_slice(&inet_bytes(ip));
}

/// Serialises an IP address as a CQL `inet` value (section 6.11).
pub fn inet_bytes(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}
