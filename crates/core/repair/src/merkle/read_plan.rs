//! A copy of the leaves of a cached Merkle tree, from which repair decides what to read.

use super::Mutex;
use super::baselines::Baseline;
use super::cached_leaf::CachedLeaf;
use super::cached_tree::CachedTree;
use super::leaf::LeafRead;
use super::tree::HashSum;
use dunlin_peers::message::stream::LeafLabel;
use dunlin_ranges::purge::ExchangeId;
use dunlin_storage::LogPosition;
use dunlin_types::{HostId, Micros, TableId, TokenRange};
use std::sync::Arc;

/// Lock order: `TreeCache::index`, a stripe, a tree.
pub(super) type SharedTree = Arc<Mutex<CachedTree>>;

/// Read plan for one tree: its leaves at one moment, which tell the ones that must be read and reveal writes
/// that arrive in the meantime.
#[derive(Debug)]
pub struct TreeReadPlan {
    /// Table of the tree.
    pub table: TableId,
    /// Token range of the tree.
    pub range: TokenRange,
    /// Purge horizon: records deleted before it are left out.
    pub horizon: Micros,
    /// Base-2 logarithm of the number of leaves.
    pub leaves_log2: u8,
    /// Highest purge horizon that the range has had; `horizon` unless the caller sets it.
    pub(crate) floor: Micros,
    pub(super) tree: SharedTree,
    pub(super) leaves: Vec<CachedLeaf>,
}

impl TreeReadPlan {
    pub(super) fn new(table: TableId, tree: &SharedTree, horizon: Micros) -> TreeReadPlan {
        let locked = tree.lock();
        let range = locked.range;
        let leaves_log2 = locked.leaves_log2();
        let leaves = locked.leaves().to_vec();
        TreeReadPlan { table, range, horizon, leaves_log2, floor: horizon, tree: tree.clone(), leaves }
    }

    /// Returns each leaf's cached value, or `None` if it must be read from the store.
    pub fn cached(&self) -> impl Iterator<Item = Option<LeafRead>> {
        self.leaves.iter().map(|leaf| leaf.at(self.horizon))
    }

    /// Returns each leaf's label, or `None` if it has no valid one.
    pub fn labels(&self) -> impl Iterator<Item = Option<HashSum>> {
        self.leaves.iter().map(|leaf| leaf.label_at(self.horizon, self.floor))
    }

    /// Like [`TreeReadPlan::labels`], without the labels that began in `generation` or later.
    pub(crate) fn labels_before(&self, generation: u32) -> impl Iterator<Item = Option<HashSum>> {
        self.labels()
            .zip(&self.leaves)
            .map(move |(label, leaf)| label.filter(|_| leaf.generation < generation))
    }

    /// Returns the labels for a new owner, without those of leaves in which something may have been purged.
    pub(crate) fn leaf_labels(&self) -> Vec<Option<LeafLabel>> {
        let label = |&CachedLeaf { label, records, from, upto, .. }: &CachedLeaf| {
            (from <= upto && self.floor <= upto).then_some(LeafLabel { label, records, from, upto })
        };
        self.leaves.iter().map(label).collect()
    }

    /// Returns a number that no other tree of the cache has had.
    pub(crate) fn tree_number(&self) -> u64 {
        self.tree.lock().number
    }

    /// Returns the tree's baseline with a peer.
    pub(crate) fn baseline(&self, peer: HostId) -> Option<Baseline> {
        self.tree.lock().baselines.get(peer)
    }

    /// Records the start of an exchange that covers the writes up to `position`. Returns the present labels, which that
    /// exchange must compare. Records and returns none if the tree was folded or evicted.
    pub(crate) fn start_exchange(&self, exchange: ExchangeId, position: LogPosition) -> Vec<Option<HashSum>> {
        let mut tree = self.tree.lock();
        if tree.leaves().len() != self.leaves.len() {
            return Vec::new();
        }
        tree.baselines.start(exchange, position);
        tree.leaves().iter().map(|leaf| leaf.label_at(self.horizon, self.floor)).collect()
    }

    /// Returns each leaf's number of records at its last read, and its number of writes since.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (u32, u32)> {
        self.leaves.iter().map(|leaf| (leaf.records, leaf.writes))
    }

    /// Returns whether nothing was written to a leaf since the plan was made, and its tree was neither folded nor
    /// evicted.
    pub(crate) fn is_current(&self, leaf: usize) -> bool {
        self.is_current_in(&self.tree.lock(), leaf)
    }

    pub(super) fn is_current_in(&self, tree: &CachedTree, leaf: usize) -> bool {
        let now = tree.leaves();
        now.len() == self.leaves.len() && now[leaf].invalidations == self.leaves[leaf].invalidations
    }
}
