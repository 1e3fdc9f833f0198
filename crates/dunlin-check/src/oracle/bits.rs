//! Fixed-capacity bit sets.

/// A set of integers below a limit that is fixed at creation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct WriteBitSet(Vec<u64>);

impl WriteBitSet {
    /// Creates an empty set for integers below `bound`.
    pub fn new(bound: usize) -> WriteBitSet {
        WriteBitSet(vec![0; bound.div_ceil(64)])
    }

    pub fn insert(&mut self, number: usize) {
        self.0[number / 64] |= 1 << (number % 64);
    }

    pub fn remove(&mut self, number: usize) {
        self.0[number / 64] &= !(1 << (number % 64));
    }

    pub fn contains(&self, number: usize) -> bool {
        self.0[number / 64] & 1 << (number % 64) != 0
    }

    pub fn join(&mut self, other: &WriteBitSet) {
        debug_assert_eq!(self.0.len(), other.0.len(), "the sets are of the writes of one key");
        for (mine, theirs) in self.0.iter_mut().zip(&other.0) {
            *mine |= theirs;
        }
    }

    /// Removes all integers at or above `bound`.
    pub fn truncate(&mut self, bound: usize) {
        for (index, block) in self.0.iter_mut().enumerate() {
            let left = bound.saturating_sub(index * 64);
            if left < 64 {
                *block &= (1u64 << left) - 1;
            }
        }
    }

    /// Returns the smallest integer that is in this set but not in `other`.
    pub fn first_missing_in(&self, other: &WriteBitSet) -> Option<usize> {
        let blocks = self.0.iter().zip(&other.0).enumerate();
        blocks.map(|(i, (mine, theirs))| (i, mine & !theirs)).find(|(_, block)| *block != 0).map(first)
    }

    /// Returns the smallest integer that is in both sets.
    pub fn first_common(&self, other: &WriteBitSet) -> Option<usize> {
        let blocks = self.0.iter().zip(&other.0).enumerate();
        blocks.map(|(i, (mine, theirs))| (i, mine & theirs)).find(|(_, block)| *block != 0).map(first)
    }
}

fn first((index, block): (usize, u64)) -> usize {
    index * 64 + block.trailing_zeros() as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_operations_work_across_block_boundaries() {
        let mut a = WriteBitSet::new(130);
        let mut b = WriteBitSet::new(130);
        for n in [0, 64, 129] {
            a.insert(n);
        }
        b.insert(0);
        assert_eq!((a.first_missing_in(&b), a.first_common(&b)), (Some(64), Some(0)));
        b.join(&a);
        assert_eq!(a.first_missing_in(&b), None);
        a.truncate(129);
        assert!(a.contains(64) && !a.contains(129));
        a.truncate(64);
        a.remove(0);
        assert_eq!(a, WriteBitSet::new(130));
    }
}
