//! The initiator's comparison of the sums below tree nodes whose labels differ. Only nodes with different sums are
//! listed.

use super::initiator::{Exchange, RepairError};
use crate::merkle::tree::LEAF_RECORDS;
use dunlin_peers::message::repair::{
    NODES_MAX, NodeSum, RangeNodes, RangeSums, RepairRequest, RepairResponse,
};
use dunlin_ranges::purge::ExchangeRole;
use dunlin_types::{Micros, TokenRange};

/// Estimated number of records for which one request asks. The closer in time the two replicas read them, the less
/// likely is a write in between.
const REQUEST_RECORDS: u64 = NODES_MAX as u64 * LEAF_RECORDS;

/// A tree node that differs between two replicas. The fields that [`RangeNodes`] also has mean the same.
#[derive(Clone, Copy, Debug)]
pub(super) struct DifferingNode {
    pub(super) range: TokenRange,
    pub(super) horizon: Micros,
    pub(super) level: u8,
    pub(super) leads: bool,
    /// Index within the level.
    pub(super) index: u32,
    /// Tokens that the node covers.
    pub(super) tokens: TokenRange,
    /// Estimated number of records; at least [`LEAF_RECORDS`].
    pub(super) records: u64,
}

impl Exchange<'_> {
    /// Reads the records below `nodes` on both replicas, and returns the nodes whose sums are not known to be equal.
    /// The nodes must be in token order.
    pub(super) async fn compare_sums(
        &self,
        mut nodes: &[DifferingNode],
    ) -> Result<Vec<DifferingNode>, RepairError> {
        let table = self.table;
        let purpose = self.purpose;
        let mut differing = Vec::new();
        while !nodes.is_empty() {
            let (asked, rest) = nodes.split_at(request_length(nodes, REQUEST_RECORDS));
            let mut ranges = by_range(asked.iter().map(|node| (*node, None)));
            let mine =
                self.reader.node_sums(self.hasher, table, purpose, ExchangeRole::Initiator, &ranges).await?;
            set_sums(&mut ranges, &mine);

            let request = RepairRequest::Sums { table, purpose, ranges: ranges.clone() };
            let theirs = match self.peer.request(request).await? {
                RepairResponse::Sums(sums) if sums.len() == asked.len() => sums,
                _ => return Err(RepairError::Protocol("invalid response to Sums")),
            };
            set_sums(&mut ranges, &theirs);
            self.reader.follow_labels(table, &ranges);

            for ((node, mine), theirs) in asked.iter().zip(mine).zip(theirs) {
                if mine.zip(theirs).is_none_or(|(mine, theirs)| mine.sum != theirs.sum) {
                    differing.push(*node);
                }
            }
            nodes = rest;
        }
        Ok(differing)
    }
}

/// Returns the number of leading nodes that fit in one request for about `records_max` records: at least one.
pub(super) fn request_length(nodes: &[DifferingNode], records_max: u64) -> usize {
    let mut records = 0;
    let fitting = nodes.iter().take(NODES_MAX).take_while(|node| {
        records += node.records;
        records <= records_max
    });
    fitting.count().max(1)
}

/// Groups nodes in token order, each with a value, as a request has them.
pub(super) fn by_range<T>(nodes: impl Iterator<Item = (DifferingNode, T)>) -> Vec<RangeNodes<T>> {
    let mut ranges: Vec<RangeNodes<T>> = Vec::new();
    for (DifferingNode { range, horizon, level, leads, index, .. }, value) in nodes {
        match ranges.last_mut() {
            Some(last) if last.range == range => last.nodes.push((index, value)),
            _ => ranges.push(RangeNodes { range, horizon, level, leads, nodes: vec![(index, value)] }),
        }
    }
    ranges
}

fn set_sums(ranges: &mut [RangeSums], sums: &[Option<NodeSum>]) {
    for (node, sum) in ranges.iter_mut().flat_map(|range| &mut range.nodes).zip(sums) {
        node.1 = *sum;
    }
}
