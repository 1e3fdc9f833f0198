//! Narrows the difference between two replicas down to the nodes of their Merkle trees, and then to token ranges.

use super::initiator::{Exchange, RangeDiff, RangeDiffBatch, RepairError};
use super::lists::PendingSlices;
use super::sums::DifferingNode;
use crate::merkle::tree::{LEAVES_LOG2_MAX, MerkleTree};
use dunlin_peers::message::repair::{LEVELS_MAX, PARENTS_MAX, RepairRequest, RepairResponse};
use dunlin_types::{Micros, TokenRange, TokenRanges};

impl Exchange<'_> {
    /// Compares the Merkle trees of the differing ranges and transfers the differing records. Small ranges
    /// share messages and fsyncs, so the cost depends on the number of records rather than of ranges.
    pub(crate) async fn run(&self, ranges: &mut RangeDiffBatch) -> Result<(), RepairError> {
        let mut pending = PendingSlices::default();
        let nodes = self.compare_labels(ranges).await?;
        let nodes = self.compare_changes(nodes, ranges).await?;
        let nodes = self.compare_sums(&nodes).await?;
        for nodes in nodes.chunk_by(|a, b| a.range == b.range) {
            let DifferingNode { range, horizon, .. } = nodes[0];
            ranges.update(range.first, |done| done.outcome.leaves_differing += nodes.len() as u64);
            let joined: TokenRanges = nodes.iter().map(|node| node.tokens).collect();
            for tokens in joined {
                let wide = self.reader.trees.chunks().wide_tokens(self.table, tokens);
                pending.add(tokens, &wide, horizon);
            }
        }
        self.compare_pending(&mut pending, ranges).await
    }

    /// Returns the deepest nodes that both replicas have and whose labels differ, in token order.
    async fn compare_labels(&self, ranges: &RangeDiffBatch) -> Result<Vec<DifferingNode>, RepairError> {
        // The roots may be equal once the local one is computed at the common horizon. Invariant R14: even an equal
        // root is read again, because that horizon has been adopted since.
        let may_be_equal = |diff: &&RangeDiff| {
            diff.mine.horizon != diff.theirs.horizon || diff.mine.root == Some(diff.theirs.root)
        };
        let wanted: Vec<_> = ranges
            .0
            .values()
            .filter(may_be_equal)
            .map(|diff| (diff.done.range, diff.theirs.horizon))
            .collect();
        let small = self.reader.small_roots(self.hasher, self.table, &wanted).await;

        let mut small = small.into_iter();
        let mut nodes = Vec::new();
        for diff in ranges.0.values() {
            let RangeDiff { theirs, done, .. } = diff;
            if may_be_equal(&diff) && small.next().flatten() == Some(theirs.root) {
                continue;
            }
            let range = done.range;
            let horizon = theirs.horizon;
            let (mine, _) = self.reader.tree(self.hasher, self.table, range, horizon).await?;
            if mine.root() == theirs.root {
                continue;
            }

            // The two trees may have different depths; they are comparable down to the shallower one.
            let (my_depth, their_depth) = (mine.leaves_log2(), theirs.leaves_log2.min(LEAVES_LOG2_MAX));
            let level = my_depth.min(their_depth);
            // Labels pass in one direction, so that all replicas of a range end up with the same.
            let leads = my_depth > their_depth || (my_depth == their_depth && self.is_higher);
            let records = self.reader.trees.leaf_records() << my_depth.abs_diff(their_depth);
            for index in self.descend(&mine, range, horizon, level).await? {
                let tokens = mine.slice(level, index);
                nodes.push(DifferingNode { range, horizon, level, leads, index, tokens, records });
            }
        }
        Ok(nodes)
    }

    /// Descends both trees and returns the indexes of the differing nodes at `depth`.
    async fn descend(
        &self,
        mine: &MerkleTree,
        range: TokenRange,
        horizon: Micros,
        depth: u8,
    ) -> Result<Vec<u32>, RepairError> {
        let mut level = 0;
        let mut differing = vec![0u32];
        while level < depth {
            let down = LEVELS_MAX.min(depth - level);
            let mut below = Vec::new();
            for parents in differing.chunks(PARENTS_MAX) {
                let table = self.table;
                let parents = parents.to_vec();
                let request =
                    RepairRequest::Nodes { table, range, horizon, level, down, parents: parents.clone() };
                let theirs = match self.peer.request(request).await? {
                    RepairResponse::Nodes(nodes) if nodes.len() == parents.len() << down => nodes,
                    _ => return Err(RepairError::Protocol("invalid response to Nodes")),
                };
                let children = parents.iter().flat_map(|&p| p << down..(p + 1) << down);
                for (index, digest) in children.zip(theirs) {
                    if mine.node(level + down, index) != Some(digest) {
                        below.push(index);
                    }
                }
            }

            differing = below;
            level += down;
        }
        Ok(differing)
    }
}
