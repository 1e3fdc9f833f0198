//! Where each of a sequence of blocks begins, as a token and a key. Both levels of the [index](super::index) have such a
//! list; at the top level, a block is an index partition.
//!
//! Linear interpolation between the first and the last token predicts the block. The blocks of a token that spans
//! several are then searched by their separator keys.

use super::search::lower_bound;
use dunlin_types::{Hlc, Token};
use serde::{Deserialize, Serialize};

/// The first token and the separator of each block.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Boundaries {
    first: Vec<u64>,
    separators: Separators,
}

impl Boundaries {
    /// Adds a block with the given first token.
    pub(super) fn push(&mut self, first: Token) {
        self.first.push(first.0);
    }

    /// Notes that the next block continues the last token of the one before, with the keys from `separator` on.
    pub(super) fn continue_token(&mut self, separator: &[u8]) {
        self.separators.push(self.first.len(), separator);
    }

    /// Notes a write time of the next block's first token.
    pub(super) fn add_write(&mut self, written: Hlc) {
        self.separators.add_write(self.first.len(), written);
    }

    /// Returns decoded boundaries, or `None` unless there are some, and they ascend.
    pub(super) fn checked(mut self) -> Option<Boundaries> {
        let starts = (0..self.count()).map(|block| self.start(block));
        if self.first.is_empty() || !self.separators.is_valid() || !starts.is_sorted_by(|a, b| a < b) {
            return None;
        }

        self.first.shrink_to_fit();
        self.separators.keys.shrink_to_fit();
        self.separators.blocks.shrink_to_fit();
        Some(self)
    }

    pub(super) fn count(&self) -> usize {
        self.first.len()
    }

    /// Returns the memory of the boundaries, in bytes.
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&self.first[..]) + self.separators.bytes()
    }

    /// Returns the first token of a block, and the lower bound of its keys of that token, which is empty if the token
    /// begins in the block.
    pub(super) fn start(&self, block: usize) -> Option<(Token, &[u8])> {
        Some((Token(*self.first.get(block)?), self.separators.key(block)))
    }

    /// Returns the latest write time of `token` in a block, which is known if the block continues that token.
    pub(super) fn written_max(&self, block: usize, token: Token) -> Option<Hlc> {
        self.separators.written_max(block).filter(|_| self.first.get(block) == Some(&token.0))
    }

    /// Returns the only block that may contain a key, or without a key the last block that may contain the token.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    pub(super) fn find(&self, token: Token, key: Option<&[u8]>) -> Option<usize> {
        let first = *self.first.first()?;
        let tokens_per_block = (self.first.last()? - first) / self.count() as u64 + 1;
        let guess = (token.0.checked_sub(first)? / tokens_per_block) as usize;
        let last = lower_bound(guess, self.count(), |block| self.first[block] <= token.0).checked_sub(1)?;

        let Some(key) = key else { return Some(last) };
        let starts_before = |block: usize| self.first[block] < token.0 || self.separators.key(block) <= key;
        if starts_before(last) { Some(last) } else { lower_bound(last, last, starts_before).checked_sub(1) }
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
#[derive(Default, Serialize, Deserialize)]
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

    /// Returns whether decoded separators divide `keys` among the blocks.
    fn is_valid(&self) -> bool {
        let ends = self.blocks.iter().map(|(end, _)| *end);
        ends.chain([self.keys.len()]).is_sorted()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn inconsistent_boundaries_are_rejected() {
        let is_valid = |change: fn(&mut Boundaries)| {
            let mut boundaries = Boundaries::default();
            boundaries.push(Token(1));
            boundaries.continue_token(b"k");
            boundaries.push(Token(1));
            change(&mut boundaries);
            boundaries.checked().is_some()
        };
        assert!(is_valid(|_| ()));
        assert!(!is_valid(|boundaries| boundaries.first.clear()));
        assert!(!is_valid(|boundaries| boundaries.first.push(1)));
        assert!(!is_valid(|boundaries| boundaries.first[1] = 0));
        assert!(!is_valid(|boundaries| boundaries.separators.keys.clear()));
        assert!(!is_valid(|boundaries| boundaries.separators.blocks[0].0 = 1));
    }

    proptest! {
        #[test]
        fn lookup_matches_binary_search(mut first in prop::collection::vec(any::<u64>(), 1..400), low in 0u32..64, probe in any::<u64>()) {
            // Some cases cluster the tokens at the low end.
            for t in &mut first {
                *t >>= low;
            }
            first.sort_unstable();
            first.dedup();
            let boundaries = Boundaries { first: first.clone(), ..Boundaries::default() }.checked().expect("well-formed");
            for probe in first.iter().flat_map(|&t| [t, t.saturating_sub(1), t.saturating_add(1)]).chain([0, u64::MAX, probe, probe >> low]) {
                let plain = first.partition_point(|&t| t <= probe).checked_sub(1);
                prop_assert_eq!(boundaries.find(Token(probe), Some(b"k")), plain);
            }
        }
    }
}
