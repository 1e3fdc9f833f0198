//! Steps of a query that uses an index. Replicas list their *candidates*: the rows that meet one of its conditions.

use super::scan::{ScanFilter, ScanSource, ScanStepRequest};
use dunlin_types::filter::IndexPredicate;
use dunlin_types::{Key, Position, RecordBytes, TableId, Token, TokenRanges};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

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
    /// accompany a candidate do not count.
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
    /// clustering columns, the key has the suffix [`END`](dunlin_types::partition::key::END).
    pub end: Option<Position>,
    /// Whether the replica has the index for all its data. Otherwise it has scanned some.
    pub is_built: bool,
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
    pub(crate) fn is_valid(&self) -> bool {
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
    pub(crate) fn position(&self) -> (Token, &Key) {
        (self.token, &self.key)
    }
}

impl IndexStepReply {
    /// Returns whether the candidates are in order, and their records can be decoded.
    pub(crate) fn is_well_formed(&self) -> bool {
        self.candidates.is_sorted_by(|a, b| a.position() < b.position())
            && self.candidates.iter().all(|candidate| match &candidate.output {
                CandidateOutput::Record(record) => record.view().is_ok(),
                _ => true,
            })
    }
}
