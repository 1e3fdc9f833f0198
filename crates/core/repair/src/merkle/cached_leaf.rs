//! One cached leaf of a Merkle tree, and its encoding in checkpoints.

use super::baselines::decode_generation;
use super::leaf::LeafRead;
use super::tree::HashSum;
use dunlin_peers::message::repair::RepairDigest;
use dunlin_peers::message::stream::LeafLabel;
use dunlin_types::Micros;
use dunlin_types::codec::{ByteReader, DecodeError, put_varint};

/// Kind of a run of leaves that are the same as in the previous checkpoint.
pub(super) const UNCHANGED: u64 = 0;
/// Kind of a run of invalid leaves.
pub(super) const INVALID: u64 = 1;
/// Kind of a run of read leaves whose labels equal their sums.
pub(super) const VALID: u64 = 2;
/// Kind of a run of leaves with other labels.
pub(super) const LABELLED: u64 = 3;

/// A leaf in one of three states. A *read* leaf has a [`LeafRead`] and a label, a *written* one only a label, and an
/// *invalid* one neither, because it is valid for no purge horizon.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedLeaf {
    /// Meaningless in a written leaf.
    pub(super) sum: RepairDigest,
    /// The sum of an earlier read, on any replica, plus the hashes of the writes since.
    pub(super) label: RepairDigest,
    /// Zero in a leaf that has been written to on this node.
    pub(super) from: Micros,
    pub(super) upto: Micros,
    /// Number of records at the last read.
    pub(super) records: u32,
    /// Number of writes since the last read.
    pub(super) writes: u32,
    /// Number of all writes, modulo 2^32. A read that started before the latest one is not cached.
    pub(super) invalidations: u32,
    /// Generation of the tree in which the label began as a sum. Writes and adoptions have changed it since.
    pub(super) generation: u32,
}

const _: () = assert!(size_of::<CachedLeaf>() == 64);

impl CachedLeaf {
    pub(super) const INVALID: CachedLeaf = CachedLeaf {
        sum: [0; 16],
        label: [0; 16],
        from: Micros(u64::MAX),
        upto: Micros(0),
        records: 0,
        writes: 0,
        invalidations: 0,
        generation: 0,
    };

    /// Returns the leaf with the result of a read, whose sum is also its label.
    pub(super) fn with(self, LeafRead { sum, records, from, upto }: LeafRead) -> CachedLeaf {
        CachedLeaf { sum: sum.digest(), label: sum.digest(), from, upto, records, writes: 0, ..self }
    }

    /// Returns a leaf that has the label of another replica. It counts as written, because its sum is unknown.
    pub(super) fn unread(LeafLabel { label, records, from, upto }: LeafLabel) -> CachedLeaf {
        CachedLeaf { label, records, from, upto, writes: 1, ..CachedLeaf::INVALID }
    }

    pub(super) fn is_valid(&self) -> bool {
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
    pub(super) fn join(self, other: CachedLeaf) -> CachedLeaf {
        // An invalid leaf makes the intersection of the two ranges of horizons empty too.
        let read = self.read().join(other.read());
        let writes = self.writes.saturating_add(other.writes);
        if writes > 0 && read.from > Micros(0) {
            return CachedLeaf::INVALID;
        }
        let label = (HashSum::from_digest(self.label) + HashSum::from_digest(other.label)).digest();
        let generation = self.generation.max(other.generation);
        CachedLeaf { label, writes, generation, ..CachedLeaf::INVALID.with(read) }
    }

    /// Returns the kind of run in which the leaf is saved.
    pub(super) fn kind(&self) -> u64 {
        if !self.is_valid() {
            INVALID
        } else if self.writes == 0 && self.label == self.sum {
            VALID
        } else {
            LABELLED
        }
    }

    /// Appends a leaf whose kind is [`VALID`] or [`LABELLED`].
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.generation.into());
        LeafRead { sum: HashSum::from_digest(self.label), ..self.read() }.encode(out);
        if self.kind() == LABELLED {
            put_varint(out, self.writes.into());
            if self.writes == 0 {
                out.extend_from_slice(&self.sum);
            }
        }
    }

    /// Decodes the result of [`CachedLeaf::encode`] for a leaf of the given kind.
    pub(super) fn decode(kind: u64, reader: &mut ByteReader<'_>) -> Result<CachedLeaf, DecodeError> {
        let generation = decode_generation(reader)?;
        let mut leaf = CachedLeaf { generation, ..CachedLeaf::INVALID.with(LeafRead::decode(reader)?) };
        if kind == LABELLED {
            let bad = reader.error("write count");
            leaf.writes = u32::try_from(reader.varint("write count")?).map_err(|_| bad)?;
            if leaf.writes == 0 {
                leaf.sum = reader.array("sum")?;
            }
        }
        Ok(leaf)
    }
}
