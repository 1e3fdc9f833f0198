//! A Merkle tree leaf: the sum of its records' hashes, and the purge horizons for which that sum is valid.
//! Also the effect of a write on the leaf's label.

use super::tree::{HashSum, RecordHasher};
use dunlin_peers::message::repair::RepairDigest;
use dunlin_types::codec::{ByteReader, DecodeError, put_varint};
use dunlin_types::record::trim::trim_expiring;
use dunlin_types::{CheckedRecord, KeyRef, Micros, Record, RecordBytes, ScannedRecord};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

/// Result of reading the records of one Merkle tree leaf.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeafRead {
    /// Sum of the hashes of the leaf's records.
    pub sum: HashSum,
    /// Number of records in the leaf's token range, including long-deleted ones that are left out of `sum`.
    pub records: u32,
    /// Earliest purge horizon for which `sum` is valid.
    pub from: Micros,
    /// Latest purge horizon for which `sum` is valid.
    pub upto: Micros,
}

impl Default for LeafRead {
    /// Returns the result for an empty slice.
    fn default() -> Self {
        LeafRead { sum: HashSum::default(), records: 0, from: Micros(0), upto: Micros(u64::MAX) }
    }
}

impl LeafRead {
    /// Returns whether the sum includes something that may have been purged, given the highest horizon so far. Such a
    /// leaf is valid only if the horizon has fallen.
    pub fn may_include_purged(&self, floor: Micros) -> bool {
        self.upto < floor
    }

    /// Adds a record. It is excluded from the sum if it was fully deleted or expired (`gone_at`) before
    /// `horizon`.
    pub fn add(&mut self, gone_at: Option<Micros>, horizon: Micros, hash: impl FnOnce() -> HashSum) {
        self.records = self.records.saturating_add(1);
        match gone_at {
            Some(at) if at < horizon => self.from = self.from.max(Micros(at.0 + 1)),
            _ => {
                self.upto = self.upto.min(gone_at.unwrap_or(Micros(u64::MAX)));
                self.sum = self.sum + hash();
            }
        }
    }

    /// Adds a stored record, as an exchange at the purge horizon `horizon` sees it.
    ///
    /// # Errors
    ///
    /// Fails if the record cannot be decoded.
    pub fn add_stored(
        &mut self,
        entry: &ScannedRecord,
        hasher: &RecordHasher,
        horizon: Micros,
    ) -> Result<(), DecodeError> {
        let digest = trimmed_digest(&entry.record)?;
        let hash = || hasher.hash(entry.token, &entry.key, digest);
        self.add(entry.record.view()?.purgeable_at(), horizon, hash);
        Ok(())
    }

    /// Appends the encoding that checkpoints use.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.sum.digest());
        put_varint(out, self.records.into());
        put_varint(out, self.from.0);
        // Most leaves are valid for all horizons, and then take one byte here.
        put_varint(out, self.upto.0.wrapping_add(1));
    }

    /// Decodes the result of [`LeafRead::encode`].
    ///
    /// # Errors
    ///
    /// Fails if the bytes are truncated or malformed.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<LeafRead, DecodeError> {
        let sum = reader.array("sum")?;
        let bad = reader.error("record count");
        let records = u32::try_from(reader.varint("record count")?).map_err(|_| bad)?;
        let from = Micros(reader.varint("first horizon")?);
        let upto = Micros(reader.varint("last horizon")?.wrapping_sub(1));
        Ok(LeafRead { sum: HashSum::from_digest(sum), records, from, upto })
    }

    /// Returns the result for the union of two disjoint slices.
    pub fn join(self, other: LeafRead) -> LeafRead {
        LeafRead {
            sum: self.sum + other.sum,
            records: self.records.saturating_add(other.records),
            from: self.from.max(other.from),
            upto: self.upto.min(other.upto),
        }
    }
}

/// Effect of a write on the label of its leaf.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeafWrite {
    /// Hash of the written record.
    pub hash: HashSum,
    /// Latest purge horizon at which nothing that the write deletes or lets expire can be purged.
    pub upto: Micros,
}

impl LeafWrite {
    /// Returns the effect of writing a record, or `None` if the record does not tell from when the result may
    /// be purged. `seed` is a secret of the cluster, without which clients could choose writes with equal hashes.
    pub fn of(at: KeyRef<'_>, record: &CheckedRecord<'_>, seed: u64) -> Option<LeafWrite> {
        if record.bytes().starts_with(&[Record::PAXOS]) {
            return None;
        }
        let view = record.view();
        let upto = match view.oldest_deletion {
            // A backdated range tombstone can leave a dead row that is older than its own deletion time.
            Some(_) => view.written_min,
            None if view.tombstone => return None,
            None => Micros(u64::MAX),
        };
        let hash = xxh3_128_with_seed(record.bytes(), xxh3_64_with_seed(at.key, at.token.0 ^ seed));
        Some(LeafWrite { hash: HashSum::from_digest(hash.to_be_bytes()), upto })
    }
}

/// Returns a record's digest without the data of its values that have a TTL.
///
/// Invariant R9: compaction [trims](dunlin_types::record::trim) them at a different time on each replica. That must
/// neither change a leaf, nor make repair send the data back. Their dots, or write times and expiries, tell them apart.
pub(crate) fn trimmed_digest(record: &RecordBytes) -> Result<RepairDigest, DecodeError> {
    let trimmed = trim_expiring(record.as_slice())?;
    Ok(trimmed.map_or_else(|| record.digest(), |trimmed| RecordBytes::new(trimmed).digest()))
}
