//! The tokens below tree nodes that have changed since the last repair with a peer, and the adoption of labels where
//! the replicas agree on all of them.

use super::node_sums::below;
use super::read::RepairReader;
use super::tree::{HashSum, slice};
use super::tree_cache::TreeReadPlan;
use dunlin_peers::message::repair::{CHANGED_MAX, LabelPair, NodeChanges, RangeNodes, RepairDigest};
use dunlin_peers::store::StoreError;
use dunlin_ranges::purge::ExchangeRole;
use dunlin_storage::{ChangedTokensPage, ChangedTokensRequest, LogPosition};
use dunlin_types::{HostId, Position, TableId, Token, TokenRange, TokenRanges};
use std::sync::atomic::Ordering;

/// Number of records that cost as much to read in sequence as one token on its own. A node is read whole if a larger
/// share of it has changed.
pub(crate) const RECORDS_PER_TOKEN: u64 = 8;
/// Number of changed tokens that even the smallest node may have.
const TOKENS_MIN: usize = 8;
/// Maximum number of token ranges in one read of the store.
const READ_RANGES_MAX: usize = 64;

/// A node whose changed tokens are being collected.
struct NodeScan {
    tokens: TokenRange,
    /// `None` if the node must be read whole.
    changes: Option<NodeChanges>,
    /// Maximum number of changed tokens.
    limit: usize,
}

/// Adds ascending tokens to the ascending nodes that contain them.
fn add_tokens(nodes: &mut [NodeScan], tokens: &[Token]) {
    for &token in tokens {
        let node = &mut nodes[nodes.partition_point(|node| node.tokens.last < token)];
        let Some(changes) = &mut node.changes else { continue };
        if changes.tokens.last() != Some(&token) {
            changes.tokens.push(token);
        }
        if changes.tokens.len() > node.limit {
            node.changes = None;
        }
    }
}

impl RepairReader {
    /// Returns the changes below each node of `ranges` since the last repair with `peer`: at most [`CHANGED_MAX`] tokens
    /// in all. A node has none if it must be read whole, because that repair says nothing about it, or much has changed.
    pub(crate) async fn node_changes(
        &self,
        table: TableId,
        peer: HostId,
        ranges: &[RangeNodes<()>],
    ) -> Result<Vec<Option<NodeChanges>>, StoreError> {
        let count: usize = ranges.iter().map(|asked| asked.nodes.len()).sum();
        let mut all = Vec::with_capacity(count);
        for asked in ranges {
            match self.begin_changes(table, peer, asked, CHANGED_MAX / count.max(1)) {
                Some((since, mut nodes)) => {
                    self.collect_changes(table, since, &mut nodes).await?;
                    all.extend(nodes.into_iter().map(|node| node.changes));
                }
                None => all.extend(asked.nodes.iter().map(|_| None)),
            }
        }
        Ok(all)
    }

    /// Returns the plan of a tree that has the asked nodes, unless the range is lost or its purge horizon has fallen.
    fn plan_nodes<T>(&self, table: TableId, asked: &RangeNodes<T>) -> Option<TreeReadPlan> {
        self.local.store.check_readable(table, asked.range).ok()?;
        let plan = self.plan_tree(table, asked.range, asked.horizon)?;
        (plan.leaves_log2 >= asked.level && plan.floor <= plan.horizon).then_some(plan)
    }

    /// Returns the position of the baseline with `peer`, and the nodes with their labels but no tokens yet.
    fn begin_changes(
        &self,
        table: TableId,
        peer: HostId,
        asked: &RangeNodes<()>,
        tokens_max: usize,
    ) -> Option<(LogPosition, Vec<NodeScan>)> {
        let plan = self.plan_nodes(table, asked)?;
        let baseline = plan.baseline(peer)?;
        let down = plan.leaves_log2 - asked.level;
        // Invariant R17: a label that has begun again may stand for a change that no write has made.
        let labels: Vec<_> = plan.labels_before(baseline.generation).collect();
        let records: Vec<_> = plan.counts().map(|(records, _)| u64::from(records)).collect();

        let nodes = asked.nodes.iter().map(|&(index, ())| {
            let worthwhile = below(&records, index, down).iter().sum::<u64>() / RECORDS_PER_TOKEN;
            NodeScan {
                tokens: slice(asked.range, asked.level, index),
                changes: node_label(&labels, index, down)
                    .map(|label| NodeChanges { label, tokens: Vec::new() }),
                limit: usize::try_from(worthwhile).unwrap_or(usize::MAX).max(TOKENS_MIN).min(tokens_max),
            }
        });
        Some((baseline.position, nodes.collect()))
    }

    /// Adds the tokens that have changed after `since` to ascending nodes.
    async fn collect_changes(
        &self,
        table: TableId,
        since: LogPosition,
        nodes: &mut [NodeScan],
    ) -> Result<(), StoreError> {
        // A wide partition counts as changed. Its chunks show where, without a scan of its rows.
        let wide: Vec<Token> =
            nodes.iter().flat_map(|node| self.trees.chunks().wide_tokens(table, node.tokens)).collect();
        add_tokens(nodes, &wide);

        let mut done: TokenRanges = wide.into_iter().map(TokenRange::single).collect();
        let mut after = None;
        loop {
            let open: TokenRanges =
                nodes.iter().filter(|node| node.changes.is_some()).map(|node| node.tokens).collect();
            let ranges: Vec<TokenRange> = open.without(&done).into_iter().take(READ_RANGES_MAX).collect();
            let Some(&TokenRange { last, .. }) = ranges.last() else { return Ok(()) };

            let page = self.throttled_changes(table, since, ranges, after).await?;
            add_tokens(nodes, &page.tokens);
            after = page.resume;
            if after.is_none() {
                done = done.into_iter().chain([TokenRange { first: Token(0), last }]).collect();
            }
        }
    }

    async fn throttled_changes(
        &self,
        table: TableId,
        since: LogPosition,
        ranges: Vec<TokenRange>,
        after: Option<Position>,
    ) -> Result<ChangedTokensPage, StoreError> {
        let limits = (self.config.page_records, self.config.page_bytes);
        let (_, bytes) = self.foreground.limit_page(self.runtime.mono(), limits);
        let request = ChangedTokensRequest { table, since, ranges, after, bytes };
        let page = self.local.store.changed_tokens(request).await?;
        self.records_read.fetch_add(page.entries, Ordering::Relaxed);
        self.foreground.throttle_bytes(&*self.runtime, page.bytes, 0).await;
        Ok(page)
    }

    /// Returns for each node of `ranges` whether this replica, which is `side`, leads and still has its label.
    pub(crate) async fn confirm_labels(
        &self,
        table: TableId,
        side: ExchangeRole,
        ranges: &[RangeNodes<LabelPair>],
    ) -> Result<Vec<bool>, StoreError> {
        if ranges.iter().any(|asked| asked.leader() == side) {
            // Invariant R9: the comparison can have seen a write that has yet to reach its label (S5).
            self.local.store.sync().await?;
        }

        let mut confirmed = Vec::new();
        for asked in ranges {
            let plan = self.plan_nodes(table, asked).filter(|_| asked.leader() == side);
            let Some(plan) = plan else {
                confirmed.extend(asked.nodes.iter().map(|_| false));
                continue;
            };
            let labels: Vec<_> = plan.labels().collect();
            let down = plan.leaves_log2 - asked.level;
            let is_same =
                |(index, pair): &(u32, LabelPair)| node_label(&labels, *index, down) == Some(pair.leader);
            confirmed.extend(asked.nodes.iter().map(is_same));
        }
        Ok(confirmed)
    }

    /// Adopts the peer's labels where it leads and this replica, which is `side`, still has its own. The peer must have
    /// confirmed them.
    pub(crate) fn follow_changes(
        &self,
        table: TableId,
        side: ExchangeRole,
        ranges: &[RangeNodes<LabelPair>],
    ) {
        let followed = ranges.iter().filter(|theirs| theirs.leader() != side);
        let adopted: u64 = followed.map(|theirs| self.trees.replace_labels(table, theirs)).sum();
        if adopted > 0 {
            self.runtime.event("label_adopted_unread", table.0, adopted);
        }
    }
}

/// Returns the label of a node, if all leaves `down` levels below it have one.
fn node_label(labels: &[Option<HashSum>], node: u32, down: u8) -> Option<RepairDigest> {
    let sum =
        below(labels, node, down).iter().try_fold(HashSum::default(), |sum, label| Some(sum + (*label)?));
    sum.map(HashSum::digest)
}
