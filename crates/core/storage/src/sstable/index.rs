//! SSTable block index: maps a token and key to the block that may contain them.
//!
//! The token range is divided into equal segments of about 32 blocks, and a small table records where each
//! segment starts. Linear interpolation within a segment then predicts the block to within one or two, so a
//! lookup costs one cache miss even with millions of blocks. The blocks of a token that spans several are then
//! searched by their separator keys. The SSTable's largest partitions are stored with the index.

use super::search::lower_bound;
use dunlin_types::codec::stable;
use dunlin_types::partition::key;
use dunlin_types::{Hlc, Token};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Number of blocks per index segment if tokens are evenly distributed.
const SEGMENT_BLOCKS: usize = 32;

/// Builder that collects the first token and stored length of every block.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct IndexBuilder {
    first: Vec<u64>,
    lengths: Vec<u32>,
    separators: Separators,
    gaps: BTreeMap<usize, u64>,
}

impl IndexBuilder {
    /// Adds a block with the given first token and stored length.
    pub(crate) fn push(&mut self, first: Token, bytes: u64) {
        self.first.push(first.0);
        self.lengths.push(u32::try_from(bytes).expect("a block must be smaller than 4 GiB"));
    }

    pub(crate) fn blocks(&self) -> usize {
        self.first.len()
    }

    /// Notes that `bytes` of secondary indexes precede the next block.
    pub(crate) fn add_gap(&mut self, bytes: u64) {
        *self.gaps.entry(self.first.len()).or_default() += bytes;
    }

    /// Notes that the next block continues the last token of the one before, with the keys from `separator` on.
    pub(crate) fn continue_token(&mut self, separator: &[u8]) {
        self.separators.push(self.first.len(), separator);
    }

    /// Notes a write time of the next block's first token.
    pub(crate) fn add_write(&mut self, written: Hlc) {
        self.separators.add_write(self.first.len(), written);
    }

    /// Encodes the first tokens, the lengths, the separators, the gaps and the largest partitions.
    pub(crate) fn encode(&self, largest: &[PartitionSize]) -> Vec<u8> {
        stable::encode(&(self, largest))
    }
}

/// In-memory block index of an SSTable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Index {
    first: Vec<u64>,
    /// Offset of the end of each block; the first starts at 0.
    ends: Vec<u64>,
    /// Number of bytes of secondary indexes before a block, by block.
    gaps: BTreeMap<usize, u64>,
    /// First block of each segment, followed by a sentinel.
    segments: Vec<u32>,
    /// A segment spans `1 << shift` tokens.
    shift: u32,
    separators: Separators,
    /// The SSTable's largest partitions, largest first.
    pub(super) largest: Vec<PartitionSize>,
}

impl Index {
    /// Decodes an index. Returns `None` unless it is well-formed, its blocks are in order, and they end at
    /// `blocks_end`.
    pub(crate) fn decode(bytes: &[u8], blocks_end: u64) -> Option<Index> {
        let (IndexBuilder { mut first, lengths, mut separators, gaps }, largest) =
            stable::decode(bytes, "index").ok()?;
        let count = first.len();
        let has_block = |block: &usize| (1..=count).contains(block);
        if count == 0 || lengths.len() != count || !gaps.keys().all(has_block) || !separators.is_valid() {
            return None;
        }

        let gap = |block| gaps.get(&block).copied().unwrap_or(0);
        let mut end = 0u64;
        let ends = lengths.iter().enumerate().map(|(block, length)| {
            end = end.checked_add(gap(block))?.checked_add(u64::from(*length))?;
            Some(end)
        });
        let ends = ends.collect::<Option<Vec<u64>>>()?;

        let starts = first.iter().enumerate().map(|(block, token)| (token, separators.key(block)));
        let sorted = starts.is_sorted_by(|a, b| a < b) && ends.is_sorted_by(|a, b| a < b) && ends[0] > 0;
        if !sorted || end.checked_add(gap(count)) != Some(blocks_end) {
            return None;
        }

        first.shrink_to_fit();
        separators.keys.shrink_to_fit();
        separators.blocks.shrink_to_fit();
        let (segments, shift) = Index::segment_table(&first);
        Some(Index { first, ends, gaps, segments, shift, separators, largest })
    }

    /// Returns `segments` and `shift` for the blocks' first tokens, which must be sorted and non-empty.
    #[expect(clippy::cast_possible_truncation, reason = "an SSTable has fewer than 2^32 blocks")]
    fn segment_table(first: &[u64]) -> (Vec<u32>, u32) {
        let low = first[0];
        let span = first[first.len() - 1] - low;
        let bits = span.checked_ilog2().map_or(0, |log| log + 1);
        let shift = bits.saturating_sub((first.len() / SEGMENT_BLOCKS).max(1).ilog2()).min(63);
        let mut segments = vec![0u32];
        for (number, token) in first.iter().enumerate() {
            // This block is the first of every segment up to its own that has no block yet.
            let segment = ((token - low) >> shift) as usize;
            segments.resize(segment.max(segments.len() - 1) + 1, number as u32);
        }
        segments.push(first.len() as u32);
        (segments, shift)
    }

    pub(crate) fn blocks(&self) -> usize {
        self.first.len()
    }

    /// Returns the block that lies `fraction` / 2^64 of the way through the blocks' bytes.
    pub(crate) fn block_at(&self, fraction: u64) -> usize {
        let gaps = || self.gaps.range(..self.blocks());
        let bytes = self.ends.last().unwrap_or(&0) - gaps().map(|(_, gap)| gap).sum::<u64>();
        let offset = gaps().fold((u128::from(bytes) * u128::from(fraction)) >> 64, |offset, (block, gap)| {
            if offset < u128::from(self.ends[block - 1]) { offset } else { offset + u128::from(*gap) }
        });
        self.ends.partition_point(|end| u128::from(*end) <= offset)
    }

    pub(crate) fn bytes(&self) -> u64 {
        (self.first.len() * 16 + self.segments.len() * 4 + self.separators.bytes()) as u64
    }

    /// Returns the first token of a block.
    pub(crate) fn first(&self, block: usize) -> Option<Token> {
        self.first.get(block).map(|&token| Token(token))
    }

    /// Returns the lower bound of a block's keys of its first token; empty if that token begins in the block.
    pub(crate) fn separator(&self, block: usize) -> &[u8] {
        self.separators.key(block)
    }

    /// Returns the latest write time of `token` in a block, which is known if the block continues that token.
    pub(crate) fn written_max(&self, block: usize, token: Token) -> Option<Hlc> {
        self.separators.written_max(block).filter(|_| self.first(block) == Some(token))
    }

    /// Returns the offset and stored length of a block.
    pub(crate) fn location(&self, block: usize) -> Option<(u64, usize)> {
        let end = *self.ends.get(block)?;
        let start = self.start(block);
        Some((start, usize::try_from(end - start).ok()?))
    }

    fn start(&self, block: usize) -> u64 {
        if block == 0 { 0 } else { self.ends[block - 1] + self.gaps.get(&block).unwrap_or(&0) }
    }

    /// Returns the end offset of the longest run of blocks that starts at `first`, ends no later than `last`
    /// and fits into `bytes`. The run always includes `first`.
    pub(crate) fn read_ahead_end(&self, first: usize, last: usize, bytes: usize) -> u64 {
        let last = last.clamp(first, self.ends.len() - 1);
        let limit = self.start(first).saturating_add(bytes as u64);
        let more = self.ends[first..=last].partition_point(|&end| end <= limit);
        self.ends[first + more.saturating_sub(1)]
    }

    /// Returns the only block that may contain a key.
    #[inline]
    pub(crate) fn find(&self, token: Token, key: &[u8]) -> Option<usize> {
        let last = self.last_of(token)?;
        let starts_before = |block: usize| self.first[block] < token.0 || self.separator(block) <= key;
        if starts_before(last) { Some(last) } else { lower_bound(last, last, starts_before).checked_sub(1) }
    }

    /// Returns the last block that may contain `token`: the last one whose first token is not greater.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    pub(crate) fn last_of(&self, token: Token) -> Option<usize> {
        let delta = token.0.checked_sub(self.first[0])?;
        let segment = (delta >> self.shift) as usize;
        let Some(&[from, to]) =
            self.segments.get(segment..segment.saturating_add(2)).and_then(|s| s.as_array())
        else {
            return Some(self.first.len() - 1);
        };
        // Position within the segment, as a 32-bit fraction.
        let into = if self.shift == 0 { 0 } else { (delta << (64 - self.shift)) >> 32 };
        let guess = from as usize + ((into * u64::from(to - from)) >> 32) as usize;
        lower_bound(guess, self.first.len(), |i| self.first[i] <= token.0).checked_sub(1)
    }
}

/// Returns the shortest key that is greater than `before` and not greater than `key`, which follows it.
pub(super) fn separator<'a>(before: &[u8], key: &'a [u8]) -> &'a [u8] {
    let shared = before.iter().zip(key).take_while(|(a, b)| a == b).count();
    let separator = key.get(..=shared).unwrap_or(key);
    debug_assert!(before < separator, "a lookup of the last key must find the earlier block");
    separator
}

/// For each block that continues the last token of the block before it: a separator key, and the latest write
/// time among the block's entries of that token. Empty if no token spans blocks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Separators {
    keys: Vec<u8>,
    /// End of the separator in `keys` and write time, for each block up to the last that has a separator.
    blocks: Vec<(usize, Hlc)>,
}

impl Separators {
    /// Sets the separator of a block, which must follow all that have one.
    fn push(&mut self, block: usize, key: &[u8]) {
        self.blocks.resize(block, (self.keys.len(), Hlc::default()));
        self.keys.extend_from_slice(key);
        self.blocks.push((self.keys.len(), Hlc::default()));
    }

    /// Raises the write time of a block.
    fn add_write(&mut self, block: usize, written: Hlc) {
        if let Some((_, latest)) = self.blocks.get_mut(block) {
            *latest = written.max(*latest);
        }
    }

    /// Returns the separator of a block; empty if the block begins with a new token.
    #[inline]
    fn key(&self, block: usize) -> &[u8] {
        let Some(&(end, _)) = self.blocks.get(block) else { return &[] };
        &self.keys[block.checked_sub(1).map_or(0, |before| self.blocks[before].0)..end]
    }

    /// Returns the write time of a block; `None` if it has no separator.
    fn written_max(&self, block: usize) -> Option<Hlc> {
        (!self.key(block).is_empty()).then(|| self.blocks[block].1)
    }

    fn bytes(&self) -> usize {
        self.keys.len() + size_of_val(&self.blocks[..])
    }

    /// Returns whether decoded separators divide `keys` among the blocks, and the first block has none.
    fn is_valid(&self) -> bool {
        let ends = self.blocks.iter().map(|(end, _)| *end);
        ends.chain([self.keys.len()]).is_sorted() && self.key(0).is_empty()
    }
}

/// Maximum number of partitions that an SSTable lists.
const LISTED_MAX: usize = 16;

/// Size of a partition in one or more SSTables.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PartitionSize {
    /// Token of the partition.
    pub token: Token,
    /// Serialised partition key.
    pub key: Vec<u8>,
    /// Number of records, including tombstones. A row counts once per SSTable that contains it.
    pub records: u64,
    /// Uncompressed size of the keys and records, in bytes.
    pub bytes: u64,
}

/// Finds the largest partitions with more than one record among entries that are added in order.
#[derive(Default)]
pub(super) struct LargestPartitions {
    /// Finished partitions, largest first.
    listed: Vec<PartitionSize>,
    current: PartitionSize,
}

impl LargestPartitions {
    pub(super) fn add(&mut self, token: Token, key: &[u8], record: &[u8]) {
        let Some(partition) = key::partition_key(key) else { return };
        if token != self.current.token || partition != self.current.key {
            self.finish();
            self.current.token = token;
            partition.clone_into(&mut self.current.key);
        }
        self.current.records += 1;
        self.current.bytes += (key.len() + record.len()) as u64;
    }

    /// Ends the current partition, and returns the largest so far.
    pub(super) fn finish(&mut self) -> &[PartitionSize] {
        let rank = self.listed.partition_point(|listed| listed.bytes >= self.current.bytes);
        if self.current.records > 1 && rank < LISTED_MAX {
            self.listed.insert(rank, self.current.clone());
            self.listed.truncate(LISTED_MAX);
        }
        self.current.records = 0;
        self.current.bytes = 0;
        &self.listed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn inconsistent_index_is_rejected() {
        let decodes = |change: fn(&mut IndexBuilder)| {
            let mut builder = IndexBuilder::default();
            builder.push(Token(1), 2);
            builder.continue_token(b"k");
            builder.push(Token(1), 2);
            change(&mut builder);
            Index::decode(&builder.encode(&[]), 4).is_some()
        };
        assert!(decodes(|_| ()));
        assert!(!decodes(|builder| builder.first.push(2)));
        assert!(!decodes(|builder| builder.first[1] = 0));
        assert!(!decodes(|builder| builder.gaps = [(3, 1)].into()));
        assert!(!decodes(|builder| builder.separators.keys.clear()));
        assert!(!decodes(|builder| builder.separators.blocks[0].0 = 1));
    }

    proptest! {
        #[test]
        fn index_lookup_matches_binary_search(mut first in prop::collection::vec(any::<u64>(), 1..400), low in 0u32..64, probe in any::<u64>()) {
            // Some cases cluster the tokens at the low end.
            for t in &mut first {
                *t >>= low;
            }
            first.sort_unstable();
            first.dedup();
            let mut builder = IndexBuilder::default();
            for &t in &first {
                builder.push(Token(t), 2);
            }
            let end = first.len() as u64 * 2;
            let index = Index::decode(&builder.encode(&[]), end).expect("well-formed");
            prop_assert_eq!(Index::decode(&builder.encode(&[]), end + 1), None);
            prop_assert_eq!(index.location(first.len() - 1), Some((end - 2, 2)));
            prop_assert!(index.segments.len() <= first.len() / 8 + 4, "{} segments of {} blocks", index.segments.len(), first.len());
            for probe in first.iter().flat_map(|&t| [t, t.saturating_sub(1), t.saturating_add(1)]).chain([0, u64::MAX, probe, probe >> low]) {
                let plain = first.partition_point(|&t| t <= probe).checked_sub(1);
                prop_assert_eq!(index.find(Token(probe), b"k"), plain);
            }
        }
    }
}
