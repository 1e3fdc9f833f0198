//! Builds the Merkle tree of a local range, reading only the leaves that have no valid label.

use super::chunk_scan::ChunkScan;
use super::leaf::LeafRead;
use super::read::RepairReader;
use super::tree::{self, HashSum, MerkleTree, RecordHasher};
use super::tree_cache::TreeReadPlan;
use dunlin_peers::message::repair::{KeySlice, ROOTS_RECORDS_MAX, RepairDigest, RepairPurpose, TokenTail};
use dunlin_peers::store::StoreError;
use dunlin_ranges::purge::ExchangeId;
use dunlin_storage::LogPosition;
use dunlin_types::{Micros, RecordPage, TableId, Token, TokenRange};
use std::ops::Range;

/// Factor by which most leaves may exceed their target record count before the tree is rebuilt with more leaves.
const REBUILD_FACTOR: u64 = 4;
/// Number of levels that a rebuilt tree gains at least.
const REBUILD_LEVELS: u8 = 2;
/// Number of records up to which ranges get no trees, because reading them in one page costs less.
const SMALL_RECORDS: usize = 32;
/// Depth from which building a tree from its cached leaves takes long enough to yield afterwards.
const YIELD_LEAVES_LOG2: u8 = 10;

impl RepairReader {
    /// Returns the root and the depth of the Merkle tree of each range at its purge horizon. Leaves out the remaining
    /// ranges once [`ROOTS_RECORDS_MAX`] records have been read. In a repair, the trees record the start of `exchange`,
    /// which becomes their baseline if it is completed.
    pub(crate) async fn roots(
        &self,
        hasher: &RecordHasher,
        table: TableId,
        ranges: &[(TokenRange, Micros)],
        purpose: RepairPurpose,
        exchange: ExchangeId,
    ) -> Result<Vec<(RepairDigest, u8)>, StoreError> {
        // Invariant R17: taken before any label, so that the exchange covers all writes up to it.
        let position = || self.local.store.applied_position(table).ok();
        let start = Some(exchange).zip((purpose == RepairPurpose::Repair).then(position).flatten());
        let small = self.small_roots(hasher, table, ranges).await;
        let mut roots = Vec::new();
        let mut records = 0;
        for (&(range, horizon), small) in ranges.iter().zip(small) {
            if let Some(root) = small {
                roots.push((root, 0));
                continue;
            }

            // A replica that has lost data has its sums as labels, so any other label would differ.
            if purpose == RepairPurpose::Resync {
                self.trees.reset_labels(table, range);
            }
            let (tree, read) = self.build_tree(hasher, table, range, horizon, start).await?;
            roots.push((tree.root(), tree.leaves_log2()));
            records += read;

            if records >= ROOTS_RECORDS_MAX {
                break;
            }
            if tree.leaves_log2() >= YIELD_LEAVES_LOG2 {
                self.runtime.yield_now().await;
            }
        }
        Ok(roots)
    }

    /// Returns the root of each range that has no cached tree, if one small page holds the records of all these
    /// ranges. Caches nothing. The other ranges get `None`, as all do after an error, which their trees then report.
    pub(crate) async fn small_roots(
        &self,
        hasher: &RecordHasher,
        table: TableId,
        ranges: &[(TokenRange, Micros)],
    ) -> Vec<Option<RepairDigest>> {
        let cached = self.trees.ranges(table);
        let lacks_tree = |first: Token| cached.binary_search_by_key(&first, |range| range.first).is_err();
        let span = ranges
            .iter()
            .map(|(range, _)| *range)
            .filter(|range| lacks_tree(range.first))
            .reduce(|a, b| TokenRange { first: a.first.min(b.first), last: a.last.max(b.last) });
        let page = match span {
            Some(span) if !self.runtime.buggify("trees_for_small") => {
                self.throttled_page(table, span, None, SMALL_RECORDS).await.ok()
            }
            _ => None,
        };

        let root = |&(range, horizon): &(TokenRange, Micros)| {
            let page = page.as_ref().filter(|page| !page.more && lacks_tree(range.first))?;
            let mut read = LeafRead::default();
            for entry in page.entries.iter().filter(|entry| range.contains(entry.token)) {
                read.add_stored(entry, hasher, horizon).ok()?;
            }
            Some(read.sum.digest())
        };
        ranges.iter().map(root).collect()
    }

    /// Returns the read plan of a range's cached tree, if there is one.
    pub(crate) fn plan_tree(
        &self,
        table: TableId,
        range: TokenRange,
        horizon: Micros,
    ) -> Option<TreeReadPlan> {
        let mut plan = self.trees.plan(table, range, horizon)?;
        plan.floor = self.ranges.floor(table, range);
        Some(plan)
    }

    /// Returns the Merkle tree of a range's labels, excluding records deleted or expired before `horizon`, and the
    /// number of records read to build it. The tree includes every write applied before the call. Calls for one range
    /// run one at a time.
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
        self.build_tree(hasher, table, range, horizon, None).await
    }

    /// Like [`RepairReader::tree`], and records in the cached tree that the exchange `start` compares the result.
    async fn build_tree(
        &self,
        hasher: &RecordHasher,
        table: TableId,
        range: TokenRange,
        horizon: Micros,
        start: Option<(ExchangeId, LogPosition)>,
    ) -> Result<(MerkleTree, u64), StoreError> {
        self.trees.seed_labels(hasher);
        let _building = self.trees.build_lock(table, range).lock_owned().await;
        // Register the tree before reading, so that concurrent writes reach its leaves.
        let mut plan = self
            .plan_tree(table, range, horizon)
            .unwrap_or_else(|| self.trees.open(table, range, horizon, 0));

        let records_max = self.trees.leaf_records() * REBUILD_FACTOR;
        let mut first = None;
        // If all leaves must be read, resizing the tree costs nothing. Its depth may date from when the table was
        // empty.
        if due_leaves(&plan, records_max).all(|is_due| is_due) {
            let page = self.throttled_page(table, range, None, usize::MAX).await?;
            match self.leaves_for(range, &page) {
                more if more > plan.leaves_log2 => plan = self.trees.open(table, range, horizon, more),
                // Most ranges are small: reuse this page so that they are read only once.
                _ => first = Some(page),
            }
        }

        let mut leaves: Vec<LeafRead> =
            plan.counts().map(|(records, _)| LeafRead { records, ..LeafRead::default() }).collect();
        let mut records = 0;
        let mut scan = LeafScan { first, ..LeafScan::new(self, hasher, &plan) };
        let runs = runs_of(due_leaves(&plan, records_max));
        for run in runs {
            records += scan.run(run, &mut leaves).await?;
        }

        // If most leaves have grown too large, the next call builds a deeper tree. The total does not tell, because
        // no depth divides a wide partition.
        let large = leaves.iter().filter(|leaf| u64::from(leaf.records) > records_max).count();
        let deeper = tree::leaves_log2_max(range).min(plan.leaves_log2 + REBUILD_LEVELS);
        if 2 * large > leaves.len() && deeper > plan.leaves_log2 {
            self.trees.open(table, range, horizon, deeper);
        }

        let mut labels: Vec<HashSum> =
            plan.labels().zip(&leaves).map(|(label, leaf)| label.unwrap_or(leaf.sum)).collect();
        if let Some((exchange, position)) = start {
            // Invariant R17: verification may have replaced a label since the plan was made.
            for (label, present) in labels.iter_mut().zip(plan.start_exchange(exchange, position)) {
                *label = present.unwrap_or(*label);
            }
        }
        Ok((MerkleTree::fold(range, &labels), records))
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

/// Returns for each leaf whether it must be read: if it has no label, or may have grown so much that the tree should be
/// deeper. The latter costs at most two records for each write.
fn due_leaves(plan: &TreeReadPlan, records_max: u64) -> impl Iterator<Item = bool> {
    plan.labels().zip(plan.counts()).map(move |(label, (records, writes))| {
        label.is_none() || (writes > records && u64::from(writes) > records_max)
    })
}

/// Returns the runs of adjacent leaves for which `wanted` yields `true`.
pub(super) fn runs_of(wanted: impl Iterator<Item = bool>) -> Vec<Range<u32>> {
    let mut runs: Vec<Range<u32>> = Vec::new();
    for (index, is_wanted) in (0u32..).zip(wanted) {
        match runs.last_mut() {
            _ if !is_wanted => {}
            Some(run) if run.end == index => run.end += 1,
            _ => runs.push(index..index + 1),
        }
    }
    runs
}

/// State for reading leaves of one tree from the store.
pub(crate) struct LeafScan<'a> {
    reader: &'a RepairReader,
    hasher: &'a RecordHasher,
    plan: &'a TreeReadPlan,
    /// First page of the first leaf, if it has already been read.
    first: Option<RecordPage>,
    /// Index of the leaf that is being read, and the sum of its tokens so far.
    current: (u32, LeafRead),
    /// Number of records read in this run.
    records: u64,
}

impl<'a> LeafScan<'a> {
    pub(crate) fn new(reader: &'a RepairReader, hasher: &'a RecordHasher, plan: &'a TreeReadPlan) -> Self {
        LeafScan { reader, hasher, plan, first: None, current: Default::default(), records: 0 }
    }

    /// Reads a run of leaves into `leaves`, caching each as soon as it is complete. Returns the number of
    /// records read.
    pub(crate) async fn run(&mut self, run: Range<u32>, leaves: &mut [LeafRead]) -> Result<u64, StoreError> {
        let TreeReadPlan { table, range, horizon, leaves_log2: depth, .. } = *self.plan;
        let mut rest = TokenRange {
            first: tree::slice(range, depth, run.start).first,
            last: tree::slice(range, depth, run.end - 1).last,
        };
        self.current = (run.start, LeafRead::default());
        self.records = 0;

        let known = self.reader.trees.chunks().wide_tokens(table, rest);
        loop {
            let next_wide = known.get(known.partition_point(|token| *token < rest.first)).copied();
            let Some(token) = self.read_until_wide(rest, next_wide, leaves).await? else { break };
            let tail = TokenTail { token, after: None, horizon };
            let mut chunks = ChunkScan::new(self.reader, self.hasher, table, tail);
            let sum = chunks.sum().await?;
            self.add(token, sum, leaves);
            self.records += chunks.records;
            if token == rest.last {
                break;
            }
            rest.first = Token(token.0 + 1);
        }

        self.advance_to(run.end, leaves);
        debug_assert_eq!(
            self.current.0, run.end,
            "invariant R9: a scan must not cache leaves outside its run"
        );
        Ok(self.records)
    }

    /// Adds the records of `tokens` that precede the first wide partition, and returns its token. That is
    /// `next_wide`, unless an earlier partition turns out to be wide.
    async fn read_until_wide(
        &mut self,
        mut tokens: TokenRange,
        next_wide: Option<Token>,
        leaves: &mut [LeafRead],
    ) -> Result<Option<Token>, StoreError> {
        let TreeReadPlan { table, horizon, .. } = *self.plan;
        let first = self.first.take().filter(|_| next_wide.is_none());
        match next_wide {
            Some(wide) if wide == tokens.first => return Ok(next_wide),
            Some(wide) => tokens.last = Token(wide.0 - 1),
            None => {}
        }

        let wide_records = self.reader.wide_records();
        let mut pages = self.reader.pages(table, KeySlice::of_range(tokens, horizon)).starting_with(first);
        let mut token = tokens.first;
        let mut read = LeafRead::default();
        while let Some(page) = pages.next().await? {
            self.records += page.len() as u64;
            for entry in &page {
                if entry.token != token {
                    self.add(std::mem::replace(&mut token, entry.token), std::mem::take(&mut read), leaves);
                }
                read.add_stored(entry, self.hasher, horizon)?;
                if u64::from(read.records) >= wide_records {
                    return Ok(Some(token));
                }
            }
        }

        self.add(token, read, leaves);
        Ok(next_wide)
    }

    /// Adds the sum of all records of one token.
    fn add(&mut self, token: Token, read: LeafRead, leaves: &mut [LeafRead]) {
        self.advance_to(tree::leaf_of(self.plan.range, self.plan.leaves_log2, token), leaves);
        debug_assert!(
            tree::slice(self.plan.range, self.plan.leaves_log2, self.current.0).contains(token),
            "invariant R9: a record belongs to the leaf of its token"
        );
        self.current.1 = self.current.1.join(read);
    }

    /// Completes the leaves before `leaf`.
    fn advance_to(&mut self, leaf: u32, leaves: &mut [LeafRead]) {
        while self.current.0 < leaf {
            let (index, read) = self.current;
            leaves[index as usize] = read;
            self.reader.trees.store_leaf(self.plan, index as usize, read);
            self.current = (index + 1, LeafRead::default());
        }
    }
}
