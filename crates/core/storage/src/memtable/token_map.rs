//! Ordered map from the tokens of a memtable shard to the location of their entries.
//!
//! It is a B+-tree of two levels. A lookup takes as long as its cache misses, and those of a search that compares
//! key by key follow one another. This search counts the smaller tokens of a node instead, which loads all its cache
//! lines at once. A memtable's size limits the number of leaves, so a split moves little memory.

use super::arena::ArenaAddress;
use dunlin_types::Token;

/// Maximum number of entries in a leaf.
const LEAF_ENTRIES_MAX: usize = 32;
/// Maximum number of tokens that a search counts. It bisects a longer list first.
const COUNTED_MAX: usize = 64;

/// Location of a token's entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TokenSlot {
    One(ArenaAddress),
    /// Number of the token's index.
    Many(u32),
}

/// Place at which a token is, or would be inserted. Valid until the next insertion.
#[derive(Clone, Copy)]
pub(super) struct TokenPlace {
    leaf: usize,
    offset: usize,
}

#[derive(Default)]
pub(super) struct TokenMap {
    /// First token of each leaf but the first.
    separators: Vec<Token>,
    /// Leaves in token order. None is empty.
    leaves: Vec<Vec<(Token, TokenSlot)>>,
    count: u64,
}

impl TokenMap {
    /// Returns the number of tokens.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    #[inline]
    fn place_of(&self, token: Token) -> TokenPlace {
        let leaf = count_leading(&self.separators, |first| *first <= token);
        let entries = self.leaves.get(leaf).map_or(&[][..], Vec::as_slice);
        TokenPlace { leaf, offset: count_leading(entries, |(other, _)| *other < token) }
    }

    #[inline]
    pub(super) fn get(&self, token: Token) -> Option<&TokenSlot> {
        let TokenPlace { leaf, offset } = self.place_of(token);
        let (found, slot) = self.leaves.get(leaf)?.get(offset)?;
        (*found == token).then_some(slot)
    }

    /// Returns the slot of a token, or else the place for [`TokenMap::insert`].
    #[inline]
    pub(super) fn find_mut(&mut self, token: Token) -> Result<&mut TokenSlot, TokenPlace> {
        let place = self.place_of(token);
        match self.leaves.get_mut(place.leaf).and_then(|entries| entries.get_mut(place.offset)) {
            Some((found, slot)) if *found == token => Ok(slot),
            _ => Err(place),
        }
    }

    /// Adds a token at the place that [`TokenMap::find_mut`] has returned for it.
    pub(super) fn insert(&mut self, place: TokenPlace, token: Token, slot: TokenSlot) {
        const HALF: usize = LEAF_ENTRIES_MAX / 2;
        let TokenPlace { mut leaf, mut offset } = place;
        if self.leaves.is_empty() {
            self.leaves.push(Vec::new());
        } else if self.leaves[leaf].len() == LEAF_ENTRIES_MAX {
            let mut upper = Vec::with_capacity(LEAF_ENTRIES_MAX);
            upper.extend(self.leaves[leaf].drain(HALF..));
            self.separators.insert(leaf, upper[0].0);
            self.leaves.insert(leaf + 1, upper);
            // A token between the halves is below the new separator, so it joins the lower one.
            if offset > HALF {
                leaf += 1;
                offset -= HALF;
            }
        }
        self.leaves[leaf].insert(offset, (token, slot));
        self.count += 1;
    }

    /// Returns the tokens from `first` to `last`, both included, in order.
    pub(super) fn range(&self, first: Token, last: Token) -> impl Iterator<Item = &(Token, TokenSlot)> {
        let TokenPlace { leaf, offset } = self.place_of(first);
        self.leaves[leaf..].iter().flatten().skip(offset).take_while(move |(token, _)| *token <= last)
    }
}

/// Returns the same as [`slice::partition_point`], without making each load wait for the one before.
#[inline]
fn count_leading<T>(items: &[T], is_leading: impl Fn(&T) -> bool) -> usize {
    let mut start = 0;
    let mut length = items.len();
    while length > COUNTED_MAX {
        let half = length / 2;
        start += half * usize::from(is_leading(&items[start + half]));
        length -= half;
    }
    start + items[start..start + length].iter().filter(|item| is_leading(item)).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn matches_a_sorted_map_for_any_order_of_insertion() {
        const TOKENS: u32 = 5000;
        // The steps give ascending, descending and scattered tokens.
        for step in [1, TOKENS - 1, 1931] {
            let (mut map, mut model) = (TokenMap::default(), BTreeMap::new());
            assert_eq!((map.get(Token(0)), map.range(Token(0), Token(u64::MAX)).next()), (None, None));
            // Odd tokens stay absent. The last numbers repeat the first tokens.
            for number in 0..TOKENS + 500 {
                let (token, new) = (Token(u64::from(number * step % TOKENS) * 2), TokenSlot::Many(number));
                let old = model.insert(token, new);
                match map.find_mut(token) {
                    Ok(slot) => assert_eq!(Some(std::mem::replace(slot, new)), old),
                    Err(place) => {
                        assert_eq!(old, None);
                        map.insert(place, token, new);
                    }
                }
            }
            assert_eq!(map.count(), u64::from(TOKENS));
            assert!(map.separators.len() > 2 * COUNTED_MAX, "the search must bisect more than once");
            assert!(map.range(Token(0), Token(u64::MAX)).copied().eq(model.clone()));
            for first in (0..=2 * u64::from(TOKENS)).map(Token) {
                assert_eq!(map.get(first), model.get(&first));
                let last = Token(first.0 + 5);
                let expected = model.range(first..=last).map(|(token, slot)| (*token, *slot));
                assert!(map.range(first, last).copied().eq(expected), "from {first:?}");
            }
        }
    }
}
