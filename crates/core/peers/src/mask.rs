//! Sets of a request's replicas.

use dunlin_types::limits::REPLICATION_FACTORS_SUM_MAX;
use std::ops::{BitAnd, BitAndAssign, BitOr, BitOrAssign, Not};

/// Maximum number of replicas of one request, over all active ring layouts and data centres.
pub const REPLICAS_MAX: usize = u64::BITS as usize;

// The two layouts of a topology change, with disjoint owners, must fit at the highest allowed replication factor.
const _: () = assert!(2 * REPLICATION_FACTORS_SUM_MAX as usize <= REPLICAS_MAX);

/// Bit set of a request's replicas, by their index in its replica list. Indexes must be below [`REPLICAS_MAX`].
///
/// The operators `&`, `|` and `!` are intersection, union and complement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Mask(u64);

impl Mask {
    /// The empty set.
    pub const EMPTY: Mask = Mask(0);
    /// The set of all indexes, including those beyond a request's replicas.
    pub const ALL: Mask = Mask(u64::MAX);

    /// Returns the set of one replica.
    #[inline]
    pub fn single(index: usize) -> Mask {
        Mask(1 << index)
    }

    /// Returns the set that has replica `i` if bit `i` is set.
    #[cfg(any(test, feature = "testing"))]
    pub fn from_bits(bits: u64) -> Mask {
        Mask(bits)
    }

    /// Returns whether the set has no replica.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the number of replicas.
    #[inline]
    pub fn count(self) -> u32 {
        self.0.count_ones()
    }

    /// Returns whether the set has at least `count` replicas. For a quorum, that is faster than [`Mask::count`] on a
    /// processor for which no instruction to count bits may be assumed.
    #[inline]
    pub fn has_at_least(self, count: u32) -> bool {
        count.checked_sub(1).is_none_or(|skipped| self.indexes().nth(skipped as usize).is_some())
    }

    /// Returns whether the set has a replica.
    #[inline]
    pub fn contains(self, index: usize) -> bool {
        self.intersects(Mask::single(index))
    }

    /// Returns whether the sets have a replica in common.
    #[inline]
    pub fn intersects(self, other: Mask) -> bool {
        !(self & other).is_empty()
    }

    /// Returns whether `other` has every replica of this set.
    #[inline]
    pub fn is_subset(self, other: Mask) -> bool {
        self & other == self
    }

    /// Returns the set with a replica added.
    #[inline]
    #[must_use]
    pub fn with(self, index: usize) -> Mask {
        self | Mask::single(index)
    }

    /// Returns the set with a replica removed.
    #[inline]
    #[must_use]
    pub fn without(self, index: usize) -> Mask {
        self & !Mask::single(index)
    }

    /// Adds a replica.
    #[inline]
    pub fn insert(&mut self, index: usize) {
        *self = self.with(index);
    }

    /// Removes a replica.
    #[inline]
    pub fn remove(&mut self, index: usize) {
        *self = self.without(index);
    }

    /// Returns the lowest index; `None` if the set is empty.
    #[inline]
    pub fn first(self) -> Option<usize> {
        (!self.is_empty()).then(|| self.0.trailing_zeros() as usize)
    }

    /// Returns the indexes in ascending order.
    #[inline]
    pub fn indexes(mut self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let lowest = self.first()?;
            self.0 &= self.0 - 1;
            Some(lowest)
        })
    }
}

impl FromIterator<usize> for Mask {
    #[inline]
    fn from_iter<I: IntoIterator<Item = usize>>(indexes: I) -> Mask {
        indexes.into_iter().fold(Mask::EMPTY, Mask::with)
    }
}

impl BitAnd for Mask {
    type Output = Mask;

    #[inline]
    fn bitand(self, other: Mask) -> Mask {
        Mask(self.0 & other.0)
    }
}

impl BitOr for Mask {
    type Output = Mask;

    #[inline]
    fn bitor(self, other: Mask) -> Mask {
        Mask(self.0 | other.0)
    }
}

impl Not for Mask {
    type Output = Mask;

    #[inline]
    fn not(self) -> Mask {
        Mask(!self.0)
    }
}

impl BitAndAssign for Mask {
    #[inline]
    fn bitand_assign(&mut self, other: Mask) {
        *self = *self & other;
    }
}

impl BitOrAssign for Mask {
    #[inline]
    fn bitor_assign(&mut self, other: Mask) {
        *self = *self | other;
    }
}
