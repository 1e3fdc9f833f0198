//! The receiver's side of copying Merkle labels with the blocks. A failure here only leaves leaves to be read later.
//!
//! Invariant R18: a leaf takes the source's label if both nodes have had the same writes in it during the copy, and the
//! pages have all that this node had before.

use super::progress::Transfer;
use crate::exchange::initiator::RepairError;
use crate::exchange::respond::RepairClusterInfo;
use crate::merkle::copied_tree::CopiedTree;
use crate::merkle::tree::RecordHasher;
use dunlin_peers::message::stream::{StreamAction, StreamRequest, StreamResponse, TreeLabels};
use dunlin_peers::message::{ReplicaRequest, ReplicaResponse};
use dunlin_storage::BlockPage;
use dunlin_types::record::raw::{JoinResult, join};
use dunlin_types::runtime::{blocking, boxed};
use dunlin_types::{HostId, ScannedRecord, TableId, Token, TokenRange};
use futures::stream::StreamExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Number of concurrent requests for labels.
const CALLS_MAX: usize = 8;

/// The unconfirmed trees of a pass over the gained ranges, by table and first token.
pub(super) type CopiedTrees = Mutex<BTreeMap<(TableId, Token), CopiedTree>>;

/// The copy of the labels of one table.
#[derive(Clone, Copy)]
pub(super) struct LabelCopy<'a> {
    pub(super) transfer: &'a Transfer<'a>,
    pub(super) table: TableId,
    pub(super) trees: &'a CopiedTrees,
}

impl LabelCopy<'_> {
    /// Takes the labels of vnodes of which no page has been requested yet, each from the source of all its pages.
    pub(super) async fn begin(self, vnodes: Vec<(TokenRange, HostId)>) {
        let cache = self.transfer.repairer.trees();
        let Some(partitioner) = self.transfer.core.views.partitioner() else { return };
        cache.seed_labels(&RecordHasher::new(partitioner));
        self.fetch_all(vnodes, &|range, theirs| {
            if let Some(tree) = CopiedTree::begin(cache, self.table, range, &theirs) {
                self.trees.lock().insert((self.table, range.first), tree);
            }
        })
        .await;
    }

    fn has_tree(self, vnode: TokenRange) -> bool {
        self.trees.lock().contains_key(&(self.table, vnode.first))
    }

    /// Returns the records that this node has in a piece of a vnode, which its pages must include. Invalidates the
    /// leaves for which it cannot.
    pub(super) async fn own_records(self, vnode: TokenRange, piece: TokenRange) -> Vec<ScannedRecord> {
        if !self.has_tree(vnode) {
            return Vec::new();
        }
        let core = self.transfer.core;
        let bytes = core.node.config.repair.stream_page_bytes;
        let (records, unread) = match core.local.store.scan(self.table, piece, None, usize::MAX, bytes).await
        {
            Ok(page) if !page.more => return page.entries,
            Ok(page) => {
                let first = page.last_position().map_or(piece.first, |(token, _)| token);
                (page.entries, TokenRange { first, ..piece })
            }
            Err(_) => (Vec::new(), piece),
        };
        self.transfer.repairer.trees().reset_labels(self.table, unread);
        records
    }

    /// Returns those of the `own` records that would change what a page has.
    pub(super) async fn not_in(self, page: &BlockPage, own: Vec<ScannedRecord>) -> Vec<ScannedRecord> {
        if own.is_empty() {
            return own;
        }
        let (page, all) = (page.clone(), own.clone());
        blocking(&*self.transfer.core.runtime, move || missing_from(&page, all)).await.unwrap_or(own)
    }

    /// Invalidates the leaves of own records that no page has included.
    pub(super) fn invalidate(self, own: &[ScannedRecord]) {
        for record in own {
            self.transfer.repairer.trees().invalidate_leaf(self.table, record.token);
        }
    }

    /// Notes the ingestion of a file with these pages, which must ascend.
    pub(super) fn ingested(self, pages: &[TokenRange]) {
        let Some(last) = pages.last() else { return };
        for (_, tree) in self.trees.lock().range_mut((self.table, Token(0))..=(self.table, last.last)) {
            tree.ingested(pages);
        }
    }

    /// Has their sources confirm the labels of vnodes whose pages have all been ingested.
    pub(super) async fn confirm(self, mut vnodes: Vec<(TokenRange, HostId)>) {
        vnodes.retain(|(range, _)| self.has_tree(*range));
        self.fetch_all(vnodes, &|range, theirs| {
            let tree = self.trees.lock().remove(&(self.table, range.first));
            let leaves = tree.map_or(0, |tree| tree.confirm(&theirs));
            if leaves > 0 {
                self.transfer.core.runtime.event("stream_labels_copied", self.table.0, leaves);
            }
        })
        .await;
    }

    /// Calls `received` with the present labels of each vnode whose source sends them.
    async fn fetch_all(
        self,
        vnodes: Vec<(TokenRange, HostId)>,
        received: &(dyn Fn(TokenRange, TreeLabels) + Sync),
    ) {
        let Transfer { repairer, layout, .. } = *self.transfer;
        let mut calls = Vec::new();
        for (range, source) in vnodes {
            let request = StreamRequest { layout, table: self.table, action: StreamAction::Labels { range } };
            calls.push(boxed(async move {
                (range, repairer.peer(source).call(ReplicaRequest::Stream(Box::new(request))).await)
            }));
        }

        let mut calls = futures::stream::iter(calls).buffer_unordered(CALLS_MAX);
        while let Some((range, response)) = calls.next().await {
            let response = match response {
                Ok(ReplicaResponse::Stream(response)) => *response,
                // Each further call could wait as long for a source that is failing.
                Err(RepairError::Unreachable(_)) => return,
                _ => continue,
            };
            if let StreamResponse::Labels(Some(theirs)) = response {
                received(range, theirs);
            }
        }
    }
}

/// Returns those of the ascending records that add something to the records of a page; all if the page is corrupt.
fn missing_from(page: &BlockPage, own: Vec<ScannedRecord>) -> Vec<ScannedRecord> {
    let mut is_included = vec![false; own.len()];
    let mut next = 0;
    let mut merged = Vec::new();
    let visited = page.visit(&mut |token, key, record| {
        while let Some(mine) = own.get(next).filter(|mine| (mine.token, mine.key.as_bytes()) <= (token, key))
        {
            is_included[next] = (mine.token, mine.key.as_bytes()) == (token, key)
                && join(record, mine.record.as_slice(), &mut merged) == Ok(JoinResult::First);
            next += 1;
        }
        Ok(())
    });
    let missing =
        own.into_iter().zip(is_included).filter(|(_, is_included)| visited.is_err() || !is_included);
    missing.map(|(record, _)| record).collect()
}
