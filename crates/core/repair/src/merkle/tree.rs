//! Additive Merkle trees over a token range (Merkle 1987; used as in DeCandia et al. 2007, section 4.7).
//!
//! A record's hash is BLAKE3 keyed with a cluster secret, and a node is the sum, modulo 2^128, of the hashes
//! of all records below it (an additive set hash; Clarke et al. 2003). A parent is thus the sum of its
//! children: trees of different depths can be compared, and a changed leaf can be replaced without reading
//! its neighbours. Without the secret, an attacker cannot choose records whose sums collide.
//!
//! Replicas first compare trees of [labels](super::tree_cache), which add up in the same way.
//!
//! Records are stored in token order, so each leaf is a contiguous slice of the range.

use dunlin_peers::message::repair::RepairDigest;
use dunlin_types::{Key, PartitionerKey, Token, TokenRange};
use std::ops::Add;

/// Key derivation context for record hashes.
const RECORDS: &str = "dunlin 2026 merkle tree: records";
/// Key derivation context for the hashes of writes in labels.
const LABELS: &str = "dunlin 2026 merkle tree: labels";
/// Key derivation context for chunk boundaries.
const BOUNDARIES: &str = "dunlin 2026 merkle tree: chunk boundaries";

/// Base-2 logarithm of the maximum number of leaves in a tree.
pub const LEAVES_LOG2_MAX: u8 = 14;
/// Target number of records per leaf.
pub const LEAF_RECORDS: u64 = 16;

/// Sum of the hashes of a set of records, modulo 2^128; zero for the empty set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HashSum(u128);

impl HashSum {
    /// Returns the sum that has `digest` as its wire format.
    pub fn from_digest(digest: RepairDigest) -> HashSum {
        HashSum(u128::from_be_bytes(digest))
    }

    /// Returns the sum in its wire format.
    pub fn digest(self) -> RepairDigest {
        self.0.to_be_bytes()
    }
}

impl Add for HashSum {
    type Output = HashSum;
    fn add(self, other: HashSum) -> HashSum {
        HashSum(self.0.wrapping_add(other.0))
    }
}

/// Keyed record hasher that gives the same results on all nodes of a cluster.
#[derive(Clone)]
pub struct RecordHasher {
    records: [u8; 32],
    boundaries: [u8; 32],
    /// Seed of the hashes of writes in labels.
    pub label_seed: u64,
}

impl RecordHasher {
    /// Derives the hasher from the cluster's partitioner key.
    pub fn new(partitioner: PartitionerKey) -> RecordHasher {
        let [records, boundaries, labels] =
            [RECORDS, BOUNDARIES, LABELS].map(|context| blake3::derive_key(context, &partitioner.0));
        RecordHasher { records, boundaries, label_seed: u64::from_le_bytes(labels.as_chunks().0[0]) }
    }

    /// Returns the hash of a record; `digest` is [`dunlin_types::RecordBytes::digest`].
    pub fn hash(&self, token: Token, key: &Key, digest: RepairDigest) -> HashSum {
        let mut hasher = blake3::Hasher::new_keyed(&self.records);
        hasher.update(&token.0.to_be_bytes());
        hasher.update(&digest);
        hasher.update(key.as_bytes());
        HashSum(u128::from_be_bytes(truncate_hash(hasher.finalize())))
    }

    /// Returns the number of zero bits in which a key's hash ends, which decides whether the key ends a chunk.
    pub(crate) fn boundary_zeros(&self, key: &Key) -> u32 {
        u128::from_be_bytes(truncate_hash(blake3::keyed_hash(&self.boundaries, key.as_bytes())))
            .trailing_zeros()
    }
}

/// Immutable Merkle tree of a token range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MerkleTree {
    range: TokenRange,
    leaves_log2: u8,
    /// Nodes in level order: node `i` of level `l` is at index `2^l - 1 + i`.
    nodes: Vec<HashSum>,
}

impl MerkleTree {
    /// Builds a tree from its leaves, given in token order.
    ///
    /// # Panics
    ///
    /// Panics if the number of leaves is not a power of two.
    #[expect(clippy::cast_possible_truncation, reason = "a logarithm is below 256")]
    pub fn fold(range: TokenRange, leaves: &[HashSum]) -> MerkleTree {
        assert!(leaves.len().is_power_of_two(), "the number of Merkle tree leaves must be a power of two");
        let count = leaves.len();
        let mut nodes = vec![HashSum::default(); 2 * count - 1];
        nodes[count - 1..].copy_from_slice(leaves);
        for i in (0..count - 1).rev() {
            nodes[i] = nodes[2 * i + 1] + nodes[2 * i + 2];
        }
        MerkleTree { range, leaves_log2: count.trailing_zeros() as u8, nodes }
    }

    /// Returns the root digest.
    pub fn root(&self) -> RepairDigest {
        self.nodes[0].digest()
    }

    /// Returns the base-2 logarithm of the number of leaves.
    pub fn leaves_log2(&self) -> u8 {
        self.leaves_log2
    }

    /// Returns the digest of node `index` at `level` (0 is the root), or `None` if the tree has no such node.
    pub fn node(&self, level: u8, index: u32) -> Option<RepairDigest> {
        if level > self.leaves_log2 || index >> level != 0 {
            return None;
        }
        self.nodes.get((1usize << level) - 1 + index as usize).map(|sum| sum.digest())
    }

    /// Returns the token range covered by node `index` at `level`.
    pub fn slice(&self, level: u8, index: u32) -> TokenRange {
        slice(self.range, level, index)
    }
}

/// Returns the tree depth for a range with about `records` records and `leaf_records` records per leaf.
#[expect(clippy::cast_possible_truncation, reason = "a logarithm is below 256")]
pub fn leaves_log2_for(range: TokenRange, records: u64, leaf_records: u64) -> u8 {
    let leaves = records.div_ceil(leaf_records).clamp(1, 1 << LEAVES_LOG2_MAX).next_power_of_two();
    (leaves.trailing_zeros() as u8).min(leaves_log2_max(range))
}

/// Returns the maximum tree depth for a range, such that every leaf covers at least one token.
#[expect(clippy::cast_possible_truncation, reason = "a logarithm is below 256")]
pub fn leaves_log2_max(range: TokenRange) -> u8 {
    let bits = (length(range).ilog2()) as u8;
    bits.min(LEAVES_LOG2_MAX)
}

fn length(range: TokenRange) -> u128 {
    u128::from(range.last.0.saturating_sub(range.first.0)) + 1
}

/// Returns slice `index` of the `2^level` slices of a range. The slices of one level partition the range, and
/// the next level splits each of them in two.
pub fn slice(range: TokenRange, level: u8, index: u32) -> TokenRange {
    let start = |index: u32| (length(range) * u128::from(index)).div_ceil(1 << level);
    let token = |offset: u128| {
        Token(range.first.0 + u64::try_from(offset).expect("a slice offset is within the range"))
    };
    TokenRange { first: token(start(index)), last: token(start(index + 1) - 1) }
}

/// Returns the index of the leaf containing `token`, which must be in `range`.
#[expect(clippy::cast_possible_truncation, reason = "less than the number of leaves")]
pub fn leaf_of(range: TokenRange, leaves_log2: u8, token: Token) -> u32 {
    let offset = u128::from(token.0 - range.first.0);
    ((offset << leaves_log2) / length(range)) as u32
}

fn truncate_hash(hash: blake3::Hash) -> [u8; 16] {
    hash.as_bytes()[..16].try_into().expect("a BLAKE3 hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn range(first: u64, last: u64) -> TokenRange {
        TokenRange { first: Token(first), last: Token(last) }
    }

    fn tree(range: TokenRange, leaves_log2: u8, records: &BTreeMap<u64, u8>) -> MerkleTree {
        let hasher = RecordHasher::new(PartitionerKey([7; 16]));
        let mut leaves = vec![HashSum::default(); 1 << leaves_log2];
        for (&token, &value) in records {
            let leaf = &mut leaves[leaf_of(range, leaves_log2, Token(token)) as usize];
            *leaf = *leaf
                + hasher.hash(Token(token), &Key::new(token.to_be_bytes().to_vec()).unwrap(), [value; 16]);
        }
        MerkleTree::fold(range, &leaves)
    }

    #[test]
    fn slices_partition_a_range_exactly() {
        let vnode = 1u64 << 56;
        for r in [
            range(0, u64::MAX),
            range(vnode, 2 * vnode - 1),
            range(5, 5),
            range(10, 16),
            range(u64::MAX, u64::MAX),
        ] {
            for level in 0..=leaves_log2_max(r).min(6) {
                let mut next = u128::from(r.first.0);
                for index in 0..1u32 << level {
                    let s = slice(r, level, index);
                    assert_eq!(u128::from(s.first.0), next);
                    assert!(s.first <= s.last);
                    assert_eq!(leaf_of(r, level, s.first), index);
                    assert_eq!(leaf_of(r, level, s.last), index);
                    if level < leaves_log2_max(r).min(6) {
                        let (left, right) =
                            (slice(r, level + 1, 2 * index), slice(r, level + 1, 2 * index + 1));
                        assert_eq!((left.first, right.last), (s.first, s.last));
                    }
                    next = u128::from(s.last.0) + 1;
                }
                assert_eq!(next, u128::from(r.last.0) + 1);
            }
        }
    }

    #[test]
    fn leaf_count_scales_with_record_count() {
        let r = range(0, u64::MAX);
        for (records, expected) in
            [(0, 0), (1, 0), (16, 0), (17, 1), (32, 1), (33, 2), (1 << 20, 14), (u64::MAX / 32, 14)]
        {
            assert_eq!(leaves_log2_for(r, records, 16), expected, "{records} records");
        }
        assert_eq!(leaves_log2_for(range(8, 11), 1 << 20, 16), 2);
        assert_eq!(leaves_log2_for(r, 1 << 12, 64), 6);
    }

    #[test]
    fn record_hashes_differ_between_clusters() {
        let hash = |secret| {
            RecordHasher::new(PartitionerKey([secret; 16])).hash(Token(1), &Key::new("k").unwrap(), [3; 16])
        };
        assert_eq!(hash(1), hash(1));
        assert_ne!(hash(1), hash(2));
        assert_ne!(hash(1), HashSum::default());
        let empty = tree(range(0, 255), 4, &BTreeMap::new());
        assert_eq!(empty.root(), HashSum::default().digest());
        assert_eq!((empty.node(0, 1), empty.node(5, 0)), (None, None));
    }

    proptest! {
        #[test]
        fn trees_of_any_depths_differ_in_exactly_the_slices_whose_records_differ(
            mine in prop::collection::btree_map(0u64..1000, 0u8..3, 0..60),
            theirs in prop::collection::btree_map(0u64..1000, 0u8..3, 0..60),
            my_depth in 0u8..8,
            their_depth in 0u8..8,
        ) {
            let r = range(0, 999);
            let (a, b) = (tree(r, my_depth, &mine), tree(r, their_depth, &theirs));
            for level in 0..=my_depth.min(their_depth) {
                for index in 0..1u32 << level {
                    let s = a.slice(level, index);
                    let part = |m: &BTreeMap<u64, u8>| {
                        m.range(s.first.0..=s.last.0).map(|(t, v)| (*t, *v)).collect::<Vec<_>>()
                    };
                    prop_assert_eq!(a.node(level, index) == b.node(level, index), part(&mine) == part(&theirs));
                }
            }
            prop_assert_eq!(a.root() == b.root(), mine == theirs);
        }
    }
}
