//! Paged reads of a local range for repair, producing a Merkle tree or a list of record summaries.

use super::leaf::LeafRead;
use super::summary::Trimming;
use super::tree::{self, HashSum, MerkleTree, RecordHasher};
use super::tree_cache::{TreeCache, TreeReadPlan};
use crate::foreground::ForegroundLoad;
use crate::message::repair::{RECORD_BYTES_MAX, RECORDS_MAX, RecordSummary};
use crate::store::{RecordPage, ReplicaStore, ScannedRecord, StoreError};
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use dunlin_types::{Key, Micros, TableId, Token, TokenRange};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A position in (token, key) order.
pub type TokenKeyPosition = (Token, Key);

/// Fixed cost of one scan call, expressed as a number of records.
const SCAN_RECORDS: usize = 8;
/// Factor by which the leaves may exceed their target record count before the tree is rebuilt with more
/// leaves.
const REBUILD_FACTOR: u64 = 4;

/// Throttled reader of the local replica for repair.
#[derive(Clone)]
pub struct RepairReader {
    /// Clock and timers.
    pub runtime: SharedRuntime,
    /// Storage of the local replica.
    pub store: Arc<dyn ReplicaStore>,
    /// Merkle tree cache of the local replica.
    pub trees: Arc<TreeCache>,
    /// Returns, for a table, whether expired cells and siblings are removed from its records before they are
    /// hashed.
    pub trimming: Arc<dyn Fn(TableId) -> Trimming + Send + Sync>,
    /// Client load, used for throttling.
    pub foreground: Arc<ForegroundLoad>,
    /// Maximum number of records per page.
    pub page_records: usize,
    /// Approximate maximum size of a page in bytes.
    pub page_bytes: usize,
    /// Pause after each page, in addition to throttling for client load.
    pub page_pause: Duration,
}

impl RepairReader {
    /// Returns the Merkle tree of a range, excluding records deleted or expired before `horizon`, and the
    /// number of records read to build it. The tree includes every write applied before the call.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read or a record cannot be decoded.
    pub async fn tree(
        &self,
        hasher: &RecordHasher,
        table: TableId,
        range: TokenRange,
        horizon: Micros,
    ) -> Result<(MerkleTree, u64), StoreError> {
        // Register the tree before reading, so that concurrent writes invalidate its leaves.
        let mut plan = self
            .trees
            .plan(table, range, horizon)
            .unwrap_or_else(|| self.trees.open(table, range, horizon, 0));
        let mut first = None;
        // With no cached leaves, resizing the tree costs nothing. Its depth may date from when the table was
        // empty.
        if plan.cached().all(|leaf| leaf.is_none()) {
            let page = self.throttled_page(table, range, None).await?;
            match self.leaves_for(range, &page) {
                more if more > plan.leaves_log2 => plan = self.trees.open(table, range, horizon, more),
                // Most ranges are small: reuse this page so that they are read only once.
                _ => first = Some(page),
            }
        }
        let mut leaves: Vec<LeafRead> = plan.cached().map(Option::unwrap_or_default).collect();
        let mut records = 0;
        let mut scan = LeafScan { first, ..LeafScan::new(self, hasher, &plan) };
        for run in unknown_runs(&plan) {
            records += scan.run(run, &mut leaves).await?;
        }
        let total_records: u64 = leaves.iter().map(|leaf| u64::from(leaf.records)).sum();
        // The leaves have grown too large: evict the tree, so that the next call builds a deeper one.
        if total_records > leaves.len() as u64 * self.trees.leaf_records() * REBUILD_FACTOR
            && plan.leaves_log2 < tree::leaves_log2_max(range)
        {
            self.trees.evict(table, range);
        }
        let sums: Vec<HashSum> = leaves.iter().map(|leaf| leaf.sum).collect();
        Ok((MerkleTree::fold(range, &sums), records))
    }

    /// Lists summaries of at most `limit` records of a slice, after `after` (exclusive) and up to `upto`
    /// (inclusive); either bound is optional. Also returns the position at which the list was truncated, if
    /// it was.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read or a record cannot be decoded.
    pub async fn list(
        &self,
        table: TableId,
        slice: TokenRange,
        horizon: Micros,
        after: Option<&TokenKeyPosition>,
        upto: Option<&TokenKeyPosition>,
        limit: usize,
    ) -> Result<(Vec<(RecordSummary, Key)>, Option<TokenKeyPosition>), StoreError> {
        let mut listed: Vec<(RecordSummary, Key)> = Vec::new();
        let (mut after, trimming) = (after.cloned(), (self.trimming)(table));
        loop {
            let page = self.throttled_page(table, slice, after.take()).await?;
            for entry in page.entries {
                if upto.is_some_and(|upto| (entry.token, &entry.key) > (upto.0, &upto.1)) {
                    return Ok((listed, None));
                }
                if listed.len() >= limit {
                    let cut = listed.last().map(|(l, key)| (l.token, key.clone()));
                    return Ok((listed, cut));
                }
                let summary = RecordSummary {
                    token: entry.token,
                    key_hash: tree::key_hash(&entry.key),
                    digest: trimming.digest(&entry.record, horizon)?.0,
                    purgeable: entry.record.view()?.purgeable_at().is_some_and(|at| at < horizon),
                };
                listed.push((summary, entry.key));
            }
            if !page.more {
                return Ok((listed, None));
            }
            after = listed.last().map(|(listed, key)| (listed.token, key.clone()));
        }
    }

    /// Returns the records of each of the first tokens: of at least one, and of at most as many as one
    /// message may hold without delaying clients.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read.
    pub(super) fn find(
        &self,
        table: TableId,
        tokens: impl Iterator<Item = Token>,
    ) -> BoxFuture<'static, Result<Vec<Vec<ScannedRecord>>, StoreError>> {
        let (records, bytes) = self.batch_size();
        self.store.scan_tokens(table, tokens.take(records).collect(), bytes)
    }

    /// Returns the current record and byte limits of a message with single records.
    pub(super) fn batch_size(&self) -> (usize, usize) {
        self.foreground.limit_page(self.runtime.mono(), (RECORDS_MAX, RECORD_BYTES_MAX))
    }

    /// Reads a page, then pauses as required by client load.
    async fn throttled_page(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<TokenKeyPosition>,
    ) -> Result<RecordPage, StoreError> {
        let (records, bytes) = self.page_size();
        let page = self.store.scan(table, range, after, records, bytes).await?;
        self.throttle(&page.entries).await;
        Ok(page)
    }

    /// Returns the current record and byte limits of a page.
    pub(super) fn page_size(&self) -> (usize, usize) {
        self.foreground.limit_page(self.runtime.mono(), (self.page_records, self.page_bytes))
    }

    /// Calls [`ForegroundLoad::throttle`]. The pause starts at the call, not when the future is first polled.
    pub(super) fn throttle(&self, entries: &[ScannedRecord]) -> impl Future<Output = ()> + use<> {
        self.foreground.throttle(&*self.runtime, entries)
    }

    /// Chooses the tree depth for a range. Tokens are uniformly distributed, so the first page gives an
    /// estimate of the record count.
    fn leaves_for(&self, range: TokenRange, first_page: &RecordPage) -> u8 {
        let found = first_page.entries.len() as u128;
        let records = match first_page.entries.last() {
            Some(last) if first_page.more => {
                let seen = u128::from(last.token.0 - range.first.0) + 1;
                let whole = u128::from(range.last.0 - range.first.0) + 1;
                found * whole / seen
            }
            _ => found,
        };
        tree::leaves_log2_for(range, u64::try_from(records).unwrap_or(u64::MAX), self.trees.leaf_records())
    }
}

pub(super) fn last_position(entries: &[ScannedRecord]) -> Option<TokenKeyPosition> {
    entries.last().map(|last| (last.token, last.key.clone()))
}

/// Returns the runs of adjacent Merkle leaves that are not cached and must be read from the store.
fn unknown_runs(plan: &TreeReadPlan) -> Vec<Range<u32>> {
    let mut runs: Vec<Range<u32>> = Vec::new();
    for (index, leaf) in (0u32..).zip(plan.cached()) {
        match runs.last_mut() {
            _ if leaf.is_some() => {}
            Some(run) if run.end == index => run.end += 1,
            _ => runs.push(index..index + 1),
        }
    }
    runs
}

/// State for reading leaves of one tree from the store.
pub(super) struct LeafScan<'a> {
    reader: &'a RepairReader,
    hasher: &'a RecordHasher,
    plan: &'a TreeReadPlan,
    /// First page of the first leaf, if it has already been read.
    first: Option<RecordPage>,
    /// Records read since the last pause, including the fixed cost of each scan call.
    since_pause: usize,
}

impl<'a> LeafScan<'a> {
    pub(super) fn new(reader: &'a RepairReader, hasher: &'a RecordHasher, plan: &'a TreeReadPlan) -> Self {
        LeafScan { reader, hasher, plan, first: None, since_pause: 0 }
    }

    /// Reads a run of leaves into `leaves`, caching each as soon as it is complete. Returns the number of
    /// records read.
    pub(super) async fn run(&mut self, run: Range<u32>, leaves: &mut [LeafRead]) -> Result<u64, StoreError> {
        let TreeReadPlan { table, range, horizon, leaves_log2: depth, .. } = *self.plan;
        let slice = TokenRange {
            first: tree::slice(range, depth, run.start).first,
            last: tree::slice(range, depth, run.end - 1).last,
        };
        let (mut current, mut read, mut records) = (run.start, LeafRead::default(), 0);
        let (mut after, trimming) = (None, (self.reader.trimming)(table));
        loop {
            let page = match self.first.take() {
                Some(page) => page,
                None => self.reader.throttled_page(table, slice, after.take()).await?,
            };
            for entry in &page.entries {
                let leaf = tree::leaf_of(range, depth, entry.token);
                while current < leaf {
                    self.store_leaf(current, std::mem::take(&mut read), leaves);
                    current += 1;
                }
                read.add_stored(entry, self.hasher, trimming, horizon)?;
            }
            self.since_pause += page.entries.len() + SCAN_RECORDS;
            records += page.entries.len() as u64;
            if !page.more {
                break;
            }
            after = last_position(&page.entries);
            if self.since_pause >= self.reader.page_records {
                self.since_pause = 0;
                self.reader.runtime.sleep(self.reader.page_pause).await;
            }
        }
        while current < run.end {
            self.store_leaf(current, std::mem::take(&mut read), leaves);
            current += 1;
        }
        Ok(records)
    }

    fn store_leaf(&self, leaf: u32, read: LeafRead, leaves: &mut [LeafRead]) {
        leaves[leaf as usize] = read;
        self.reader.trees.store_leaf(self.plan, leaf as usize, read);
    }
}
