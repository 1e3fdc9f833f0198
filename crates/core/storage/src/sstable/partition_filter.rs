//! The Bloom filter of the partition keys in a run of data blocks.
//!
//! A partition is normally represented by its token, so a lookup hashes no key. Clients can craft keys with any token,
//! however. The filter therefore lists the tokens that several partitions share, and has those partitions by the
//! SipHash of their keys as well. Both hashes depend on a secret that is stored with the filter.

use super::filter::{Filter, FilterHash};
use crate::members::split_member;
use bytes::Bytes;
use dunlin_types::codec::stable;
use dunlin_types::partition::key::TOMBSTONES;
use dunlin_types::{PartitionerKey, Record, Token};

/// Returns the prefix of a key that has the form of a record in a partition, and otherwise the key. A composite
/// partition key has the form of a key of range tombstones, so the caller must decide between the two.
#[inline]
fn partition_of(key: &[u8], is_range_tombstones: bool) -> &[u8] {
    match split_member(key) {
        Some((prefix, [kind, ..])) if *kind != TOMBSTONES || is_range_tombstones => prefix,
        _ => key,
    }
}

#[inline]
#[expect(clippy::cast_possible_truncation, reason = "takes the low bits")]
fn token_hash(secret: PartitionerKey, token: Token) -> FilterHash {
    FilterHash::new(Token(token.0 ^ u128::from_le_bytes(secret.0) as u64))
}

fn partition_hash(secret: PartitionerKey, partition: &[u8]) -> FilterHash {
    FilterHash::new(secret.token(partition))
}

/// Filter that identifies tokens and keys which are definitely not in a run of data blocks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct PartitionFilter {
    secret: PartitionerKey,
    /// Tokens with more than one partition, in ascending order.
    shared_tokens: Vec<Token>,
    filter: Filter,
}

impl PartitionFilter {
    /// Returns `false` if no entry has `token`, or none is in the partition of `key`, which may be a prefix.
    #[inline]
    pub(super) fn may_contain(&self, token: Token, key: Option<&[u8]>) -> bool {
        let has = |partition: &[u8]| self.filter.may_contain(partition_hash(self.secret, partition));
        self.filter.may_contain(token_hash(self.secret, token))
            && key.filter(|_| self.shared_tokens.binary_search(&token).is_ok()).is_none_or(|key| {
                let (first, second) = (partition_of(key, false), partition_of(key, true));
                has(first) || (first.len() != second.len() && has(second))
            })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.filter.bytes() + size_of_val(&self.shared_tokens[..]) as u64
    }

    /// Encodes the secret, the shared tokens and the Bloom filter.
    pub(super) fn encode(&self) -> Vec<u8> {
        stable::encode(&(self.secret, &self.shared_tokens, Bytes::from(self.filter.encode())))
    }

    /// Decodes a filter. Returns `None` if it is malformed.
    pub(super) fn decode(bytes: &[u8]) -> Option<PartitionFilter> {
        let (secret, shared_tokens, filter): (_, Vec<Token>, &[u8]) = stable::decode(bytes, "filter").ok()?;
        let filter = Filter::decode(filter)?;
        shared_tokens.is_sorted().then_some(PartitionFilter { secret, shared_tokens, filter })
    }
}

/// Builder of a [`PartitionFilter`], which takes entries in (token, key) order.
pub(super) struct PartitionFilterBuilder {
    secret: PartitionerKey,
    shared_tokens: Vec<Token>,
    hashes: Vec<FilterHash>,
    last_token: Option<Token>,
    last_partition: Vec<u8>,
}

impl PartitionFilterBuilder {
    pub(super) fn new(secret: [u8; 16]) -> PartitionFilterBuilder {
        let (shared_tokens, hashes, last_token, last_partition) = Default::default();
        let secret = PartitionerKey(secret);
        PartitionFilterBuilder { secret, shared_tokens, hashes, last_token, last_partition }
    }

    #[inline]
    pub(super) fn add(&mut self, token: Token, key: &[u8], record: &[u8]) {
        let partition = partition_of(key, Record::is_range_tombstones(record));
        if self.last_token.replace(token) != Some(token) {
            self.hashes.push(token_hash(self.secret, token));
        } else if *partition == *self.last_partition {
            return;
        } else {
            if self.shared_tokens.last() != Some(&token) {
                self.shared_tokens.push(token);
                self.hashes.push(partition_hash(self.secret, &self.last_partition));
            }
            self.hashes.push(partition_hash(self.secret, partition));
        }
        partition.clone_into(&mut self.last_partition);
    }

    /// Returns the approximate size of the filter so far, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.hashes.len() * 2 + size_of_val(&self.shared_tokens[..])
    }

    /// Returns the filter for entries whose data blocks occupy `stored` bytes.
    pub(super) fn build(&self, stored: u64) -> PartitionFilter {
        let filter = Filter::build(&self.hashes, stored);
        debug_assert!(
            self.hashes.iter().all(|hash| filter.may_contain(*hash)),
            "a filter hides no stored key"
        );
        PartitionFilter { secret: self.secret, shared_tokens: self.shared_tokens.clone(), filter }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::partition::key::ROW;

    const TOKEN: Token = Token(42);

    fn build(keys: impl Iterator<Item = Vec<u8>>, kind: u8) -> PartitionFilter {
        let mut builder = PartitionFilterBuilder::new([7; 16]);
        for key in keys {
            builder.add(TOKEN, &key, &[kind]);
        }
        PartitionFilter::decode(&builder.build(u64::MAX).encode()).unwrap()
    }

    #[test]
    fn partitions_of_one_token_are_told_apart() {
        let forms: [(&[u8], &[u8], u8); 4] = [
            (b"plain", b"", Record::LATEST),
            // A composite partition key, of which only the second column varies.
            (&[0, 1, b'a', 0, 0, 2], &[0], Record::LATEST),
            (&[0, 2], &[ROW, 9], Record::LATEST),
            (&[0, 2], &[TOMBSTONES, 9], Record::RANGE_TOMBSTONES),
        ];
        for (start, end, kind) in forms {
            let key = |n: u16| [start, &n.to_be_bytes(), end].concat();
            let filter = build((0..1000).map(key), kind);
            let passes = |n: &u16| filter.may_contain(TOKEN, Some(&key(*n)));
            assert_eq!((0..1000).filter(passes).count(), 1000);
            assert!((1000..2000).filter(passes).count() < 20, "{start:?} {end:?}");
            assert!(filter.may_contain(TOKEN, None));
            if start == [0, 2] {
                assert!(filter.may_contain(TOKEN, Some(&[0, 2, 0, 5])), "the prefix of a partition");
                assert!(filter.may_contain(TOKEN, Some(&[0, 2, 0, 5, ROW, 1])), "another row of it");
            }
        }
    }

    #[test]
    fn rows_of_one_partition_take_one_entry() {
        let rows = |count: u8| build((0..count).map(|row| vec![0, 1, b'a', ROW, row]), Record::LATEST);
        assert_eq!(rows(200), rows(1));
    }
}
