//! Virtual nodes (vnodes): equal-sized ranges of the `u64` token ring.

use dunlin_types::{Token, TokenRange, limits};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Index of a virtual node: one of the ring's equal-sized token ranges, numbered from token 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Vnode(pub u32);

impl fmt::Display for Vnode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Number of vnodes in a ring: a power of two, at most [`limits::VNODES_MAX`].
///
/// # Examples
///
/// ```
/// use dunlin_ring::{Vnode, VnodeCount};
/// use dunlin_types::Token;
///
/// let ring = VnodeCount::try_from(4)?;
/// assert_eq!(ring.vnode_of(Token(u64::MAX)), Vnode(3));
/// assert_eq!(ring.range_of(Vnode(0)).last, Token(u64::MAX / 4));
/// assert!(VnodeCount::try_from(1000).is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VnodeCount(u32);

/// Error for a vnode count that is not a power of two or exceeds the maximum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the number of vnodes must be a power of two from 1 to {max}, not {0}", max = limits::VNODES_MAX)]
pub struct BadVnodeCount(pub u32);

impl TryFrom<u32> for VnodeCount {
    type Error = BadVnodeCount;
    fn try_from(count: u32) -> Result<VnodeCount, BadVnodeCount> {
        if count.is_power_of_two() && count <= limits::VNODES_MAX {
            Ok(VnodeCount(count))
        } else {
            Err(BadVnodeCount(count))
        }
    }
}

impl VnodeCount {
    /// Returns the count as an integer.
    pub fn get(self) -> u32 {
        self.0
    }

    /// Iterates over all vnodes in ring order.
    pub fn iter(self) -> impl Iterator<Item = Vnode> {
        (0..self.0).map(Vnode)
    }

    /// Returns the vnode that contains `token`.
    pub fn vnode_of(self, token: Token) -> Vnode {
        let vnode = (u128::from(token.0) * u128::from(self.0)) >> 64;
        Vnode(u32::try_from(vnode).expect("(token * count) >> 64 is less than count"))
    }

    /// Returns the token range of a vnode.
    ///
    /// # Panics
    ///
    /// Panics if the vnode is out of range.
    #[expect(clippy::cast_possible_truncation, reason = "a vnode lies within the 64-bit ring")]
    pub fn range_of(self, vnode: Vnode) -> TokenRange {
        assert!(vnode.0 < self.0, "vnode {vnode} is out of range for a ring of {} vnodes", self.0);
        let width = (1u128 << 64) / u128::from(self.0);
        let first = u128::from(vnode.0) * width;
        TokenRange { first: Token(first as u64), last: Token((first + width - 1) as u64) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vnode_ranges_cover_the_ring_and_contain_their_tokens() {
        for count in [1, 2, 256, 1024, 65_536] {
            let ring = VnodeCount::try_from(count).unwrap();
            let mut next = 0u128;
            for vnode in ring.iter() {
                let range = ring.range_of(vnode);
                assert_eq!(u128::from(range.first.0), next);
                assert_eq!(ring.vnode_of(range.first), vnode);
                assert_eq!(ring.vnode_of(range.last), vnode);
                next = u128::from(range.last.0) + 1;
            }
            assert_eq!(next, 1 << 64);
        }
    }

    #[test]
    fn invalid_vnode_counts_are_rejected() {
        for count in [0, 3, 1000, 131_072] {
            assert_eq!(VnodeCount::try_from(count), Err(BadVnodeCount(count)));
        }
    }
}
