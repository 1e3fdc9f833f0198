//! The initiator's comparison of tree nodes by what has changed below them since the last repair of the two replicas.
//! Only the changed tokens are listed, so the cost does not depend on the size of a leaf.

use super::initiator::{Exchange, RangeDiffBatch, RepairError};
use super::lists::PendingSlices;
use super::sums::{DifferingNode, by_range, request_length};
use crate::merkle::node_changes::RECORDS_PER_TOKEN;
use dunlin_peers::message::repair::{
    CHANGED_MAX, LabelPair, NodeChanges, RangeNodes, RepairPurpose, RepairRequest, RepairResponse,
};
use dunlin_ranges::purge::ExchangeRole;
use dunlin_types::{Token, TokenRange};
use std::collections::BTreeSet;

/// A node with different labels, of which both replicas know the changes.
struct ChangedNode {
    node: DifferingNode,
    labels: LabelPair,
    /// The tokens that either replica has changed.
    tokens: BTreeSet<Token>,
}

impl ChangedNode {
    fn new(node: DifferingNode, mine: NodeChanges, theirs: NodeChanges) -> ChangedNode {
        let (leader, follower) =
            if node.leads { (mine.label, theirs.label) } else { (theirs.label, mine.label) };
        let tokens = mine.tokens.into_iter().chain(theirs.tokens).collect();
        ChangedNode { node, labels: LabelPair { leader, follower }, tokens }
    }
}

impl Exchange<'_> {
    /// Transfers the differing records below those of `nodes` whose changes both replicas know, and returns the other
    /// nodes. The nodes must be in token order.
    pub(super) async fn compare_changes(
        &self,
        nodes: Vec<DifferingNode>,
        ranges: &mut RangeDiffBatch,
    ) -> Result<Vec<DifferingNode>, RepairError> {
        // Invariant R17: no write shows what a replica has lost.
        if self.purpose == RepairPurpose::Resync || self.reader.runtime.buggify("repair_reads_leaves") {
            return Ok(nodes);
        }

        let mut unknown = Vec::new();
        let mut rest = &nodes[..];
        while !rest.is_empty() {
            let (asked, later) = rest.split_at(request_length(rest, CHANGED_MAX as u64 * RECORDS_PER_TOKEN));
            let changed = self.find_changes(asked, &mut unknown).await?;
            let equal = self.compare_tokens(changed, ranges).await?;
            if self.purpose == RepairPurpose::Repair {
                self.unify_labels(&equal).await?;
            }
            rest = later;
        }
        unknown.sort_by_key(|node| node.tokens.first);
        Ok(unknown)
    }

    /// Returns the nodes whose labels still differ, with their changes. Adds those without any list to `unknown`.
    async fn find_changes(
        &self,
        nodes: &[DifferingNode],
        unknown: &mut Vec<DifferingNode>,
    ) -> Result<Vec<ChangedNode>, RepairError> {
        let table = self.table;
        let all = by_range(nodes.iter().map(|node| (*node, ())));
        let mut known = Vec::new();
        for (node, mine) in nodes.iter().zip(self.reader.node_changes(table, self.host, &all).await?) {
            match mine {
                Some(mine) => known.push((*node, mine)),
                None => unknown.push(*node),
            }
        }
        if known.is_empty() {
            return Ok(Vec::new());
        }

        let ranges = by_range(known.iter().map(|(node, _)| (*node, ())));
        let invalid = || RepairError::Protocol("invalid response to Changes");
        let theirs = match self.peer.request(RepairRequest::Changes { table, ranges }).await? {
            RepairResponse::Changes(theirs) if theirs.len() == known.len() => theirs,
            _ => return Err(invalid()),
        };

        let mut changed = Vec::new();
        for ((node, mine), theirs) in known.into_iter().zip(theirs) {
            match theirs {
                None => unknown.push(node),
                Some(theirs) if !theirs.tokens.iter().all(|token| node.tokens.contains(*token)) => {
                    return Err(invalid());
                }
                // A write that was in flight has arrived.
                Some(theirs) if theirs.label == mine.label => {}
                Some(theirs) => changed.push(ChangedNode::new(node, mine, theirs)),
            }
        }
        Ok(changed)
    }

    /// Lists the changed tokens and transfers the records that differ. Returns the nodes in which none did.
    async fn compare_tokens(
        &self,
        nodes: Vec<ChangedNode>,
        ranges: &mut RangeDiffBatch,
    ) -> Result<Vec<ChangedNode>, RepairError> {
        let mut pending = PendingSlices::default();
        for ChangedNode { node, tokens, .. } in &nodes {
            for &token in tokens {
                let tokens = TokenRange::single(token);
                pending.add(
                    tokens,
                    &self.reader.trees.chunks().wide_tokens(self.table, tokens),
                    node.horizon,
                );
                pending.equal.insert(token);
            }
        }
        self.compare_pending(&mut pending, ranges).await?;

        let (equal, differing): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|changed| changed.tokens.is_subset(&pending.equal));
        for ChangedNode { node, .. } in differing {
            ranges.update(node.range.first, |done| done.outcome.leaves_differing += 1);
            self.reader.runtime.event("changes_differed", self.table.0, node.index.into());
        }
        Ok(equal)
    }

    /// Has the follower adopt the leader's labels of nodes with equal records, unless either label has changed since
    /// before they were compared.
    async fn unify_labels(&self, nodes: &[ChangedNode]) -> Result<(), RepairError> {
        let table = self.table;
        let side = ExchangeRole::Initiator;
        let mut ranges = by_range(nodes.iter().map(|changed| (changed.node, changed.labels)));
        let confirmed = self.reader.confirm_labels(table, side, &ranges).await?;
        retain_confirmed(&mut ranges, side, confirmed);
        if ranges.is_empty() {
            return Ok(());
        }

        let count: usize = ranges.iter().map(|range| range.nodes.len()).sum();
        match self.peer.request(RepairRequest::Labels { table, ranges: ranges.clone() }).await? {
            RepairResponse::Labels(confirmed) if confirmed.len() == count => {
                retain_confirmed(&mut ranges, ExchangeRole::Responder, confirmed);
            }
            _ => return Err(RepairError::Protocol("invalid response to Labels")),
        }
        self.reader.follow_changes(table, side, &ranges);
        Ok(())
    }
}

/// Removes the nodes that `side` leads and has not confirmed.
fn retain_confirmed(ranges: &mut Vec<RangeNodes<LabelPair>>, side: ExchangeRole, confirmed: Vec<bool>) {
    let mut confirmed = confirmed.into_iter();
    ranges.retain_mut(|range| {
        let follows = range.leader() != side;
        range.nodes.retain(|_| confirmed.next() == Some(true) || follows);
        !range.nodes.is_empty()
    });
}
