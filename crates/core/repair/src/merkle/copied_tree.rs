//! The Merkle tree of a range that is being copied as blocks. It takes the labels of the source, so that the new replica
//! need not hash what it has received (`design/decisions/streaming.md`).
//!
//! Invariant R18: the tree counts this node's writes from the start of the copy, but nothing reads or saves it until
//! the source has confirmed its labels.

use super::cached_leaf::CachedLeaf;
use super::cached_tree::CachedTree;
use super::tree::leaves_log2_max;
use super::tree_cache::{TreeCache, TreeReadPlan};
use dunlin_replication::message::stream::{LeafLabel, TreeLabels};
use dunlin_types::{TableId, TokenRange};
use std::sync::Arc;

/// An unconfirmed tree in the cache. Dropping it discards that tree.
pub(crate) struct CopiedTree {
    trees: Arc<TreeCache>,
    plan: TreeReadPlan,
    /// [`TreeLabels::tree`] at the start of the copy.
    source_tree: u64,
    /// Number of pages of the copy that have been ingested.
    pages: u64,
}

/// Returns the leaves that have the source's labels, or `None` if they cannot be a tree of `range`.
fn leaves_of(range: TokenRange, theirs: &TreeLabels) -> Option<Vec<CachedLeaf>> {
    let count = theirs.leaves.len();
    let leaf = |leaf: &Option<LeafLabel>| leaf.map_or(CachedLeaf::INVALID, CachedLeaf::unread);
    (count.is_power_of_two() && count <= 1 << leaves_log2_max(range))
        .then(|| theirs.leaves.iter().map(leaf).collect())
}

impl CopiedTree {
    /// Replaces the tree of a range by one with the labels that the source had before it read any page. Returns `None`
    /// if those are malformed.
    pub(crate) fn begin(
        trees: &Arc<TreeCache>,
        table: TableId,
        range: TokenRange,
        theirs: &TreeLabels,
    ) -> Option<CopiedTree> {
        let tree = CachedTree::with_leaves(range, leaves_of(range, theirs)?);
        let plan = trees.open_unconfirmed(table, tree, theirs.foldings);
        Some(CopiedTree { trees: Arc::clone(trees), plan, source_tree: theirs.tree, pages: 0 })
    }

    /// Counts the pages of this range in a file that has been ingested.
    pub(crate) fn ingested(&mut self, pages: &[TokenRange]) {
        self.pages += pages.iter().filter(|page| page.overlaps(self.plan.range)).count() as u64;
    }

    /// Keeps the leaves whose labels equal those that the source had after it read the last page, and makes the tree
    /// usable. Returns their number. All pages must have been ingested, and the leaves must be invalid in which this
    /// node had a record that the pages lack.
    pub(crate) fn confirm(self, theirs: &TreeLabels) -> u64 {
        // A source that has restarted or lost data may no longer have what it sent.
        let leaves = leaves_of(self.plan.range, theirs).filter(|_| theirs.tree == self.source_tree);
        let Some(leaves) = leaves else { return 0 };
        self.trees.confirm(&self.plan, self.pages, CachedTree::with_leaves(self.plan.range, leaves))
    }
}

impl Drop for CopiedTree {
    fn drop(&mut self) {
        self.trees.abandon(&self.plan);
    }
}
