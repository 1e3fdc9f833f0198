//! The cached leaves of one range's Merkle tree, and their encoding in checkpoints.

use super::leaf::{LeafRead, LeafWrite};
use super::tree::{HashSum, leaf_of, leaves_log2_max};
use dunlin_replication::message::repair::RepairDigest;
use dunlin_types::codec::{ByteReader, DecodeError, put_varint};
use dunlin_types::{Micros, Token, TokenRange};

/// Kind of a run of leaves that are the same as in the previous checkpoint.
const UNCHANGED: u64 = 0;
/// Kind of a run of invalid leaves.
const INVALID: u64 = 1;
/// Kind of a run of read leaves whose labels equal their sums.
const VALID: u64 = 2;
/// Kind of a run of leaves with other labels.
const LABELLED: u64 = 3;

/// A leaf in one of three states. A *read* leaf has a [`LeafRead`] and a label, a *written* one only a label, and an
/// *invalid* one neither, because it is valid for no purge horizon.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedLeaf {
    /// Meaningless in a written leaf.
    sum: RepairDigest,
    /// The sum of an earlier read, on any replica, plus the hashes of the writes since.
    label: RepairDigest,
    /// Zero in a written leaf.
    from: Micros,
    upto: Micros,
    /// Number of records at the last read.
    pub(super) records: u32,
    /// Number of writes since the last read.
    pub(super) writes: u32,
    /// Number of all writes, modulo 2^32. A read that started before the latest one is not cached.
    pub(super) invalidations: u32,
}

const _: () = assert!(size_of::<CachedLeaf>() == 64);

impl CachedLeaf {
    const INVALID: CachedLeaf = CachedLeaf {
        sum: [0; 16],
        label: [0; 16],
        from: Micros(u64::MAX),
        upto: Micros(0),
        records: 0,
        writes: 0,
        invalidations: 0,
    };

    /// Returns the leaf with the result of a read, whose sum is also its label.
    fn with(self, LeafRead { sum, records, from, upto }: LeafRead) -> CachedLeaf {
        CachedLeaf { sum: sum.digest(), label: sum.digest(), from, upto, records, writes: 0, ..self }
    }

    fn is_valid(&self) -> bool {
        self.from <= self.upto
    }

    fn read(&self) -> LeafRead {
        LeafRead {
            sum: HashSum::from_digest(self.sum),
            records: self.records,
            from: self.from,
            upto: self.upto,
        }
    }

    /// Returns the leaf's value if it is read, and valid for the purge horizon `horizon`.
    pub(super) fn at(&self, horizon: Micros) -> Option<LeafRead> {
        (self.writes == 0 && self.from <= horizon && horizon <= self.upto).then(|| self.read())
    }

    /// Returns the leaf's label if it is valid for the purge horizon `horizon`. `floor` is the highest horizon so far: a
    /// write may have been merged after a tombstone below it was purged, and then has another result.
    pub(super) fn label_at(&self, horizon: Micros, floor: Micros) -> Option<HashSum> {
        let is_valid =
            self.from <= horizon && horizon <= self.upto && (self.writes == 0 || floor <= self.upto);
        is_valid.then(|| HashSum::from_digest(self.label))
    }

    /// Returns the leaf that covers the tokens of two adjacent ones.
    fn join(self, other: CachedLeaf) -> CachedLeaf {
        // An invalid leaf makes the intersection of the two ranges of horizons empty too.
        let read = self.read().join(other.read());
        let writes = self.writes.saturating_add(other.writes);
        if writes > 0 && read.from > Micros(0) {
            return CachedLeaf::INVALID;
        }
        let label = (HashSum::from_digest(self.label) + HashSum::from_digest(other.label)).digest();
        CachedLeaf { label, writes, ..CachedLeaf::INVALID.with(read) }
    }

    /// Returns the kind of run in which the leaf is saved.
    fn kind(&self) -> u64 {
        if !self.is_valid() {
            INVALID
        } else if self.writes == 0 && self.label == self.sum {
            VALID
        } else {
            LABELLED
        }
    }

    fn encode_labelled(&self, out: &mut Vec<u8>) {
        LeafRead { sum: HashSum::from_digest(self.label), ..self.read() }.encode(out);
        put_varint(out, self.writes.into());
        if self.writes == 0 {
            out.extend_from_slice(&self.sum);
        }
    }

    fn decode_labelled(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DecodeError> {
        *self = self.with(LeafRead::decode(reader)?);
        let bad = reader.error("write count");
        self.writes = u32::try_from(reader.varint("write count")?).map_err(|_| bad)?;
        if self.writes == 0 {
            self.sum = reader.array("sum")?;
        }
        Ok(())
    }
}

/// The leaves of one tree. Their number is a power of two and only decreases; it is zero after an eviction.
#[derive(Debug)]
pub(super) struct CachedTree {
    pub(super) range: TokenRange,
    leaves: Vec<CachedLeaf>,
    /// For each leaf, whether it has changed since the last checkpoint.
    unsaved: Vec<bool>,
    /// Wall-clock time up to which rolling verification has followed its schedule; zero before it starts.
    pub(super) verified_until: Micros,
}

impl CachedTree {
    /// Creates a tree of invalid leaves.
    pub(super) fn new(range: TokenRange, leaves_log2: u8) -> CachedTree {
        let count = 1 << leaves_log2;
        let leaves = vec![CachedLeaf::INVALID; count];
        CachedTree { range, leaves, unsaved: vec![true; count], verified_until: Micros(0) }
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

    /// Sets the label of each leaf that overlaps `tokens` to its sum, or invalidates the leaf if it is written. Does
    /// nothing unless the tree covers all of `tokens`.
    pub(super) fn reset_labels(&mut self, tokens: TokenRange) {
        let Some((first, last)) = self.index_of(tokens.first).zip(self.index_of(tokens.last)) else { return };
        for index in first..=last {
            let CachedLeaf { sum, writes, invalidations, .. } = self.leaves[index];
            if writes == 0 {
                self.adopt(index, sum, sum);
            } else {
                self.leaves[index] = CachedLeaf { invalidations, ..CachedLeaf::INVALID };
                self.unsaved[index] = true;
            }
        }
    }

    /// Halves the number of leaves, unless there is only one.
    pub(super) fn fold(&mut self) {
        if self.leaves.len() > 1 {
            self.leaves = self.leaves.chunks_exact(2).map(|pair| pair[0].join(pair[1])).collect();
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

        let kind_of =
            |index: usize| if whole || self.unsaved[index] { self.leaves[index].kind() } else { UNCHANGED };
        let mut start = 0;
        while start < self.leaves.len() {
            let kind = kind_of(start);
            let length = (start..self.leaves.len()).take_while(|index| kind_of(*index) == kind).count();
            put_varint(out, ((length as u64) << 2) | kind);
            let run = &self.leaves[start..start + length];
            match kind {
                VALID => run.iter().for_each(|leaf| leaf.read().encode(out)),
                LABELLED => run.iter().for_each(|leaf| leaf.encode_labelled(out)),
                _ => {}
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

        let mut rest = &mut tree.leaves[..];
        while !rest.is_empty() {
            let bad = reader.error("run of leaves");
            let head = reader.varint("run of leaves")?;
            let length = usize::try_from(head >> 2).unwrap_or(usize::MAX);
            let Some(run) = rest.split_off_mut(..length) else { return Err(bad) };
            match head & 3 {
                UNCHANGED => {}
                INVALID => run.fill(CachedLeaf::INVALID),
                VALID => run
                    .iter_mut()
                    .try_for_each(|leaf| LeafRead::decode(reader).map(|read| *leaf = leaf.with(read)))?,
                _ => run.iter_mut().try_for_each(|leaf| leaf.decode_labelled(reader))?,
            }
        }
        Ok(tree)
    }
}
