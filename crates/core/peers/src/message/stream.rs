//! Messages with which a new owner copies ranges as SSTable blocks. Sent on the `Bulk` lane, and idempotent.

use super::repair::RepairDigest;
use dunlin_ring::LayoutStamp;
use dunlin_storage::BlockPage;
use dunlin_types::{HostId, Micros, Position, TableId, TokenRange, TokenRanges};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Request of a new owner to a source of its ranges.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StreamRequest {
    /// Ring layout in which the sender gains the ranges. It must be active on the source.
    pub layout: LayoutStamp,
    /// Table to copy; not a Paxos table.
    pub table: TableId,
    /// Step of the copy.
    pub action: StreamAction,
}

/// Step of a copy.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum StreamAction {
    /// Has the source pull some vnodes from other old owners. Response: `Gathered`.
    Gather {
        /// The vnodes; at most [`ROOTS_MAX`](super::repair::ROOTS_MAX).
        ranges: Vec<TokenRange>,
        /// Owners to pull from; at most as many as the cluster has members. Without any, the request only asks for
        /// sizes and for what was pulled before.
        with: Vec<HostId>,
    },
    /// Reads a page of blocks. Response: `Blocks`.
    Blocks {
        /// Tokens to read, within one vnode.
        range: TokenRange,
        /// Exclusive start position, for paging.
        after: Option<Position>,
        /// Approximate maximum size of the page in bytes.
        bytes: u32,
    },
    /// Reads the labels of a vnode's Merkle tree. They count every write that an earlier page has. Response: `Labels`.
    Labels {
        /// The vnode.
        range: TokenRange,
    },
}

/// Response to a [`StreamRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum StreamResponse {
    /// Response to `Gather`.
    Gathered {
        /// Approximate stored size of each vnode: zero only if it is empty, and `None` if the source is still copying
        /// it itself.
        sizes: Vec<Option<u64>>,
        /// The old owners whose data the sizes and all later pages include.
        pulled: PulledTokens,
    },
    /// Response to `Blocks`.
    Blocks(BlockPage),
    /// Response to `Labels`; `None` if the source has no tree.
    Labels(Option<TreeLabels>),
}

/// The labels of a source's Merkle tree.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TreeLabels {
    /// Number that differs once the source has restarted or has built the tree anew.
    pub tree: u64,
    /// Number of times that the source has doubled its target number of records per leaf.
    pub foldings: u8,
    /// The leaves in token order, a power of two of them; `None` for one without a valid label.
    pub leaves: Vec<Option<LeafLabel>>,
}

/// The label of a Merkle leaf, and the purge horizons for which it is valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeafLabel {
    /// Sum of the hashes of records whose merge is the leaf.
    pub label: RepairDigest,
    /// Number of records at the leaf's last read.
    pub records: u32,
    /// Earliest purge horizon for which the label is valid.
    pub from: Micros,
    /// Latest purge horizon for which the label is valid.
    pub upto: Micros,
}

/// For each old owner, the tokens in which a replica durably has all that the owner had once it knew the new layout
/// (invariant L12).
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct PulledTokens(pub BTreeMap<HostId, TokenRanges>);

impl PulledTokens {
    /// Adds the part of `other` that lies in `within`.
    pub fn add(&mut self, other: &PulledTokens, within: TokenRange) {
        for (owner, theirs) in &other.0 {
            let own = self.0.entry(*owner).or_default();
            *own = own.iter().copied().chain(theirs.within(within)).collect();
        }
    }

    /// Returns whether all of `range` was pulled from `owner`.
    pub fn has(&self, owner: HostId, range: TokenRange) -> bool {
        self.0.get(&owner).is_some_and(|tokens| tokens.within(range).first() == Some(&range))
    }

    /// Returns the part of `range` that was pulled from no owner.
    pub fn missing(&self, range: TokenRange) -> TokenRanges {
        let pulled: TokenRanges = self.0.values().flat_map(|tokens| tokens.within(range)).collect();
        pulled.complement().within(range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::Token;

    #[test]
    fn range_with_two_sources_counts_only_for_the_owners_that_both_had_pulled() {
        let [a, b, c] = [1, 2, 3].map(|id| HostId([id; 16]));
        let range = |first, last| TokenRange { first: Token(first), last: Token(last) };
        let of = |owners: [HostId; 2]| {
            PulledTokens(owners.map(|id| (id, TokenRanges::from(TokenRange::ALL))).into())
        };
        let mut pulled = PulledTokens::default();
        pulled.add(&of([a, b]), range(0, 4));
        assert_eq!(pulled.missing(range(0, 9)).bounds(), [(5, 9)]);
        pulled.add(&of([b, c]), range(5, 9));
        assert!(pulled.missing(range(0, 9)).is_empty());
        assert_eq!([a, b, c].map(|owner| pulled.has(owner, range(0, 9))), [false, true, false]);
    }
}
