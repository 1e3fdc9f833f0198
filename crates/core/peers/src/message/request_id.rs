//! Request ids as replicas get them: a hash of the client's id, and a fingerprint of what the write changes.
//!
//! An id without a fingerprint, as data format 6 has saved it, matches the same id with any fingerprint.

use xxhash_rust::xxh3::xxh3_64;

/// Id of one write, identical in all its retries: the client's own, or an encoded [`FingerprintedId`].
pub type RequestId = [u8; 16];

/// Bytes 8 and 9 of an encoded [`FingerprintedId`]. No standard UUID has them, because they name a reserved variant.
const MARKER: [u8; 2] = [0xE7, 0x5D];

/// Bit of a fingerprint that is always set.
const KNOWN: u64 = 1;
/// Bit of a fingerprint that is set if the id was derived from a driver's timestamp.
const DERIVED: u64 = 2;

/// Hash of what a write changes. Zero stands for unknown contents.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct WriteFingerprint([u8; 6]);

impl WriteFingerprint {
    /// Returns whether two writes may be the same.
    pub fn matches(self, other: WriteFingerprint) -> bool {
        self == other || [self, other].contains(&WriteFingerprint::default())
    }

    /// Returns whether the id was derived from a driver's timestamp. Different writes may then share it.
    pub fn is_derived(self) -> bool {
        u64::from(self.0[0]) & DERIVED != 0
    }
}

/// The parts of a [`RequestId`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FingerprintedId {
    /// Hash of the client's id.
    pub client_id: u64,
    /// Fingerprint of the write.
    pub fingerprint: WriteFingerprint,
}

impl FingerprintedId {
    /// Combines an id with the hash of its write. `driver` is the hash of the client, if the id was derived from its
    /// timestamp.
    pub fn new(id: RequestId, contents: u64, driver: Option<u64>) -> FingerprintedId {
        let bits = driver.map_or(contents & !DERIVED, |driver| (contents ^ driver) | DERIVED);
        let [fingerprint @ .., _, _] = (bits | KNOWN).to_le_bytes();
        FingerprintedId { client_id: xxh3_64(&id), fingerprint: WriteFingerprint(fingerprint) }
    }

    /// Splits an id. That of a client has no fingerprint.
    pub fn decode(id: RequestId) -> FingerprintedId {
        match id {
            [hash @ .., first, second, a, b, c, d, e, f] if [first, second] == MARKER => FingerprintedId {
                client_id: u64::from_le_bytes(hash),
                fingerprint: WriteFingerprint([a, b, c, d, e, f]),
            },
            _ => FingerprintedId { client_id: xxh3_64(&id), fingerprint: WriteFingerprint::default() },
        }
    }

    /// Returns the id that is sent and saved.
    pub fn encode(self) -> RequestId {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.client_id.to_le_bytes());
        id[8..10].copy_from_slice(&MARKER);
        id[10..].copy_from_slice(&self.fingerprint.0);
        id
    }
}
