//! The digest by which a read finds out whether replicas have the same record.
//!
//! It is a 128-bit XXH3 hash, like the digests of scans and the labels of Merkle trees. Its seed is derived from the
//! cluster's secret, and no client sees a digest, so clients cannot search for records with equal ones. Repair, on which
//! purging depends, compares [BLAKE3 hashes](RecordBytes::digest) instead.

use dunlin_types::{PartitionerKey, RecordBytes};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// Computes the digests of reads, with the same results on all nodes of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct ReadHasher(PartitionerKey);

impl ReadHasher {
    /// Creates the hasher of the cluster that has this secret.
    pub fn new(secret: PartitionerKey) -> ReadHasher {
        ReadHasher(secret)
    }

    /// Returns the digest of a record.
    pub fn digest(&self, record: &RecordBytes) -> [u8; 16] {
        xxh3_128_with_seed(record.as_slice(), self.0.token("digests of reads").0).to_le_bytes()
    }
}

/// The hasher of a node that does not know its cluster yet, and therefore serves no read.
impl Default for ReadHasher {
    fn default() -> ReadHasher {
        ReadHasher(PartitionerKey([0; 16]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn digest_depends_on_the_secret_and_on_every_byte() {
        let digest = |secret, bytes: Vec<u8>| {
            ReadHasher::new(PartitionerKey([secret; 16])).digest(&RecordBytes::new(bytes.into()))
        };
        let changed = |at| (0..2000).map(|other| u8::from(other == at)).collect();
        let mut digests: BTreeSet<_> = (0..2000).map(|at| digest(1, changed(at))).collect();
        digests.extend([digest(1, vec![0; 2000]), digest(1, vec![0; 2001]), digest(2, vec![0; 2000])]);
        assert_eq!(digests.len(), 2003);
        assert!(digests.contains(&digest(2, vec![0; 2000])));
    }
}
