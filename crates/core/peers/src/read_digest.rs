//! The digest by which a read finds out whether replicas have the same record.
//!
//! It is a 128-bit XXH3 hash, like the digests of scans and the labels of Merkle trees. Its seed is derived from the
//! cluster's secret, and no client sees a digest, so clients cannot search for records with equal ones. Repair, on which
//! purging depends, compares [BLAKE3 hashes](RecordBytes::digest) instead.

use dunlin_types::record::raw::without_long_siblings;
use dunlin_types::{PartitionerKey, RecordBytes};
use xxhash_rust::xxh3::Xxh3;

/// Size in bytes from which a sibling counts with its dot, times and size alone, so that a read hashes no large value.
const LONG_SIBLING_BYTES: usize = 4 << 10;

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
        let mut hasher = Xxh3::with_seed(self.0.token("digests of reads").0);
        without_long_siblings(record.as_slice(), LONG_SIBLING_BYTES, |part| hasher.update(part));
        hasher.digest128().to_le_bytes()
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

    #[test]
    fn long_sibling_counts_with_its_dot_and_size() {
        use dunlin_types::record::SiblingSet;
        use dunlin_types::{Actor, Context, Dot, Generation, HostId, Micros, Record, RecordValue};
        let digest = |siblings: &[(u64, Vec<u8>)]| {
            let mut set = SiblingSet::default();
            for (counter, row) in siblings {
                let actor = Actor { host: HostId([1; 16]), generation: Generation(1) };
                let value = RecordValue { written: Micros(1), expires: None, data: Some(row.clone().into()) };
                set.merge(&SiblingSet::detached(&Context::new(), Dot { actor, counter: *counter }, value));
            }
            ReadHasher::default().digest(&RecordBytes::from_record(&Record::Siblings(set)))
        };
        let long = |byte| vec![byte; LONG_SIBLING_BYTES];
        let both = digest(&[(1, long(1)), (3, vec![1; 10])]);
        assert_eq!(both, digest(&[(1, long(2)), (3, vec![1; 10])]));

        assert_ne!(both, digest(&[(1, long(1)), (3, vec![2; 10])]));
        assert_ne!(both, digest(&[(1, vec![1; LONG_SIBLING_BYTES + 1]), (3, vec![1; 10])]));
        assert_ne!(digest(&[(1, long(1))]), digest(&[(2, long(1))]));
    }
}
