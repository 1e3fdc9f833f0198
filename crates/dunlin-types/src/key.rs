//! Where: keys, and their tokens on the ring.

use crate::limits;
use crate::schema::TableId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher24;
use std::fmt;
use std::hash::Hasher;

/// The bytes of a key: 1..=65535 of them. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(try_from = "Bytes")]
pub struct Key(Bytes);

/// A key of no bytes, or of too many.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("a key is 1 to {} bytes long, this one has {length}", limits::KEY_BYTES_MAX)]
pub struct KeyLength {
    /// Bytes given.
    pub length: usize,
}

impl Key {
    /// Takes the bytes of a key. Error: empty, or longer than [`limits::KEY_BYTES_MAX`].
    pub fn new(bytes: impl Into<Bytes>) -> Result<Key, KeyLength> {
        let bytes = bytes.into();
        if bytes.is_empty() || bytes.len() > limits::KEY_BYTES_MAX {
            return Err(KeyLength { length: bytes.len() });
        }
        Ok(Key(bytes))
    }

    /// The bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The bytes, shared.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// As its bytes, without the clone that a conversion would take.
impl Serialize for Key {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl TryFrom<Bytes> for Key {
    type Error = KeyLength;
    fn try_from(bytes: Bytes) -> Result<Key, KeyLength> {
        Key::new(bytes)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

/// A point of the ring, which is the full circle of `u64`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Token(pub u64);

/// Where a copy keeps a key's record. Ordered as copies are: by table, token and key. Travels as its three fields do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct KeyAddress<K = Key> {
    /// The table.
    pub table: TableId,
    /// The key's place on the ring.
    pub token: Token,
    /// The key.
    pub key: K,
}

/// A [`KeyAddress`] whose key is lent.
pub type KeyRef<'a> = KeyAddress<&'a [u8]>;

impl KeyAddress {
    /// The same, lent.
    pub fn lend(&self) -> KeyRef<'_> {
        KeyRef::new(self.table, self.token, &self.key)
    }
}

impl<'a> KeyRef<'a> {
    /// Of a [`Key`], or of a key's bytes.
    pub fn new(table: TableId, token: Token, key: &'a (impl AsRef<[u8]> + ?Sized)) -> KeyRef<'a> {
        KeyAddress { table, token, key: key.as_ref() }
    }
}

/// The cluster's 128-bit key of the partitioner: drawn at founding, part of every layout, so that
/// nobody outside can aim keys at one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionerKey(pub [u8; 16]);

impl PartitionerKey {
    /// `SipHash-2-4` (Aumasson, Bernstein 2012; 64-bit) of the key's bytes alone.
    pub fn token(&self, key: &Key) -> Token {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        hasher.write(key.as_bytes());
        Token(hasher.finish())
    }
}

/// Tokens from `first` to `last`, both included; never wraps (a range over the top of the circle is two).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenRange {
    /// The lowest token.
    pub first: Token,
    /// The highest token.
    pub last: Token,
}

impl TokenRange {
    /// Every token.
    pub const ALL: TokenRange = TokenRange { first: Token(0), last: Token(u64::MAX) };

    /// Whether the token lies in the range.
    pub fn contains(&self, token: Token) -> bool {
        self.first <= token && token <= self.last
    }
}
