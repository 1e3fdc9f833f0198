//! Serialisation of internode messages: one version byte followed by bincode (standard configuration:
//! variable-length integers, little-endian).
//!
//! This is the only module that uses bincode, which is never stored. Byte slices inside messages should be `Bytes`
//! or marked `serde_bytes`; otherwise they are encoded element by element.

use bytes::{Bytes, BytesMut};
use dunlin_types::codec::{ByteReader, DecodeError, with_shared_input};
use dunlin_types::limits::MESSAGE_BYTES_MAX;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::{Cell, RefCell};
use std::io;

/// Version of the encoding that this build writes and reads.
pub const VERSION: u8 = 6;

/// Allocation limit for decoding a message of up to [`SMALL_BYTES`].
const SMALL_LIMIT: usize = 4 << 20;
/// Allocation limit for decoding a message of up to [`LARGE_BYTES`].
const LARGE_LIMIT: usize = 256 << 20;
/// Allocation limit for decoding a message larger than [`LARGE_BYTES`].
const HUGE_LIMIT: usize = MESSAGE_BYTES_MAX + LARGE_LIMIT;
const LARGE_BYTES: usize = 64 << 20;
const SMALL_BYTES: usize = 64 << 10;
/// Minimum size of the buffer that small messages share. A retained message keeps its whole buffer alive,
/// which is at most twice [`SMALL_BYTES`].
const SHARED_BYTES: usize = 4 << 10;

/// Error for bytes that are not a valid message in this encoding version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The message is empty.
    #[error("empty message")]
    Empty,
    /// The message was written with a different encoding version.
    #[error("message has protocol version {found}, but this node supports version {VERSION}")]
    Version {
        /// Version byte of the message.
        found: u8,
    },
    /// The bytes are not a value of the expected type, or decoding them would exceed the allocation limit.
    #[error("malformed message: {0}")]
    Malformed(String),
    /// The message has extra bytes after the encoded value.
    #[error("{extra} unexpected bytes after the end of the message")]
    Trailing {
        /// Number of extra bytes.
        extra: usize,
    },
}

impl From<DecodeError> for CodecError {
    #[cold]
    fn from(error: DecodeError) -> CodecError {
        CodecError::Malformed(error.to_string())
    }
}

/// Serialises a value into a message.
///
/// # Panics
///
/// Panics if the type's `Serialize` implementation fails. That would be a bug; no protocol type fails.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Bytes {
    encode_with(|out| append(out, value))
}

/// Appends a value to a message.
///
/// # Panics
///
/// Panics in the same case as [`encode`].
pub fn append<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    bincode::serde::encode_into_std_write(value, &mut MessageWriter(out), bincode::config::standard())
        .expect("writing to memory cannot fail, and the protocol's types serialise");
}

/// Returns a message of the version byte and what `write` appends to it.
#[inline]
pub fn encode_with(write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = SCRATCH.take();
    out.clear();
    out.push(VERSION);
    write(&mut out);
    into_message(out)
}

fn into_message(out: Vec<u8>) -> Bytes {
    // A large message takes the buffer with it. Small ones are copied, so that many share one allocation.
    if out.len() > SMALL_BYTES {
        return Bytes::from(out);
    }
    let bytes = SHARED.with_borrow_mut(|shared| {
        if shared.capacity() < out.len() {
            shared.reserve(out.len().max(SHARED_BYTES));
        }
        shared.extend_from_slice(&out);
        shared.split().freeze()
    });
    SCRATCH.set(out);
    bytes
}

/// Reserves space for a large field, with room after it. The next small one would otherwise double the buffer and copy it.
#[inline]
pub fn reserve_field(out: &mut Vec<u8>, bytes: usize) {
    if bytes > SMALL_BYTES {
        out.reserve(bytes + SHARED_BYTES);
    }
}

/// Writer that [reserves](reserve_field) the space for each field.
struct MessageWriter<'a>(&'a mut Vec<u8>);

impl io::Write for MessageWriter<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        reserve_field(self.0, bytes.len());
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

thread_local! {
    /// Buffer in which messages are serialised before their length is known. A large message takes ownership
    /// of it.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    /// Buffer that small messages are split from. By the time it is full, earlier messages have usually been
    /// sent and dropped, so its memory is reused.
    static SHARED: RefCell<BytesMut> = RefCell::default();
}

/// Deserialises a message written by [`encode`]. Never panics, and its allocations are limited according to
/// the input size. A large record references `bytes`.
///
/// # Errors
///
/// Fails if the message is empty, has another version, is malformed, or has trailing bytes.
pub fn decode<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, CodecError> {
    decode_rest(bytes, &open(bytes)?)
}

/// Returns a reader of what follows the version byte of a message.
///
/// # Errors
///
/// Fails if the message is empty or has another version.
#[inline]
pub fn open(message: &Bytes) -> Result<ByteReader<'_>, CodecError> {
    let mut reader = ByteReader::new(message);
    match reader.u8("version") {
        Ok(VERSION) => Ok(reader),
        Ok(found) => Err(CodecError::Version { found }),
        Err(_) => Err(CodecError::Empty),
    }
}

/// Like [`decode`], for the part of a message that its `reader` has not read.
///
/// # Errors
///
/// Fails if that part is truncated or malformed, or has trailing bytes.
pub fn decode_rest<T: DeserializeOwned>(message: &Bytes, reader: &ByteReader<'_>) -> Result<T, CodecError> {
    let body = &message[message.len() - reader.remaining()..];
    let standard = bincode::config::standard();
    // bincode's limit is a const generic, so choose between fixed tiers by input size.
    let decoded = with_shared_input(message, || {
        if body.len() <= SMALL_BYTES {
            bincode::serde::decode_from_slice(body, standard.with_limit::<SMALL_LIMIT>())
        } else if body.len() <= LARGE_BYTES {
            bincode::serde::decode_from_slice(body, standard.with_limit::<LARGE_LIMIT>())
        } else {
            bincode::serde::decode_from_slice(body, standard.with_limit::<HUGE_LIMIT>())
        }
    });

    let (value, used): (T, usize) = decoded.map_err(|error| CodecError::Malformed(error.to_string()))?;
    match body.len() - used {
        0 => Ok(value),
        extra => Err(CodecError::Trailing { extra }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;

    #[derive(Serialize, Deserialize, Debug, PartialEq, Clone)]
    enum SampleMessage {
        Ping,
        Put { key: Bytes, layout: u64, ttl_s: Option<u32>, tags: Vec<(u8, String)> },
    }

    fn put() -> SampleMessage {
        SampleMessage::Put {
            key: Bytes::from_static(b"alice"),
            layout: 300,
            ttl_s: Some(7),
            tags: vec![(1, "x".into()), (2, "yz".into())],
        }
    }

    #[test]
    fn golden_bytes() {
        assert_eq!(encode(&SampleMessage::Ping).as_ref(), [6, 0]);
        let expected =
            [6, 1, 5, b'a', b'l', b'i', b'c', b'e', 251, 0x2c, 0x01, 1, 7, 2, 1, 1, b'x', 2, 2, b'y', b'z'];
        assert_eq!(encode(&put()).as_ref(), expected);
        assert_eq!(decode::<SampleMessage>(&Bytes::copy_from_slice(&expected)), Ok(put()));
    }

    #[test]
    fn invalid_messages_are_rejected() {
        let check = |bytes: &[u8]| decode::<SampleMessage>(&Bytes::copy_from_slice(bytes));
        assert_eq!(check(&[]), Err(CodecError::Empty));
        assert_eq!(check(&[5, 0]), Err(CodecError::Version { found: 5 }));
        assert_eq!(check(&[VERSION, 0, 0]), Err(CodecError::Trailing { extra: 1 }));
        assert!(matches!(check(&[VERSION, 9]), Err(CodecError::Malformed(_))));
        assert!(matches!(check(&[VERSION, 1, 5, b'a']), Err(CodecError::Malformed(_))));
        // A length prefix of 2^60 bytes is rejected before any memory is allocated.
        let huge = [VERSION, 1, 253, 0, 0, 0, 0, 0, 0, 0, 0x10];
        assert!(matches!(check(&huge), Err(CodecError::Malformed(_))));
    }

    #[test]
    fn large_messages_pass() {
        for bytes in [20 << 20, LARGE_LIMIT + 1] {
            let value = Bytes::from(vec![0; bytes]);
            assert!(decode::<Bytes>(&encode(&value)) == Ok(value), "{bytes} bytes");
        }
    }

    #[test]
    fn large_record_references_its_message() {
        let record = dunlin_types::RecordBytes::new(vec![1; 1 << 20].into());
        let message = encode(&record);
        let decoded: dunlin_types::RecordBytes = decode(&message).unwrap();
        assert!(decoded == record && message.as_ptr_range().contains(&decoded.as_slice().as_ptr()));
    }

    #[test]
    fn field_after_a_large_one_does_not_double_the_buffer() {
        let message = BytesMut::from(encode(&(Bytes::from(vec![0; 1 << 20]), Some(7u8))));
        assert!(message.capacity() <= message.len() + SHARED_BYTES);
    }

    proptest! {
        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut message = vec![VERSION];
            message.extend(bytes);
            let _ = decode::<SampleMessage>(&Bytes::from(message));
        }
    }
}
