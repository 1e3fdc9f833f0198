//! Records in (token, key) order, as a replica reads and sends them.
//!
//! A step of a client's scan has *parts*. All replicas of a part hash the same records, and one also filters them.
//! In a step of a query that uses an index, they list their *candidates*: the rows that meet one of its conditions.

use bytes::Bytes;
use dunlin_transport::codec;
use dunlin_types::filter::{ColumnFilter, IndexPredicate};
use dunlin_types::partition::{Cut, KeyRanges, Slice, key};
use dunlin_types::{
    Key, Micros, Position, RecordBytes, ScannedRecord, TableDef, TableId, Token, TokenRange, TokenRanges,
};
use serde::{Deserialize, Deserializer, Serialize};
use std::borrow::Cow;
use std::sync::Arc;

/// Request to read, in order, those parts of a step of a scan for which a node was chosen.
///
/// The node begins no further part once one was cut short by its limits, or it has examined `records` records or
/// [`ScanStepRequest::total_bytes`], or returns `bytes` bytes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ScanStepRequest {
    /// Table to scan.
    pub table: TableId,
    /// Records to examine, as far as they are in a part.
    pub source: ScanSource,
    /// Ascending and disjoint ranges of the source's tokens; at least one.
    pub parts: Vec<ScanPart>,
    /// Number of records that the step needs, from 1 to [`ScanStepRequest::TOTAL_RECORDS_MAX`].
    pub records: u32,
    /// Maximum number of bytes to examine in each part, up to [`ScanStepRequest::BYTES_MAX`]. The first record may
    /// exceed it.
    pub bytes: u32,
    /// Conditions by which rows may be left out. They affect neither a digest nor where a part ends.
    pub filter: Option<Arc<ScanFilter>>,
    /// Whether digests are needed. If one replica is enough for each part, they are left zero.
    pub is_compared: bool,
}

/// Tokens with the same replicas, which all get the same limits for them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScanPart {
    /// Tokens to read.
    pub range: TokenRange,
    /// Maximum number of records to examine, from 1 to [`ScanStepRequest::RECORDS_MAX`].
    pub records: u32,
    /// Whether to return the result beside the digest.
    pub with_data: bool,
}

/// The records that a step examines.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ScanSource {
    /// The records of a token range.
    Tokens {
        /// Token range to scan.
        range: TokenRange,
        /// Exclusive start position, which must be between two partitions.
        after: Option<Position>,
    },
    /// The static row and rows of one partition.
    Partition {
        /// Token of the partition.
        token: Token,
        /// Prefix of the partition's storage keys.
        prefix: Key,
        /// Rows to read.
        ranges: KeyRanges,
        /// Whether to begin with the last row.
        reversed: bool,
    },
}

/// Conditions by which a replica may leave out rows.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ScanFilter {
    /// Result of [`ScanFilter::columns_digest`] on the coordinator. A replica with other columns does not filter.
    pub columns_digest: [u8; 32],
    /// Time at which cells are checked for expiry. If it is
    /// [not confirmed](dunlin_types::cluster_time::UNCONFIRMED_TIME), the coordinator decides about rows with a TTL.
    pub now: Micros,
    /// Ranges that must contain a row's key suffix, if the statement restricts them.
    pub rows: Option<KeyRanges>,
    /// Conditions that must all hold.
    pub conditions: Vec<ColumnFilter>,
    /// Whether a live row that meets all conditions may be counted instead of returned.
    pub counts: bool,
}

/// A replica's response to a step.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct ScanStepReply {
    /// The parts that were read, without those in which there is no record to compare.
    pub parts: Vec<ScanPartReply>,
    /// First token of the first part that was not read, if there is one.
    pub unread: Option<Token>,
}

/// A replica's response for one part of a step.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ScanPartReply {
    /// First token of the part.
    pub first: Token,
    /// Hash of all examined records, and of where the part ended.
    pub digest: [u8; 16],
    /// The result, unless only the digest was requested.
    pub batch: Option<ScanBatch>,
}

/// Result of a step, or of one of its parts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScanBatch {
    /// Records in the order of the scan, each partition's static row first. Range tombstones have been applied
    /// and are left out. Rows may be deleted, expired or fail the filter.
    #[serde(deserialize_with = "into_one_buffer")]
    pub entries: Vec<ScannedRecord>,
    /// Number of matching rows that were counted instead of returned.
    pub counted: u32,
    /// Number of records examined.
    pub examined: u32,
    /// Last position examined. Never `None` if `more` is set. Its suffix may be [`key::END`] if `ends_partition` is.
    pub last: Option<Position>,
    /// Whether more records may follow `last`.
    pub more: bool,
    /// Whether `last` is known to be the last record of its partition.
    pub ends_partition: bool,
    /// Whether replicas differed, so that records were read unfiltered and merged.
    pub is_merged: bool,
}

/// Deserialises records with one allocation for all their bytes, instead of two for each.
fn into_one_buffer<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<ScannedRecord>, D::Error> {
    #[derive(Deserialize)]
    struct BorrowedRecord<'a> {
        token: Token,
        #[serde(borrow)]
        key: Cow<'a, [u8]>,
        #[serde(borrow)]
        record: Cow<'a, [u8]>,
    }

    let borrowed = Vec::<BorrowedRecord<'de>>::deserialize(deserializer)?;
    let slices: Vec<&[u8]> = borrowed.iter().flat_map(|entry| [&*entry.key, &*entry.record]).collect();
    let mut buffer = Bytes::from(slices.concat());

    let mut entries = Vec::with_capacity(borrowed.len());
    for BorrowedRecord { token, key, record } in borrowed {
        let key = Key::new(buffer.split_to(key.len())).map_err(<D::Error as serde::de::Error>::custom)?;
        entries.push(ScannedRecord { token, key, record: RecordBytes::new(buffer.split_to(record.len())) });
    }
    Ok(entries)
}

impl ScanStepRequest {
    /// Maximum number of records that a part examines: about a millisecond of work.
    pub const RECORDS_MAX: u32 = 8192;
    /// Maximum number of bytes that a part examines.
    pub const BYTES_MAX: u32 = 1 << 20;
    /// Maximum number of records that a step needs.
    pub const TOTAL_RECORDS_MAX: u32 = 8 * Self::RECORDS_MAX;

    /// Returns the number of bytes after which a step of `records` records ends, if a part ends after `bytes`.
    pub fn total_bytes(records: u32, bytes: u32) -> u64 {
        u64::from(records.div_ceil(Self::RECORDS_MAX)) * u64::from(bytes)
    }

    /// Returns the tokens of the parts.
    pub fn ranges(&self) -> Vec<TokenRange> {
        self.parts.iter().map(|part| part.range).collect()
    }

    /// Returns whether the limits are within their bounds, and the source and the parts are well-formed.
    pub fn is_valid(&self) -> bool {
        let all = self.source.tokens();
        let is_valid_part = |ScanPart { range, records, .. }: &ScanPart| {
            [all.first, range.first, range.last, all.last].is_sorted()
                && (1..=Self::RECORDS_MAX).contains(records)
        };
        (1..=Self::TOTAL_RECORDS_MAX).contains(&self.records)
            && self.bytes <= Self::BYTES_MAX
            && self.source.is_valid()
            && !self.parts.is_empty()
            && self.parts.iter().all(is_valid_part)
            && self.parts.is_sorted_by(|a, b| a.range.last < b.range.first)
    }
}

impl ScanStepReply {
    /// Returns the results of the parts for which they were requested.
    pub fn batches(&self) -> impl Iterator<Item = &ScanBatch> {
        self.parts.iter().filter_map(|part| part.batch.as_ref())
    }
}

impl ScanSource {
    fn is_valid(&self) -> bool {
        match self {
            ScanSource::Tokens { range, .. } => range.first <= range.last,
            ScanSource::Partition { prefix, ranges, .. } => {
                matches!(key::split(prefix.as_bytes()), Some((_, [])))
                    && Slice::new(ranges.clone()).is_valid()
            }
        }
    }

    /// Returns the tokens that the records may have.
    pub fn tokens(&self) -> TokenRange {
        match *self {
            ScanSource::Tokens { range, .. } => range,
            ScanSource::Partition { token, .. } => TokenRange::single(token),
        }
    }
}

impl ScanFilter {
    /// Returns a hash of the table's columns and their types.
    pub fn columns_digest(table: &TableDef) -> [u8; 32] {
        blake3::hash(&codec::encode(&table.columns)).into()
    }
}

impl ScanBatch {
    /// Returns the size of the keys and records in bytes.
    pub fn bytes(&self) -> usize {
        self.entries.iter().map(|entry| entry.key.as_bytes().len() + entry.record.length()).sum()
    }

    /// Appends the result for the records that follow.
    pub fn append(&mut self, next: ScanBatch) {
        if self.entries.is_empty() {
            self.entries = next.entries;
        } else {
            self.entries.extend(next.entries);
        }
        self.counted = self.counted.saturating_add(next.counted);
        self.examined = self.examined.saturating_add(next.examined);
        self.last = next.last.or(self.last.take());
        self.more = next.more;
        self.ends_partition = next.ends_partition;
        self.is_merged |= next.is_merged;
    }
}

/// Returns the suffix from which [`Cut::after_row`] has made the cut of a slice.
pub fn last_row(cut: &Cut) -> &[u8] {
    match cut {
        Cut::Before(successor) => successor.strip_suffix(&[0]).unwrap_or(successor),
        Cut::From(row) => row,
    }
}

/// Returns whether all records received from a peer can be decoded.
pub fn all_decodable(entries: &[ScannedRecord]) -> bool {
    entries.iter().all(|entry| entry.record.view().is_ok())
}

/// Request to list the next candidates in all token ranges for which a node was chosen.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct IndexStepRequest {
    /// Table to read.
    pub table: TableId,
    /// Records among which to search, in ascending order.
    pub source: ScanSource,
    /// Tokens of the source that this replica is asked for.
    pub tokens: TokenRanges,
    /// Those of them for which it applies the filter and returns records.
    pub data_tokens: TokenRanges,
    /// The leading predicate: the condition that makes a row a candidate.
    pub predicate: IndexPredicate,
    /// All conditions of the statement.
    pub filter: Arc<ScanFilter>,
    /// Maximum number of candidates, from 1 to [`IndexStepRequest::CANDIDATES_MAX`]. Static rows that only
    /// accompany a candidate do not count. A vector index lists the best rows, and counts only those that may match.
    pub candidates: u32,
    /// Size of the candidates in bytes after which the step ends, up to [`ScanStepRequest::BYTES_MAX`].
    pub bytes: u32,
}

/// A replica's response to a step.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IndexStepReply {
    /// All candidates up to `end` with the static rows of their partitions, in (token, key) order. A replica may
    /// list further rows.
    pub candidates: Vec<IndexCandidate>,
    /// Last position that the step covers, unless it covers the whole source. After a whole partition with
    /// clustering columns, the key has the suffix [`key::END`].
    pub end: Option<Position>,
    /// Whether the replica has the index for all its data. Otherwise it has scanned some.
    pub is_built: bool,
    /// Bits of the `f64` score below which a vector index has left out rows, if it has. It is infinite if the replica
    /// could not use the index, and has listed nothing.
    pub floor: Option<u64>,
}

/// A row as one replica stores it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IndexCandidate {
    /// Token of the key.
    pub token: Token,
    /// Storage key of the row.
    pub key: Key,
    /// XXH3 hash of the record.
    pub digest: [u8; 16],
    /// Bits of the `f64` score of a row that a vector index has found.
    pub score: Option<u64>,
    /// Result of the filter.
    pub output: CandidateOutput,
}

/// Result of a replica's filter for a candidate. It is valid only if the replicas agree on the partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CandidateOutput {
    /// Only the digest was requested.
    Digest,
    /// The row does not match.
    Skipped,
    /// The row matches, and only the number of such rows is needed.
    Counted,
    /// The coordinator must see the record.
    Record(RecordBytes),
}

impl IndexStepRequest {
    /// Maximum number of candidates in a step. Each may cost the replica a random read.
    pub const CANDIDATES_MAX: u32 = 1024;
    /// Number of candidates up to which a step is served like a read of one key, and not like a scan.
    pub const SHORT_CANDIDATES: u32 = 128;

    /// Returns whether the limits are within their bounds and the source is well-formed.
    pub fn is_valid(&self) -> bool {
        let all = self.source.tokens();
        (1..=Self::CANDIDATES_MAX).contains(&self.candidates)
            && self.bytes <= ScanStepRequest::BYTES_MAX
            && self.source.is_valid()
            && !matches!(self.source, ScanSource::Partition { reversed: true, .. })
            && !self.tokens.is_empty()
            && self.tokens.iter().all(|range| all.contains(range.first) && all.contains(range.last))
    }
}

impl IndexCandidate {
    /// Returns the candidate's token and key.
    pub fn position(&self) -> (Token, &Key) {
        (self.token, &self.key)
    }
}

impl IndexStepReply {
    /// Returns the size of the records that were returned.
    pub fn record_bytes(&self) -> usize {
        let size = |candidate: &IndexCandidate| match &candidate.output {
            CandidateOutput::Record(record) => record.length(),
            _ => 0,
        };
        self.candidates.iter().map(size).sum()
    }

    /// Returns whether the candidates are in order, and their records can be decoded.
    pub fn is_well_formed(&self) -> bool {
        self.candidates.is_sorted_by(|a, b| a.position() < b.position())
            && self.candidates.iter().all(|candidate| match &candidate.output {
                CandidateOutput::Record(record) => record.view().is_ok(),
                _ => true,
            })
    }
}
