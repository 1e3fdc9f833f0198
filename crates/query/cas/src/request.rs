//! Conditional statements as the query layer submits and evaluates them.

use bytes::Bytes;
use dunlin_peers::message::RequestId;
use dunlin_types::mutation::Change;
use dunlin_types::partition::KeyRanges;
use dunlin_types::paxos::PaxosScope;
use dunlin_types::{
    ClusterError, Consistency, Key, Micros, Record, RecordBytes, SerialConsistency, TableDef,
};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// Client request to change one partition depending on its contents.
#[derive(Clone, Debug)]
pub struct CasRequest {
    /// Table to write to.
    pub table: Arc<TableDef>,
    /// Serialised partition key.
    pub partition: Key,
    /// Rows that the statement needs.
    pub reads: CasReads,
    /// The statement, in the encoding of the [`CasEvaluator`].
    pub statement: Bytes,
    /// The statement's deletions of counters alone, which every local shard decides first.
    pub shard_deletions: Option<Bytes>,
    /// Hash of the statement that is equal for all its retries.
    pub fingerprint: [u8; 16],
    /// Id under which the statement is decided once. A random one is used if there is none.
    pub request_id: Option<RequestId>,
    /// Replicas of which a majority must vote.
    pub serial: SerialConsistency,
    /// Replicas that must have the changed rows before the statement returns.
    pub consistency: Consistency,
    /// Whether the outcome should have the evaluator's [report](CasEvaluator::report).
    pub wants_report: bool,
    /// Timeout for the whole request.
    pub timeout: Duration,
}

/// Reads of a conditional statement in a table with clustering columns. The static row is always read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CasReads {
    /// Rows that the statement tests or changes and, in a `siblings` table, the ranges that it deletes. They
    /// may be in any order, and may hold about as much as one write may change.
    pub rows: KeyRanges,
    /// Whether the first rows of the partition are read too, to tell whether it has a live row.
    pub any_row: bool,
    /// Ranges that the statement deletes in a `last_write_wins` table. Only the partition's latest write time is
    /// read for them, so they may hold any number of rows.
    pub deleted: KeyRanges,
}

/// Result of a conditional statement that was decided.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CasOutcome {
    /// The changes were applied.
    Applied {
        /// Their write time, which is later than that of all earlier conditional changes of the partition.
        written: Micros,
        /// The evaluator's [report](CasEvaluator::report), if it was requested and all members support that. A retry
        /// gets that of the attempt that was applied, whatever has changed since.
        report: Option<Bytes>,
    },
    /// The condition did not hold.
    NotApplied {
        /// The evaluator's result. Empty for a retry whose first result was too large to keep, and whose
        /// condition holds by now.
        result: Bytes,
    },
}

/// Result of a linearizable read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SerialRead {
    /// The record or slice, including tombstones and expired values.
    pub record: Option<RecordBytes>,
    /// Time by which its TTLs must be evaluated.
    pub now: Micros,
}

/// Evaluates conditional statements on the proposer, which may not be the node that received them.
pub trait CasEvaluator: Send + Sync {
    /// Decides what a statement does. Must have no side effects, because it is called again after a preemption.
    ///
    /// # Errors
    ///
    /// Fails if the statement cannot be executed, as in an overflow. Retries get the same error.
    fn evaluate(&self, input: CasInput<'_>) -> Result<CasDecision, Box<ClusterError>>;

    /// Describes, in a few bytes, the state that an applied statement has left, which is `input.current`. Must have no
    /// side effects.
    fn report(&self, input: CasInput<'_>) -> Option<Bytes>;
}

/// A statement and the state on which it is evaluated.
#[derive(Clone, Copy, Debug)]
pub struct CasInput<'a> {
    /// The table in the proposer's schema.
    pub table: &'a Arc<TableDef>,
    /// Serialised partition key.
    pub partition: &'a Key,
    /// The [encoded statement](CasRequest::statement).
    pub statement: &'a Bytes,
    /// The row or, in a table with clustering columns, a bundle of what the statement [reads](CasReads).
    pub current: Option<&'a Record>,
    /// Time by which TTLs are evaluated.
    pub now: Micros,
    /// Id of the statement.
    pub request_id: RequestId,
    /// Replicas that vote, which also names the shard of a counter.
    pub scope: &'a PaxosScope,
}

/// Result of evaluating a conditional statement.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(clippy::large_enum_variant, reason = "it is consumed at once, and most statements have one change")]
pub enum CasDecision {
    /// The condition holds. The changes have neither timestamps nor contexts.
    Apply(SmallVec<Change, 1>),
    /// The condition holds, and the live cells of a row get a new time to live.
    Renew {
        /// Key suffix of the row.
        row: Bytes,
        /// Time to live in seconds; 0 means no expiry.
        ttl_s: u32,
    },
    /// The condition does not hold; the bytes are returned in [`CasOutcome::NotApplied`].
    Reject(Bytes),
}
