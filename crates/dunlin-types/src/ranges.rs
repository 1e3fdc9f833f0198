//! Sets of tokens, as ranges. What may come back from the dead depends on these, so there is one of them.

use crate::{Token, TokenRange};
use serde::{Deserialize, Serialize};
use std::ops::Deref;

/// Ranges in order that neither overlap nor touch: equal sets are equal values.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<TokenRange>")]
pub struct TokenRanges(Vec<TokenRange>);

impl TokenRange {
    /// Whether any token lies in both.
    pub fn overlaps(&self, other: TokenRange) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// About equal parts, as many as asked for or one for each token: tokens are hashes, so they hold about equally much.
    pub fn split(self, parts: u64) -> Vec<TokenRange> {
        let TokenRange { first, last } = self;
        let span = u128::from(last.0.saturating_sub(first.0)) + 1;
        let parts = u128::from(parts.max(1)).min(span);
        let at = |i: u128| first.0 + u64::try_from(span * i / parts).expect("a part begins within the range");
        let end = |i: u128| if i + 1 == parts { last } else { Token(at(i + 1) - 1) };
        (0..parts).map(|i| TokenRange { first: Token(at(i)), last: end(i) }).collect()
    }
}

impl TokenRanges {
    /// The tokens in none of the ranges.
    pub fn complement(&self) -> TokenRanges {
        let mut gaps = Vec::new();
        // The lowest token not looked at; `None` past the highest one.
        let mut next = Some(0);
        for range in &self.0 {
            let from = next.expect("only the last range reaches the end");
            if range.first.0 > from {
                gaps.push(TokenRange { first: Token(from), last: Token(range.first.0 - 1) });
            }
            next = range.last.0.checked_add(1);
        }
        gaps.extend(next.map(|from| TokenRange { first: Token(from), last: Token(u64::MAX) }));
        TokenRanges(gaps)
    }

    /// Those that are not in the other set.
    pub fn without(&self, other: &TokenRanges) -> TokenRanges {
        let outside = self.complement();
        outside.iter().chain(other.iter()).copied().collect::<TokenRanges>().complement()
    }

    /// Those that lie in a range.
    pub fn within(&self, range: TokenRange) -> TokenRanges {
        let from = self.0.partition_point(|own| own.last < range.first);
        let meeting = self.0[from..].iter().take_while(|own| own.first <= range.last);
        let cut = |own: &TokenRange| TokenRange {
            first: own.first.max(range.first),
            last: own.last.min(range.last),
        };
        TokenRanges(meeting.map(cut).collect())
    }

    /// Whether any token of a range is in the set.
    pub fn overlaps(&self, range: TokenRange) -> bool {
        let at = self.0.partition_point(|own| own.last < range.first);
        self.0.get(at).is_some_and(|own| own.first <= range.last)
    }
}

/// In any order; they may overlap. One that ends before it begins is none.
impl FromIterator<TokenRange> for TokenRanges {
    fn from_iter<I: IntoIterator<Item = TokenRange>>(ranges: I) -> TokenRanges {
        let mut ranges: Vec<TokenRange> =
            ranges.into_iter().filter(|range| range.first <= range.last).collect();
        ranges.sort_unstable_by_key(|range| range.first);
        let mut joined: Vec<TokenRange> = Vec::with_capacity(ranges.len());
        for range in ranges {
            match joined.last_mut() {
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

    /// The set of those tokens whose bits are set; the tokens between the ends count with the third.
    fn set(bits: u32) -> TokenRanges {
        let last = |i: usize| if i == 2 { u64::MAX - 3 } else { TOKENS[i] };
        let chosen = (0..TOKENS.len()).filter(|i| bits & 1 << i != 0);
        chosen.rev().map(|i| TokenRange { first: Token(TOKENS[i]), last: Token(last(i)) }).collect()
    }

    #[test]
    fn every_set_of_six_tokens_behaves_like_a_set() {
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
    fn parts_are_about_equal_and_leave_nothing_out() {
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
    fn one_token_in_common_is_an_overlap() {
        let range = |first, last| TokenRange { first: Token(first), last: Token(last) };
        assert!(range(1, 5).overlaps(range(5, 9)) && range(5, 9).overlaps(range(1, 5)));
        assert!(!range(1, 4).overlaps(range(5, 9)));
        assert_eq!(TokenRanges::from(vec![range(5, 9), range(1, 5)]), TokenRanges::from(range(1, 9)));
    }
}
