//! The sums of the records below tree nodes whose labels differ between two replicas, and the adoption of labels.
//!
//! Labels also differ if the same records result from different writes. Where the sums are equal, one replica adopts
//! the other's label, so that the next comparison reads nothing.

use super::leaf::LeafRead;
use super::leaf_scan::{LeafScan, runs_of};
use super::read::RepairReader;
use super::tree::{HashSum, RecordHasher};
use dunlin_peers::message::repair::{NodeSum, ROOTS_RECORDS_MAX, RangeSums, RepairPurpose};
use dunlin_peers::store::StoreError;
use dunlin_ranges::purge::ExchangeRole;
use dunlin_types::TableId;

impl RepairReader {
    /// Returns this replica's sum for each node of `ranges`, with its label if `side` is the leader of a repair. A node
    /// has none if the tree is not that deep, or if the earlier ranges took [`ROOTS_RECORDS_MAX`] records.
    pub(crate) async fn node_sums(
        &self,
        hasher: &RecordHasher,
        table: TableId,
        purpose: RepairPurpose,
        side: ExchangeRole,
        ranges: &[RangeSums],
    ) -> Result<Vec<Option<NodeSum>>, StoreError> {
        let mut sums = Vec::new();
        let mut records = 0;
        for asked in ranges {
            if records >= ROOTS_RECORDS_MAX {
                break;
            }
            let (found, read) = self.read_sums(hasher, table, asked).await?;
            sums.push(found);
            records += read;
        }
        sums.resize(ranges.len(), Vec::new());

        let is_leader = |asked: &RangeSums| purpose == RepairPurpose::Repair && asked.leader() == side;
        if ranges.iter().any(is_leader) {
            // Invariant R9: a read can see a write that has yet to reach its label. This waits for such writes (S5).
            self.local.store.sync().await?;
        }

        let mut nodes = Vec::new();
        for (asked, sums) in ranges.iter().zip(sums) {
            let labelled = if is_leader(asked) { self.labelled_sums(table, asked) } else { Vec::new() };
            for at in 0..asked.nodes.len() {
                nodes.push(sums.get(at).map(|sum| {
                    let now = labelled.get(at).copied().flatten().filter(|(now, _)| now == sum);
                    NodeSum { sum: sum.digest(), label: now.map(|(_, label)| label.digest()) }
                }));
            }
        }
        Ok(nodes)
    }

    /// Reads the leaves below some nodes that have no cached sum. Returns the sums of the nodes, or none if the tree is
    /// not that deep, and the number of records read. The sums include every write applied before the call.
    pub(crate) async fn read_sums(
        &self,
        hasher: &RecordHasher,
        table: TableId,
        asked: &RangeSums,
    ) -> Result<(Vec<HashSum>, u64), StoreError> {
        let RangeSums { range, horizon, level, .. } = *asked;
        let mut plan = self.plan_tree(table, range, horizon);
        let mut records = 0;
        if plan.is_none() {
            // Without a tree, this replica could not adopt the peer's label, and would differ in every round.
            records = self.tree(hasher, table, range, horizon).await?.1;
            plan = self.plan_tree(table, range, horizon);
        }
        let Some(plan) = plan.filter(|plan| plan.leaves_log2 >= level) else {
            return Ok((Vec::new(), records));
        };

        let down = plan.leaves_log2 - level;
        let is_asked = |leaf: u32| asked.nodes.binary_search_by_key(&(leaf >> down), |node| node.0).is_ok();
        let runs =
            runs_of((0u32..).zip(plan.cached()).map(|(leaf, cached)| cached.is_none() && is_asked(leaf)));
        let mut leaves: Vec<LeafRead> = plan.cached().map(Option::unwrap_or_default).collect();
        let mut scan = LeafScan::new(self, hasher, &plan);
        for run in runs {
            records += scan.run(run, &mut leaves).await?;
        }

        let sums = asked.nodes.iter().map(|&(node, _)| {
            below(&leaves, node, down).iter().fold(HashSum::default(), |sum, leaf| sum + leaf.sum)
        });
        Ok((sums.collect(), records))
    }

    /// Returns the cached sum and the label of each node, if no leaf below it is written or may have lost a tombstone to
    /// a purge. The list is empty if the tree is not that deep.
    fn labelled_sums(&self, table: TableId, asked: &RangeSums) -> Vec<Option<(HashSum, HashSum)>> {
        let plan = self.plan_tree(table, asked.range, asked.horizon);
        let Some(plan) = plan.filter(|plan| plan.leaves_log2 >= asked.level) else { return Vec::new() };
        let leaves: Vec<_> = plan.cached().zip(plan.labels()).collect();
        let labelled = asked.nodes.iter().map(|&(node, _)| {
            let mut sum = HashSum::default();
            let mut label = HashSum::default();
            for &(read, own) in below(&leaves, node, plan.leaves_log2 - asked.level) {
                sum = sum + read.filter(|read| !read.may_include_purged(plan.floor))?.sum;
                label = label + own?;
            }
            Some((sum, label))
        });
        labelled.collect()
    }

    /// Adopts the labels that the peer has sent with its sums, where this replica has the same sums.
    pub(crate) fn follow_labels(&self, table: TableId, theirs: &[RangeSums]) {
        let adopted: u64 = theirs.iter().map(|range| self.trees.adopt_labels(table, range)).sum();
        if adopted > 0 {
            self.runtime.event("label_adopted", table.0, adopted);
        }
    }
}

/// Returns the leaves that lie `down` levels below a node, which must exist.
pub(super) fn below<T>(leaves: &[T], node: u32, down: u8) -> &[T] {
    &leaves[(node as usize) << down..][..1usize << down]
}
