//! Keys and their tokens on the ring.

use crate::ids::TableId;
use crate::limits;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher24;
use std::fmt;
use std::hash::Hasher;

/// Key of a record: 1 to 65535 bytes. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Bytes")]
pub struct Key(Bytes);

/// Error for a key that is empty or too long.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("key length must be 1 to {} bytes, got {length}", limits::KEY_BYTES_MAX)]
pub struct KeyLengthError {
    /// Length of the rejected key, in bytes.
    pub length: usize,
}

impl Key {
    /// Creates a key from its bytes.
    ///
    /// # Errors
    ///
    /// Fails if the key is empty or longer than [`limits::KEY_BYTES_MAX`].
    pub fn new(bytes: impl Into<Bytes>) -> Result<Key, KeyLengthError> {
        let bytes = bytes.into();
        if bytes.is_empty() || bytes.len() > limits::KEY_BYTES_MAX {
            return Err(KeyLengthError { length: bytes.len() });
        }
        Ok(Key(bytes))
    }

    /// Returns the key as a byte slice.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns a copy with its own buffer. A clone may keep a whole statement or page in memory.
    pub fn detached(&self) -> Key {
        Key(Bytes::copy_from_slice(&self.0))
    }

    /// Returns the key's reference-counted buffer.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl TryFrom<Bytes> for Key {
    type Error = KeyLengthError;
    fn try_from(bytes: Bytes) -> Result<Key, KeyLengthError> {
        Key::new(bytes)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

/// Position on the token ring, which spans the full `u64` range.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Token(pub u64);

/// Place of a record in a table. Replicas store, scan and compare records in the order of their positions.
pub type Position = (Token, Key);

impl Token {
    /// Returns the token in Cassandra's signed form, which starts at -2^63 and preserves order.
    pub fn signed(self) -> i64 {
        (self.0 ^ 1 << 63).cast_signed()
    }
}

/// Storage location of a record on a replica. Sorts in storage order (table, token, key) and is serialised as
/// those three fields.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct KeyAddress<K = Key> {
    /// Table that contains the key.
    pub table: TableId,
    /// The key's token on the ring.
    pub token: Token,
    /// Key bytes, owned or borrowed.
    pub key: K,
}

/// A [`KeyAddress`] that borrows its key.
pub type KeyRef<'a> = KeyAddress<&'a [u8]>;

impl KeyAddress {
    /// Returns this address with the key borrowed.
    pub fn borrowed(&self) -> KeyRef<'_> {
        KeyRef::new(self.table, self.token, &self.key)
    }
}

impl<'a> KeyRef<'a> {
    /// Creates a borrowed address from a [`Key`] or raw key bytes.
    pub fn new(table: TableId, token: Token, key: &'a (impl AsRef<[u8]> + ?Sized)) -> KeyRef<'a> {
        KeyAddress { table, token, key: key.as_ref() }
    }

    /// Returns this address with a copy of the key.
    pub fn copied(self) -> KeyAddress<Vec<u8>> {
        KeyAddress { table: self.table, token: self.token, key: self.key.to_vec() }
    }
}

/// The cluster's 128-bit hash key for the partitioner. It is generated randomly at cluster bootstrap and
/// stored with the ring, so an outsider cannot craft keys that all map to one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionerKey(pub [u8; 16]);

impl PartitionerKey {
    /// Computes a key's token: the 64-bit `SipHash-2-4` (Aumasson, Bernstein 2012) of the key's bytes only.
    pub fn token(&self, key: &(impl AsRef<[u8]> + ?Sized)) -> Token {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        hasher.write(key.as_ref());
        Token(hasher.finish())
    }
}

/// Inclusive token range from `first` to `last`. It never wraps: a range that crosses the end of the ring is
/// represented as two ranges.
#[derive(Clone, Copy, PartialEq, Hash, Eq, Debug, Serialize, Deserialize)]
pub struct TokenRange {
    /// Lowest token in the range.
    pub first: Token,
    /// Highest token in the range.
    pub last: Token,
}

impl TokenRange {
    /// The range that covers the whole ring.
    pub const ALL: TokenRange = TokenRange { first: Token(0), last: Token(u64::MAX) };

    /// Returns the range that contains only `token`.
    pub const fn single(token: Token) -> TokenRange {
        TokenRange { first: token, last: token }
    }

    /// Returns whether `token` is within the range.
    pub fn contains(&self, token: Token) -> bool {
        self.first <= token && token <= self.last
    }
}
