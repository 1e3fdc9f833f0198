//! Merkle tree cache. Replicas compare the *labels* of leaves: a read sets a label to the sum of the leaf's records,
//! and each write adds its own hash. Equal labels therefore mean equal records, and only leaves with different or
//! invalid labels are read (`design/decisions/labels.md`).
//!
//! Invariant R9: a cached sum equals the result of reading its slice now, and a label counts every write since. A
//! write therefore reaches its leaf after it is applied, and a read that it overlaps is not cached. The cache is the
//! storage engine's [`TableObserver`], so it is saved in checkpoints and the invariant also holds after a restart.
//!
//! Memory is bounded: when there are too many leaves, every tree is folded to half as many by adding up the
//! sums of adjacent leaves.

pub use super::read_plan::TreeReadPlan;

use super::Mutex;
use super::cached_tree::CachedTree;
use super::chunk_cache::{CHUNKS_PART, ChunkCache, STRIPE_BITS, stripe_of};
use super::leaf::{LeafRead, LeafWrite};
use super::read_plan::SharedTree;
use super::tree::{LEAF_RECORDS, RecordHasher, slice};
use dunlin_ranges::purge::ExchangeId;
use dunlin_replication::message::repair::{LabelPair, NodeSum, RangeNodes, RangeSums};
use dunlin_storage::{ObserverState, TableObserver};
use dunlin_types::codec::{ByteReader, DecodeError};
use dunlin_types::{CheckedRecord, HostId, KeyRef, Micros, TableId, Token, TokenRange};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, OnceLock, Weak};

/// Maximum number of leaves that a node caches.
const LEAVES_MAX: usize = 1 << 20;
/// Memory of a cached leaf, in bytes.
const LEAF_BYTES: usize = 65;
/// Memory for the chunks of wide partitions, in bytes for each leaf that may be cached.
const CHUNK_BYTES_PER_LEAF: usize = 32;
/// Largest number of foldings that raise the target number of records per leaf.
const FOLDED_MAX: u8 = 32;

/// Size-bounded cache of Merkle tree leaves, by table and range.
pub struct TreeCache {
    leaves_max: usize,
    index: Mutex<TreeIndex>,
    /// Copies of parts of the index for writes, which must not all take one lock.
    stripes: Box<[TreeStripe]>,
    /// Invalidated before the leaves, which are computed from them.
    chunks: ChunkCache,
    label_seed: OnceLock<u64>,
}

/// The trees that overlap one part of the token space, by table and first token.
#[derive(Default)]
#[repr(align(128))]
struct TreeStripe(Mutex<BTreeMap<(TableId, Token), SharedTree>>);

#[derive(Default)]
struct TreeIndex {
    /// Trees by table and first token. The ranges of one table are disjoint.
    by_range: BTreeMap<(TableId, Token), (TokenRange, SharedTree)>,
    leaves: usize,
    /// Number of times that every tree's leaves were halved to keep the cache within its size limit.
    folded: u8,
    /// Number of trees that were ever inserted.
    inserted: u64,
    /// Tables whose trees have changed, other than by writes, since their last checkpoint.
    unsaved: BTreeSet<TableId>,
    /// Locks of the trees that are being built, by table and first token.
    building: BTreeMap<(TableId, Token), Weak<tokio::sync::Mutex<()>>>,
}

impl TreeIndex {
    fn of_table(&self, table: TableId) -> impl Iterator<Item = &(TokenRange, SharedTree)> {
        self.by_range.range((table, Token(0))..=(table, Token(u64::MAX))).map(|(_, tree)| tree)
    }

    /// Returns the tree of a range, unless it is unconfirmed.
    fn get(&self, table: TableId, range: TokenRange) -> Option<&SharedTree> {
        let (cached, tree) = self.by_range.get(&(table, range.first))?;
        (*cached == range && tree.lock().unconfirmed.is_none()).then_some(tree)
    }

    /// Halves the number of leaves of every tree. Returns `false` if no tree has more than one leaf.
    fn fold(&mut self) -> bool {
        if self.leaves == self.by_range.len() {
            return false;
        }
        self.leaves = 0;
        for ((table, _), (_, tree)) in &self.by_range {
            let mut tree = tree.lock();
            tree.fold();
            self.leaves += tree.leaves().len();
            self.unsaved.insert(*table);
        }
        self.folded = FOLDED_MAX.min(self.folded + 1);
        true
    }
}

impl Default for TreeCache {
    /// Creates the largest cache, whose leaves take at most 65 MiB, and its chunks 32 MiB.
    fn default() -> TreeCache {
        TreeCache::new(LEAVES_MAX)
    }
}

impl fmt::Debug for TreeCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TreeCache").field("leaves_max", &self.leaves_max).finish_non_exhaustive()
    }
}

impl TreeCache {
    /// Creates a cache for at most `leaves_max` leaves (65 bytes each), and thus at most that many trees.
    pub fn new(leaves_max: usize) -> TreeCache {
        let stripes = (0..1 << STRIPE_BITS).map(|_| TreeStripe::default()).collect();
        let chunks = ChunkCache::new(leaves_max.saturating_mul(CHUNK_BYTES_PER_LEAF));
        TreeCache { leaves_max, index: Mutex::default(), stripes, chunks, label_seed: OnceLock::new() }
    }

    /// Creates a cache whose leaves and chunks take at most about `bytes` bytes. It has no use for more than 97 MiB.
    pub fn with_bytes(bytes: usize) -> TreeCache {
        TreeCache::new((bytes / (LEAF_BYTES + CHUNK_BYTES_PER_LEAF)).min(LEAVES_MAX))
    }

    /// Makes labels depend on the cluster's secret. Must be called before trees are restored or opened, or else their
    /// labels differ from those of other replicas, which costs reads. Only the first call has an effect.
    pub fn seed_labels(&self, hasher: &RecordHasher) {
        self.label_seed.get_or_init(|| hasher.label_seed);
    }

    /// Returns the cached chunks of wide partitions.
    pub fn chunks(&self) -> &ChunkCache {
        &self.chunks
    }

    /// Returns the target number of records per leaf. It doubles whenever a full cache halves the leaves of
    /// its trees, so that new trees fit too.
    pub fn leaf_records(&self) -> u64 {
        LEAF_RECORDS << self.foldings()
    }

    /// Returns which leaves of a range's Merkle tree are cached and which must be read, leaving out records
    /// deleted before `horizon`. Returns `None` if no tree is cached for the range.
    pub fn plan(&self, table: TableId, range: TokenRange, horizon: Micros) -> Option<TreeReadPlan> {
        self.index.lock().get(table, range).map(|tree| TreeReadPlan::new(table, tree, horizon))
    }

    /// Returns the lock under which a range's tree is built, so that concurrent repairs share one build. It also
    /// covers the trees that replace that one. Invariant R9 does not depend on it.
    pub(crate) fn build_lock(&self, table: TableId, range: TokenRange) -> Arc<tokio::sync::Mutex<()>> {
        let building = &mut self.index.lock().building;
        building.retain(|_, lock| lock.strong_count() > 0);
        let lock = building.get(&(table, range.first)).and_then(Weak::upgrade).unwrap_or_default();
        building.insert((table, range.first), Arc::downgrade(&lock));
        lock
    }

    /// Creates a tree for a range with all leaves unread, evicting any trees that overlap it.
    pub fn open(&self, table: TableId, range: TokenRange, horizon: Micros, leaves_log2: u8) -> TreeReadPlan {
        let tree = CachedTree::new(range, leaves_log2);
        let mut index = self.index.lock();
        let tree = self.insert(&mut index, table, tree);
        index.unsaved.insert(table);
        TreeReadPlan::new(table, &tree, horizon)
    }

    /// Like [`TreeCache::open`], for a tree with the labels of a source whose cache has been folded `foldings` times.
    /// Writes reach the tree, but it is neither returned nor saved before [`TreeCache::confirm`].
    pub(super) fn open_unconfirmed(
        &self,
        table: TableId,
        mut tree: CachedTree,
        foldings: u8,
    ) -> TreeReadPlan {
        tree.unconfirmed = Some(0);
        let mut index = self.index.lock();
        // Otherwise the tree would be rebuilt for having too many records per leaf.
        index.folded = index.folded.max(foldings.min(FOLDED_MAX));
        for _ in foldings..index.folded {
            tree.fold();
        }
        TreeReadPlan::new(table, &self.insert(&mut index, table, tree), Micros(0))
    }

    /// Confirms the leaves of an unconfirmed tree that have the labels of `source`, and returns their number. Does
    /// nothing unless the engine has reported exactly `pages` ranges of ingested or removed records.
    pub(super) fn confirm(&self, plan: &TreeReadPlan, pages: u64, source: CachedTree) -> u64 {
        let mut index = self.index.lock();
        let mut tree = plan.tree.lock();
        let confirmed = if tree.unconfirmed == Some(pages) { tree.confirm(source) } else { 0 };
        if tree.unconfirmed.is_none() {
            index.unsaved.insert(plan.table);
        }
        confirmed
    }

    /// Evicts a tree if it is still unconfirmed.
    pub(super) fn abandon(&self, plan: &TreeReadPlan) {
        let mut index = self.index.lock();
        let tree = plan.tree.lock();
        let is_abandoned = tree.unconfirmed.is_some() && !tree.leaves().is_empty();
        drop(tree);
        if is_abandoned {
            self.remove(&mut index, plan.table, plan.range);
        }
    }

    /// Returns the number of times that the target number of records per leaf has doubled.
    pub(crate) fn foldings(&self) -> u8 {
        self.index.lock().folded
    }

    /// Caches a leaf that was read, unless it has been written to since `plan` was made or its tree has been
    /// replaced.
    pub(crate) fn store_leaf(&self, plan: &TreeReadPlan, leaf: usize, read: LeafRead) {
        let mut tree = plan.tree.lock();
        if plan.is_current_in(&tree, leaf) {
            tree.store(leaf, read, plan.horizon, plan.floor);
            drop(tree);
            self.index.lock().unsaved.insert(plan.table);
        }
    }

    /// Gives the leaves that have the same sums as another replica's nodes the labels of those nodes. Returns the number
    /// of labels that changed.
    pub(crate) fn adopt_labels(&self, table: TableId, theirs: &RangeSums) -> u64 {
        self.change_labels(table, theirs, |tree, leaf, node| match *node {
            Some(NodeSum { sum, label: Some(label) }) => tree.adopt(leaf, sum, label),
            _ => false,
        })
    }

    /// Gives the leaves that still have the follower's labels those of the leader. Returns their number.
    pub(crate) fn replace_labels(&self, table: TableId, theirs: &RangeNodes<LabelPair>) -> u64 {
        self.change_labels(table, theirs, |tree, leaf, labels| tree.replace_label(leaf, *labels))
    }

    /// Calls `change` for each node, if the nodes are leaves here. Returns how often it has returned `true`.
    fn change_labels<T>(
        &self,
        table: TableId,
        theirs: &RangeNodes<T>,
        change: impl Fn(&mut CachedTree, usize, &T) -> bool,
    ) -> u64 {
        let mut index = self.index.lock();
        let Some(tree) = index.get(table, theirs.range) else { return 0 };
        let mut tree = tree.lock();
        let mut changed = 0;
        if tree.leaves_log2() == theirs.level {
            for (leaf, value) in &theirs.nodes {
                changed += u64::from(change(&mut tree, *leaf as usize, value));
            }
        }
        drop(tree);
        if changed > 0 {
            index.unsaved.insert(table);
        }
        changed
    }

    /// Makes the start of an exchange the baseline of a range with its peer. The exchange must be complete in that
    /// range, and durable on both replicas.
    pub(crate) fn complete_exchange(&self, table: TableId, range: TokenRange, exchange: ExchangeId) {
        let mut index = self.index.lock();
        let Some(tree) = index.get(table, range) else { return };
        let mut tree = tree.lock();
        // An older baseline that covers the same leaves only costs more reads, so the next flush is early enough.
        let covered = tree.baselines.get(exchange.peer).map_or(0, |baseline| baseline.generation);
        let is_due =
            tree.baselines.complete(exchange) && tree.leaves().iter().any(|leaf| leaf.generation >= covered);
        drop(tree);
        if is_due {
            index.unsaved.insert(table);
        }
    }

    /// Invalidates the leaf that contains `token`, if one is cached.
    pub fn invalidate_leaf(&self, table: TableId, token: Token) {
        self.change_tree(table, token, |tree| tree.write(token, || None));
    }

    /// Makes the labels of some tokens of one tree depend on their stored records alone, and not on past writes.
    pub(crate) fn reset_labels(&self, table: TableId, tokens: TokenRange) {
        self.change_tree(table, tokens.first, |tree| tree.reset_labels(tokens));
    }

    /// Changes the only tree that may contain `token`, if there is one.
    fn change_tree(&self, table: TableId, token: Token, change: impl FnOnce(&mut CachedTree)) {
        let stripe = self.stripes[stripe_of(token)].0.lock();
        if let Some((_, tree)) = stripe.range((table, Token(0))..=(table, token)).next_back() {
            change(&mut tree.lock());
        }
    }

    /// Invalidates the leaves and chunks of a tree that may include a tombstone or a value with an expiry time.
    pub(crate) fn invalidate_purgeable(&self, table: TableId, range: TokenRange) {
        let Some(plan) = self.plan(table, range, Micros(0)) else { return };
        for (leaf, cached) in (0u32..).zip(&plan.leaves) {
            // The label decides, so that a leaf which was only written since its last read is kept.
            if [Micros(0), Micros(u64::MAX)].into_iter().any(|at| cached.label_at(at, at).is_none()) {
                let tokens = slice(range, plan.leaves_log2, leaf);
                self.chunks.evict(table, tokens);
                self.invalidate_leaf(table, tokens.first);
                self.index.lock().unsaved.insert(table);
            }
        }
    }

    /// Returns a tree's number of leaves, and the time up to which its rolling verification has advanced.
    pub(crate) fn verification(&self, table: TableId, range: TokenRange) -> Option<(usize, Micros)> {
        let index = self.index.lock();
        let tree = index.get(table, range)?.lock();
        Some((tree.leaves().len(), tree.verified_until))
    }

    /// Records that a tree's rolling verification has read all leaves that were due at `until`.
    pub(crate) fn set_verified(&self, table: TableId, range: TokenRange, until: Micros) {
        let mut index = self.index.lock();
        let Some(tree) = index.get(table, range) else { return };
        tree.lock().verified_until = until;
        index.unsaved.insert(table);
    }

    /// Evicts the trees that overlap a range, because its records changed other than by writes or it needs a
    /// different depth.
    pub fn evict(&self, table: TableId, range: TokenRange) {
        self.chunks.evict(table, range);
        self.remove(&mut self.index.lock(), table, range);
    }

    /// Returns the tables that have cached trees.
    pub fn tables(&self) -> Vec<TableId> {
        let index = self.index.lock();
        let mut tables = Vec::new();
        let mut rest = index.by_range.range::<(TableId, Token), _>(..);
        while let Some((&(table, _), _)) = rest.next() {
            tables.push(table);
            rest = index.by_range.range((Bound::Excluded((table, Token(u64::MAX))), Bound::Unbounded));
        }
        tables
    }

    /// Returns the ranges of a table that have cached trees.
    pub fn ranges(&self, table: TableId) -> Vec<TokenRange> {
        self.index.lock().of_table(table).map(|(range, _)| *range).collect()
    }

    /// Evicts the trees of a table for which `wanted` returns `false`.
    pub fn retain(&self, table: TableId, wanted: impl Fn(TokenRange) -> bool) {
        for range in self.ranges(table).into_iter().filter(|range| !wanted(*range)) {
            self.evict(table, range);
        }
    }

    /// Discards the baselines of a table's trees with the peers for which `wanted` returns `false`.
    pub(crate) fn retain_baselines(&self, table: TableId, wanted: impl Fn(&HostId) -> bool) {
        for (_, tree) in self.index.lock().of_table(table) {
            tree.lock().baselines.retain(&wanted);
        }
    }

    /// Returns the number of cached leaves, for metrics.
    pub fn leaves(&self) -> usize {
        self.index.lock().leaves
    }

    #[cfg(test)]
    pub(crate) fn are_stripes_empty(&self) -> bool {
        self.stripes.iter().all(|stripe| stripe.0.lock().is_empty())
    }

    fn stripes_of(&self, range: TokenRange) -> &[TreeStripe] {
        &self.stripes[stripe_of(range.first)..=stripe_of(range.last).max(stripe_of(range.first))]
    }

    fn insert(&self, index: &mut TreeIndex, table: TableId, mut tree: CachedTree) -> SharedTree {
        let range = tree.range;
        let count = tree.leaves().len();
        self.remove(index, table, range);

        // Make space by lowering the resolution first; evict whole trees only when folding no longer helps.
        while index.leaves + count > self.leaves_max && index.fold() {}
        while index.leaves + count > self.leaves_max
            && let Some((&(table, _), &(range, _))) = index.by_range.first_key_value()
        {
            self.remove(index, table, range);
        }

        tree.number = index.inserted;
        index.inserted += 1;
        let tree = Arc::new(Mutex::new(tree));
        for stripe in self.stripes_of(range) {
            stripe.0.lock().insert((table, range.first), tree.clone());
        }
        debug_assert!(
            !index.of_table(table).any(|(cached, _)| cached.overlaps(range)),
            "invariant R9: a write would invalidate only one of two overlapping trees"
        );
        index.leaves += count;
        index.by_range.insert((table, range.first), (range, tree.clone()));
        tree
    }

    fn remove(&self, index: &mut TreeIndex, table: TableId, range: TokenRange) {
        // Ranges are disjoint and sorted, so those that overlap `range` are the last that start up to its end.
        let up_to_end = index.by_range.range((table, Token(0))..=(table, range.last)).rev();
        let overlapping = up_to_end.take_while(|(_, (cached, _))| cached.last >= range.first);
        for at in overlapping.map(|(at, _)| *at).collect::<Vec<_>>() {
            let Some((range, tree)) = index.by_range.remove(&at) else { continue };
            // Cleared first: a checkpoint must not copy leaves that writes no longer invalidate.
            index.leaves -= tree.lock().clear();
            for stripe in self.stripes_of(range) {
                stripe.0.lock().remove(&at);
            }
            index.unsaved.insert(table);
        }
        if index.of_table(table).next().is_none() {
            index.unsaved.remove(&table);
        }
    }
}

impl TableObserver for TreeCache {
    fn written(&self, at: KeyRef<'_>, record: &CheckedRecord<'_>) {
        // Invariant R10: chunks first, because a leaf that is read again is computed from them.
        self.chunks.written(at, record);
        let write = || LeafWrite::of(at, record, self.label_seed.get().copied().unwrap_or_default());
        self.change_tree(at.table, at.token, |tree| tree.write(at.token, write));
    }

    fn removed(&self, table: TableId, range: TokenRange) {
        self.chunks.evict(table, range);
        let mut index = self.index.lock();
        // Invariant R18: this may be a page of the copy that the tree waits for. If not, it is never confirmed.
        let around = index.by_range.range((table, Token(0))..=(table, range.first)).next_back();
        if let Some((_, (cached, tree))) = around
            && cached.contains(range.last)
            && let Some(reported) = &mut tree.lock().unconfirmed
        {
            *reported += 1;
            return;
        }
        self.remove(&mut index, table, range);
    }

    fn state(&self, table: TableId) -> ObserverState {
        let index = self.index.lock();
        match index.of_table(table).next() {
            None => ObserverState::Empty,
            Some(_) if index.unsaved.contains(&table) => ObserverState::Unsaved,
            Some(_) => ObserverState::Saved,
        }
    }

    fn save(&self, table: TableId, whole: bool, part: &mut dyn FnMut(&[u8])) {
        let mut index = self.index.lock();
        index.unsaved.remove(&table);
        let trees: Vec<SharedTree> = index.of_table(table).map(|(_, tree)| tree.clone()).collect();
        let mut bytes = vec![index.folded];
        drop(index);
        for tree in trees {
            let mut tree = tree.lock();
            if !tree.leaves().is_empty() && tree.unconfirmed.is_none() {
                bytes.truncate(1);
                tree.encode(whole, &mut bytes);
                drop(tree);
                part(&bytes);
            }
        }
        self.chunks.save(table, whole, part);
    }

    fn restore(&self, table: TableId, checkpoints: &[Vec<&[u8]>]) -> Result<(), DecodeError> {
        let mut trees = BTreeMap::new();
        let mut folded = 0;
        for parts in checkpoints {
            let mut previous = std::mem::take(&mut trees);
            let mut leaves = 0;
            for part in parts.iter().filter(|part| !part.starts_with(&[CHUNKS_PART])) {
                let mut reader = ByteReader::from_slice(part);
                folded = reader.u8("number of foldings")?.min(FOLDED_MAX);
                let tree = CachedTree::decode(&mut reader, |first| previous.remove(&first))?;
                leaves += tree.leaves().len();
                if leaves > self.leaves_max {
                    return Err(reader.error("number of leaves"));
                }
                reader.finish("end of tree")?;
                trees.insert(tree.range.first, tree);
            }
        }

        self.chunks.restore(table, checkpoints)?;
        let mut index = self.index.lock();
        // Otherwise trees that were folded would be rebuilt for having too many records per leaf.
        index.folded = index.folded.max(folded);
        for tree in trees.into_values() {
            self.insert(&mut index, table, tree);
        }
        Ok(())
    }
}
