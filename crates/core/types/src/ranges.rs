//! Token sets represented as ranges. Errors in range arithmetic could resurrect deleted data, so all crates
//! share this one implementation.

use crate::key::{Token, TokenRange};
use serde::{Deserialize, Serialize};
use std::ops::Deref;

/// Set of tokens, stored as sorted ranges that neither overlap nor touch, so equal sets compare equal.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<TokenRange>")]
pub struct TokenRanges(Vec<TokenRange>);

impl TokenRange {
    /// Returns whether the two ranges have any token in common.
    pub fn overlaps(&self, other: TokenRange) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// Splits the range into `parts` subranges of nearly equal width (at least one, and at most one per
    /// token). Tokens are hashes, so the subranges hold similar amounts of data.
    pub fn split(self, parts: u64) -> Vec<TokenRange> {
        let TokenRange { first, last } = self;
        // The full ring has 2^64 tokens, which does not fit in a `u64`.
        let span = u128::from(last.0.saturating_sub(first.0)) + 1;
        let parts = u128::from(parts.max(1)).min(span);
        let at =
            |i: u128| first.0 + u64::try_from(span * i / parts).expect("subrange starts within the range");
        let end = |i: u128| if i + 1 == parts { last } else { Token(at(i + 1) - 1) };
        (0..parts).map(|i| TokenRange { first: Token(at(i)), last: end(i) }).collect()
    }
}

impl TokenRanges {
    /// Creates the set from the first and last tokens of ranges.
    pub fn from_bounds(bounds: &[(u64, u64)]) -> TokenRanges {
        bounds.iter().map(|&(first, last)| TokenRange { first: Token(first), last: Token(last) }).collect()
    }

    /// Returns the first and last token of each range.
    pub fn bounds(&self) -> Vec<(u64, u64)> {
        self.0.iter().map(|range| (range.first.0, range.last.0)).collect()
    }

    /// Returns the tokens that are not in this set.
    pub fn complement(&self) -> TokenRanges {
        let mut gaps = Vec::new();
        // Lowest token not yet visited; `None` once the end of the ring is passed.
        let mut next = Some(0);
        for range in &self.0 {
            let from = next.expect("only the last range can reach the end of the ring");
            if range.first.0 > from {
                gaps.push(TokenRange { first: Token(from), last: Token(range.first.0 - 1) });
            }
            next = range.last.0.checked_add(1);
        }
        gaps.extend(next.map(|from| TokenRange { first: Token(from), last: Token(u64::MAX) }));
        TokenRanges(gaps)
    }

    /// Returns the set difference: the tokens of this set that are not in `other`.
    pub fn without(&self, other: &TokenRanges) -> TokenRanges {
        // By De Morgan's law, which leaves `complement` as the only place with boundary arithmetic for gaps.
        let outside = self.complement();
        outside.iter().chain(other.iter()).copied().collect::<TokenRanges>().complement()
    }

    /// Returns the tokens that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &TokenRanges) -> TokenRanges {
        self.without(&other.complement())
    }

    /// Returns the intersection of this set with `range`.
    pub fn within(&self, range: TokenRange) -> TokenRanges {
        let from = self.0.partition_point(|own| own.last < range.first);
        let overlapping = self.0[from..].iter().take_while(|own| own.first <= range.last);
        let cut = |own: &TokenRange| TokenRange {
            first: own.first.max(range.first),
            last: own.last.min(range.last),
        };
        TokenRanges(overlapping.map(cut).collect())
    }

    /// Returns whether any token of `range` is in the set.
    pub fn overlaps(&self, range: TokenRange) -> bool {
        let at = self.0.partition_point(|own| own.last < range.first);
        self.0.get(at).is_some_and(|own| own.first <= range.last)
    }
}

/// Builds a set from ranges in any order, which may overlap. Ranges with `last < first` are ignored.
impl FromIterator<TokenRange> for TokenRanges {
    fn from_iter<I: IntoIterator<Item = TokenRange>>(ranges: I) -> TokenRanges {
        let mut ranges: Vec<TokenRange> =
            ranges.into_iter().filter(|range| range.first <= range.last).collect();
        ranges.sort_unstable_by_key(|range| range.first);
        let mut joined: Vec<TokenRange> = Vec::with_capacity(ranges.len());
        for range in ranges {
            match joined.last_mut() {
                // Ranges that only touch are joined too, so that each set has a single representation.
                Some(before) if range.first.0 <= before.last.0.saturating_add(1) => {
                    before.last = before.last.max(range.last);
                }
                _ => joined.push(range),
            }
        }
        TokenRanges(joined)
    }
}

impl From<Vec<TokenRange>> for TokenRanges {
    fn from(ranges: Vec<TokenRange>) -> TokenRanges {
        ranges.into_iter().collect()
    }
}

impl From<TokenRange> for TokenRanges {
    fn from(range: TokenRange) -> TokenRanges {
        [range].into_iter().collect()
    }
}

impl Deref for TokenRanges {
    type Target = [TokenRange];

    fn deref(&self) -> &[TokenRange] {
        &self.0
    }
}

impl IntoIterator for TokenRanges {
    type Item = TokenRange;
    type IntoIter = std::vec::IntoIter<TokenRange>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Six tokens: three at each end of the ring.
    const TOKENS: [u64; 6] = [0, 1, 2, u64::MAX - 2, u64::MAX - 1, u64::MAX];

    /// Builds the set of the `TOKENS` selected by `bits`. The third bit also stands for all tokens between
    /// the two ends.
    fn set(bits: u32) -> TokenRanges {
        let last = |i: usize| if i == 2 { u64::MAX - 3 } else { TOKENS[i] };
        let chosen = (0..TOKENS.len()).filter(|i| bits & 1 << i != 0);
        chosen.rev().map(|i| TokenRange { first: Token(TOKENS[i]), last: Token(last(i)) }).collect()
    }

    #[test]
    fn set_operations_match_a_bitset_model() {
        let all = (1 << TOKENS.len()) - 1;
        for a in 0..=all {
            assert_eq!(set(a).complement(), set(all & !a), "{a:b}");
            assert!(set(a).windows(2).all(|pair| pair[0].last.0 + 1 < pair[1].first.0), "{a:b}");
            for b in 0..=all {
                assert_eq!(set(a).without(&set(b)), set(a & !b), "{a:b} without {b:b}");
                let joined: TokenRanges = set(a).into_iter().chain(set(b)).collect();
                assert_eq!(joined, set(a | b), "{a:b} and {b:b}");
            }
            for (from, to) in
                (0..TOKENS.len()).flat_map(|from| (from..TOKENS.len()).map(move |to| (from, to)))
            {
                let bits = (from..=to).fold(0, |bits, i| bits | 1 << i);
                let range = *set(bits).first().expect("one range");
                assert_eq!(set(a).overlaps(range), a & bits != 0, "{a:b} and {bits:b}");
                assert_eq!(set(a).within(range), set(a & bits), "{a:b} within {bits:b}");
            }
        }
    }

    #[test]
    fn split_yields_equal_parts_that_cover_the_range() {
        let range = |first, last| TokenRange { first: Token(first), last: Token(last) };
        let half = u64::MAX / 2;
        assert_eq!(TokenRange::ALL.split(2), [range(0, half), range(half + 1, u64::MAX)]);
        assert_eq!(range(5, 6).split(9), [range(5, 5), range(6, 6)]);
        assert_eq!(range(5, 5).split(0), [range(5, 5)]);
        for parts in 1..20 {
            let all = range(3, u64::MAX - 7).split(parts);
            assert_eq!(all.len() as u64, parts);
            assert_eq!(all.into_iter().collect::<TokenRanges>(), range(3, u64::MAX - 7).into());
        }
    }

    #[test]
    fn ranges_that_share_one_token_overlap() {
        let range = |first, last| TokenRange { first: Token(first), last: Token(last) };
        assert!(range(1, 5).overlaps(range(5, 9)) && range(5, 9).overlaps(range(1, 5)));
        assert!(!range(1, 4).overlaps(range(5, 9)));
        assert_eq!(TokenRanges::from(vec![range(5, 9), range(1, 5)]), TokenRanges::from(range(1, 9)));
    }
}
