//! The cached leaves of one range's Merkle tree, and their encoding in checkpoints.

use super::leaf::LeafRead;
use super::tree::{HashSum, leaf_of, leaves_log2_max};
use dunlin_replication::message::repair::RepairDigest;
use dunlin_types::codec::{ByteReader, DecodeError, put_varint};
use dunlin_types::{Micros, Token, TokenRange};

/// Kind of a run of leaves that are the same as in the previous checkpoint.
const UNCHANGED: u64 = 0;
/// Kind of a run of invalid leaves.
const INVALID: u64 = 1;
/// Kind of a run of leaves whose values follow.
const VALID: u64 = 2;

/// A [`LeafRead`] without padding, or an invalid leaf, which is valid for no purge horizon.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedLeaf {
    sum: RepairDigest,
    from: Micros,
    upto: Micros,
    records: u32,
    /// Number of writes to the leaf's records. A read that started before the latest one is not cached.
    pub(super) invalidations: u32,
}

const _: () = assert!(size_of::<CachedLeaf>() == 40);

impl CachedLeaf {
    const INVALID: CachedLeaf =
        CachedLeaf { sum: [0; 16], from: Micros(u64::MAX), upto: Micros(0), records: 0, invalidations: 0 };

    fn with(self, LeafRead { sum, records, from, upto }: LeafRead) -> CachedLeaf {
        CachedLeaf { sum: sum.digest(), from, upto, records, ..self }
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

    /// Returns the leaf's value if it is valid for the purge horizon `horizon`.
    pub(super) fn at(&self, horizon: Micros) -> Option<LeafRead> {
        (self.from <= horizon && horizon <= self.upto).then(|| self.read())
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

    /// Invalidates the leaf that contains `token`, if there is one.
    pub(super) fn invalidate(&mut self, token: Token) {
        if self.leaves.is_empty() || !self.range.contains(token) {
            return;
        }
        let index = leaf_of(self.range, self.leaves_log2(), token) as usize;
        let leaf = &mut self.leaves[index];
        if leaf.is_valid() {
            self.unsaved[index] = true;
        }
        *leaf = CachedLeaf { invalidations: leaf.invalidations.wrapping_add(1), ..CachedLeaf::INVALID };
    }

    pub(super) fn store(&mut self, index: usize, read: LeafRead) {
        self.leaves[index] = self.leaves[index].with(read);
        self.unsaved[index] = true;
    }

    /// Halves the number of leaves, unless there is only one.
    pub(super) fn fold(&mut self) {
        if self.leaves.len() > 1 {
            // An invalid leaf makes the intersection of the two ranges of horizons empty too.
            let join = |pair: &[CachedLeaf]| CachedLeaf::INVALID.with(pair[0].read().join(pair[1].read()));
            self.leaves = self.leaves.chunks_exact(2).map(join).collect();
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
        let kind_of = |index: usize| match whole || self.unsaved[index] {
            false => UNCHANGED,
            true if self.leaves[index].is_valid() => VALID,
            true => INVALID,
        };
        let mut start = 0;
        while start < self.leaves.len() {
            let kind = kind_of(start);
            let length = (start..self.leaves.len()).take_while(|index| kind_of(*index) == kind).count();
            put_varint(out, ((length as u64) << 2) | kind);
            if kind == VALID {
                self.leaves[start..start + length].iter().for_each(|leaf| leaf.read().encode(out));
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
                _ => return Err(bad),
            }
        }
        Ok(tree)
    }
}
