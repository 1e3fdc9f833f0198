//! The cached leaves of one range's Merkle tree, and their encoding in checkpoints.

use super::baselines::Baselines;
use super::cached_leaf::{CachedLeaf, INVALID, LABELLED, UNCHANGED, VALID};
use super::leaf::{LeafRead, LeafWrite};
use super::tree::{HashSum, leaf_of, leaves_log2_max};
use dunlin_peers::message::repair::{LabelPair, RepairDigest};
use dunlin_types::codec::{ByteReader, DecodeError, put_varint};
use dunlin_types::{Micros, Token, TokenRange};

/// The leaves of one tree. Their number is a power of two and only decreases; it is zero after an eviction.
#[derive(Debug)]
pub(super) struct CachedTree {
    pub(super) range: TokenRange,
    leaves: Vec<CachedLeaf>,
    /// For each leaf, whether it has changed since the last checkpoint.
    unsaved: Vec<bool>,
    /// Wall-clock time up to which rolling verification has followed its schedule; zero before it starts.
    pub(super) verified_until: Micros,
    pub(super) baselines: Baselines,
    /// Number of trees that the cache has had before this one.
    pub(super) number: u64,
    /// While the labels are those of a source that has yet to confirm them: the number of times that records of the
    /// range were ingested or removed.
    pub(super) unconfirmed: Option<u64>,
}

impl CachedTree {
    /// Creates a tree of invalid leaves.
    pub(super) fn new(range: TokenRange, leaves_log2: u8) -> CachedTree {
        CachedTree::with_leaves(range, vec![CachedLeaf::INVALID; 1 << leaves_log2])
    }

    /// Creates a tree of a power of two of leaves.
    pub(super) fn with_leaves(range: TokenRange, leaves: Vec<CachedLeaf>) -> CachedTree {
        CachedTree {
            range,
            unsaved: vec![true; leaves.len()],
            leaves,
            verified_until: Micros(0),
            baselines: Baselines::default(),
            number: 0,
            unconfirmed: None,
        }
    }

    pub(super) fn leaves(&self) -> &[CachedLeaf] {
        &self.leaves
    }

    pub(super) fn leaves_log2(&self) -> u8 {
        u8::try_from(self.leaves.len().trailing_zeros()).unwrap_or(u8::MAX)
    }

    fn index_of(&self, token: Token) -> Option<usize> {
        (!self.leaves.is_empty() && self.range.contains(token))
            .then(|| leaf_of(self.range, self.leaves_log2(), token) as usize)
    }

    /// Adds a write to the label of the leaf that contains `token`, if there is one. Invalidates the leaf if `effect`
    /// returns `None`, or if its sum leaves out dead data: that may affect the write, and other replicas may lack it.
    pub(super) fn write(&mut self, token: Token, effect: impl FnOnce() -> Option<LeafWrite>) {
        let Some(index) = self.index_of(token) else { return };
        let leaf = &mut self.leaves[index];
        self.unsaved[index] |= leaf.is_valid();
        leaf.invalidations = leaf.invalidations.wrapping_add(1);
        if leaf.from == Micros(0)
            && let Some(LeafWrite { hash, upto }) = effect()
        {
            leaf.label = (HashSum::from_digest(leaf.label) + hash).digest();
            leaf.upto = leaf.upto.min(upto);
            leaf.writes = leaf.writes.saturating_add(1);
        } else {
            *leaf = CachedLeaf { invalidations: leaf.invalidations, ..CachedLeaf::INVALID };
        }
    }

    /// Stores a read at the purge horizon `horizon`. The leaf keeps a label that still stands for its records, because
    /// other replicas may have the same.
    pub(super) fn store(&mut self, index: usize, read: LeafRead, horizon: Micros, floor: Micros) {
        let old = self.leaves[index];
        let is_same = if old.writes == 0 { old.sum == read.sum.digest() } else { read.from == Micros(0) };
        let mut new = old.with(read);
        if is_same && old.label_at(horizon, floor).is_some() {
            // The label may count a tombstone that was purged during the read.
            new.label = old.label;
            new.upto = old.upto.min(read.upto);
        } else {
            new.generation = self.baselines.generation();
        }
        self.leaves[index] = new;
        self.unsaved[index] = true;
    }

    /// Gives a leaf another label, if it is read and has the sum `sum`. Returns whether that changed it.
    pub(super) fn adopt(&mut self, index: usize, sum: RepairDigest, label: RepairDigest) -> bool {
        let Some(leaf) = self.leaves.get_mut(index) else { return false };
        let is_changed = leaf.is_valid() && leaf.writes == 0 && leaf.sum == sum && leaf.label != label;
        if is_changed {
            leaf.label = label;
            self.unsaved[index] = true;
        }
        is_changed
    }

    /// Gives a leaf the leader's label, if it still has the follower's. Returns whether it did.
    pub(super) fn replace_label(&mut self, index: usize, labels: LabelPair) -> bool {
        let leaf = self.leaves.get_mut(index).filter(|leaf| leaf.is_valid() && leaf.label == labels.follower);
        let Some(leaf) = leaf else { return false };
        leaf.label = labels.leader;
        self.unsaved[index] = true;
        true
    }

    /// Sets the label of each leaf that overlaps `tokens` to its sum, or invalidates the leaf if it is written. Does
    /// nothing unless the tree covers all of `tokens`.
    pub(super) fn reset_labels(&mut self, tokens: TokenRange) {
        let Some((first, last)) = self.index_of(tokens.first).zip(self.index_of(tokens.last)) else { return };
        for index in first..=last {
            let CachedLeaf { sum, writes, invalidations, .. } = self.leaves[index];
            if writes > 0 {
                self.leaves[index] = CachedLeaf { invalidations, ..CachedLeaf::INVALID };
                self.unsaved[index] = true;
            } else if self.adopt(index, sum, sum) {
                self.leaves[index].generation = self.baselines.generation();
            }
        }
    }

    /// Makes an unconfirmed tree usable, and invalidates the leaves whose labels differ from those of `source`. Returns
    /// the number of the others. Does nothing if `source` has fewer leaves.
    pub(super) fn confirm(&mut self, mut source: CachedTree) -> u64 {
        if source.leaves.len() < self.leaves.len() || self.leaves.is_empty() {
            return 0;
        }
        while source.leaves.len() > self.leaves.len() {
            source.fold();
        }

        let mut confirmed = 0;
        for (leaf, theirs) in self.leaves.iter_mut().zip(source.leaves) {
            // The source may have got, and sent, dead records that its label leaves out.
            leaf.from = leaf.from.max(theirs.from);
            leaf.upto = leaf.upto.min(theirs.upto);
            if leaf.is_valid() && leaf.label == theirs.label {
                confirmed += 1;
            } else {
                *leaf = CachedLeaf { invalidations: leaf.invalidations, ..CachedLeaf::INVALID };
            }
        }
        self.unconfirmed = None;
        confirmed
    }

    /// Halves the number of leaves, unless there is only one.
    pub(super) fn fold(&mut self) {
        if self.leaves.len() > 1 {
            self.leaves =
                self.leaves.as_chunks::<2>().0.iter().map(|[left, right]| left.join(*right)).collect();
            self.unsaved = vec![true; self.leaves.len()];
        }
    }

    /// Frees the leaves and returns their number.
    pub(super) fn clear(&mut self) -> usize {
        self.unsaved = Vec::new();
        std::mem::take(&mut self.leaves).len()
    }

    /// Appends the tree to `out`: all leaves if `whole` is set, else those that changed since the last call.
    pub(super) fn encode(&mut self, whole: bool, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.range.first.0.to_le_bytes());
        out.extend_from_slice(&self.range.last.0.to_le_bytes());
        out.push(self.leaves_log2());
        put_varint(out, self.verified_until.0);
        self.baselines.encode(out);

        let kind_of =
            |index: usize| if whole || self.unsaved[index] { self.leaves[index].kind() } else { UNCHANGED };
        let mut start = 0;
        while start < self.leaves.len() {
            let kind = kind_of(start);
            let length = (start..self.leaves.len()).take_while(|index| kind_of(*index) == kind).count();
            put_varint(out, ((length as u64) << 2) | kind);
            if matches!(kind, VALID | LABELLED) {
                self.leaves[start..start + length].iter().for_each(|leaf| leaf.encode(out));
            }
            start += length;
        }

        self.unsaved.fill(false);
    }

    /// Decodes a tree. `previous` supplies the tree with the same first token in the preceding checkpoint.
    pub(super) fn decode(
        reader: &mut ByteReader<'_>,
        previous: impl FnOnce(Token) -> Option<CachedTree>,
    ) -> Result<CachedTree, DecodeError> {
        let bad = reader.error("range or depth");
        let first = Token(u64::from_le_bytes(reader.array("first token")?));
        let range = TokenRange { first, last: Token(u64::from_le_bytes(reader.array("last token")?)) };
        let leaves_log2 = reader.u8("depth")?;
        if range.first > range.last || leaves_log2 > leaves_log2_max(range) {
            return Err(bad);
        }

        let previous =
            previous(first).filter(|tree| tree.range == range && tree.leaves_log2() == leaves_log2);
        let mut tree = previous.unwrap_or_else(|| CachedTree {
            unsaved: vec![false; 1 << leaves_log2],
            ..CachedTree::new(range, leaves_log2)
        });
        tree.verified_until = Micros(reader.varint("verification time")?);
        tree.baselines = Baselines::decode(reader)?;

        let mut rest = &mut tree.leaves[..];
        while !rest.is_empty() {
            let bad = reader.error("run of leaves");
            let head = reader.varint("run of leaves")?;
            let length = usize::try_from(head >> 2).unwrap_or(usize::MAX);
            let Some(run) = rest.split_off_mut(..length) else { return Err(bad) };
            match head & 3 {
                UNCHANGED => {}
                INVALID => run.fill(CachedLeaf::INVALID),
                kind => {
                    for leaf in run {
                        *leaf = CachedLeaf::decode(kind, reader)?;
                    }
                }
            }
        }
        Ok(tree)
    }
}
