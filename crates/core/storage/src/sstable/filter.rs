//! SSTable filter: a blocked Bloom filter (Putze, Sanders, Singler 2007).
//!
//! All bits of a key are in one cache line, so a probe costs one cache miss. Keys are given as 64-bit
//! values, which one mixing step spreads over the filter.

use dunlin_types::Token;
use std::ops::RangeInclusive;

const LINE_U64S: usize = 8;
const LINE_BYTES: usize = LINE_U64S * 8;
/// Bits set per key.
const PROBES: u32 = 6;
/// Range of filter bits per key. The false positive rate is 1% at the minimum and 1 in 2,000 at the maximum.
const BITS_PER_KEY: RangeInclusive<u64> = 10..=20;
/// Target ratio of data block size to filter size, subject to `BITS_PER_KEY`.
const DATA_TO_FILTER_RATIO: u64 = 128;
/// Type tag of the encoded filter.
const BLOCKED_BLOOM: u8 = 1;

/// Bloom filter hash of a token, or of another 64-bit value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FilterHash(u64);

impl FilterHash {
    #[inline]
    pub(crate) fn new(token: Token) -> FilterHash {
        let mut z = token.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        FilterHash(z ^ (z >> 31))
    }

    /// Selects the cache line from the top bits of the hash.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "the result is an index")]
    fn line(self, lines: usize) -> usize {
        ((u128::from(self.0) * lines as u128) >> 64) as usize
    }

    /// Returns the bit positions within the line, nine bits per probe. They come from a product that mixes
    /// all hash bits, because keys in the same line share the top bits.
    #[inline]
    fn bits(self) -> impl Iterator<Item = usize> {
        let product = self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (0..PROBES).map(move |i| ((product >> (10 + i * 9)) & 511) as usize)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(align(64))]
struct BloomFilterLine([u64; LINE_U64S]);

/// Bloom filter that identifies keys which are definitely not in an SSTable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Filter {
    lines: Vec<BloomFilterLine>,
}

impl Filter {
    /// Builds a filter for keys whose data blocks occupy `stored` bytes. A false positive costs a disk read,
    /// so larger entries get more bits per key, where the relative overhead is small.
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    pub(crate) fn build(hashes: &[FilterHash], stored: u64) -> Filter {
        let keys = hashes.len() as u64;
        let bits = (stored / DATA_TO_FILTER_RATIO * 8 / keys.max(1))
            .clamp(*BITS_PER_KEY.start(), *BITS_PER_KEY.end());
        let lines = (keys * bits).div_ceil(LINE_BYTES as u64 * 8).max(1);
        let mut lines = vec![BloomFilterLine::default(); lines as usize];
        for hash in hashes {
            let at = hash.line(lines.len());
            let line = &mut lines[at].0;
            for bit in hash.bits() {
                line[bit / 64] |= 1 << (bit % 64);
            }
        }
        Filter { lines }
    }

    /// Returns `false` if no key with this hash was passed to [`Filter::build`]. Branch-free, because the
    /// probe that rules out an absent key is unpredictable.
    #[inline]
    pub(crate) fn may_contain(&self, hash: FilterHash) -> bool {
        let Some(BloomFilterLine(line)) = self.lines.get(hash.line(self.lines.len())) else { return false };
        hash.bits().fold(1, |all, bit| all & (line[bit / 64] >> (bit % 64))) & 1 == 1
    }

    pub(crate) fn bytes(&self) -> u64 {
        (self.lines.len() * LINE_BYTES) as u64
    }

    /// Encodes the filter as its type tag followed by the lines.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let values = self.lines.iter().flat_map(|line| line.0);
        std::iter::once(BLOCKED_BLOOM).chain(values.flat_map(u64::to_le_bytes)).collect()
    }

    /// Decodes a filter. Returns `None` unless the type tag is known and followed by whole lines.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Filter> {
        let (&kind, lines) = bytes.split_first()?;
        let (lines, rest) = lines.as_chunks::<LINE_BYTES>();
        if kind != BLOCKED_BLOOM || lines.is_empty() || !rest.is_empty() {
            return None;
        }
        let line = |bytes: &[u8; LINE_BYTES]| {
            let (values, _) = bytes.as_chunks::<8>();
            BloomFilterLine(std::array::from_fn(|i| u64::from_le_bytes(values[i])))
        };
        Some(Filter { lines: lines.iter().map(line).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(n: u64, spread: u64) -> FilterHash {
        FilterHash::new(Token(n.wrapping_mul(spread)))
    }

    #[test]
    fn filter_has_no_false_negatives_and_few_false_positives() {
        for spread in [1u64, 0x9e37_79b9_7f4a_7c15] {
            let hashes: Vec<_> = (0..200_000).map(|n| hash(n, spread)).collect();
            // Entries of 60 bytes and of 600.
            for (entry, most, bits) in [(60, 2_300, 10), (600, 140, 20)] {
                let filter = Filter::build(&hashes, 200_000 * entry);
                assert!(hashes.iter().all(|&h| filter.may_contain(h)));
                let passed = (200_000..400_000).filter(|&n| filter.may_contain(hash(n, spread))).count();
                assert!(passed < most, "{passed} false positives among 200000 absent tokens");
                assert!(filter.bytes() * 8 - 200_000 * bits < 512);
                assert_eq!(Filter::decode(&filter.encode()), Some(filter));
            }
        }
        assert_eq!(Filter::decode(&[]), None);
        assert_eq!(Filter::decode(&[BLOCKED_BLOOM]), None);
        assert_eq!(Filter::decode(&[BLOCKED_BLOOM; 66]), None);
        assert_eq!(Filter::decode(&[0; 65]), None);
        assert!(!Filter::build(&[], 0).may_contain(hash(5, 1)));
    }
}
