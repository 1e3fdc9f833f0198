//! Internode messages that write records, and that recognise the retry of a write by its request id.

use super::request_id::RequestId;
use super::rows::RowWrite;
use bytes::Bytes;
use dunlin_types::{
    Consistency, Context, Dot, Durability, Hlc, Key, KeyAddress, Micros, Record, RecordBytes, TableId,
};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// An atomic write to rows of one partition of a `siblings` table. All rows get the same dot and write time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SiblingWrite {
    /// Table to write to.
    pub table: TableId,
    /// The partition's prefix if the rows are written as a bundle; `None` if the only row is written under its own key.
    pub prefix: Option<Key>,
    /// Rows in ascending order. The response has the causal context of the last one.
    pub rows: SmallVec<RowWrite, 1>,
    /// Request id that makes a client's retry idempotent.
    pub request_id: Option<RequestId>,
    /// Consistency level: the number of acknowledgements to wait for.
    pub consistency: Consistency,
    /// Durability that a replica must reach before it acknowledges.
    pub durability: Durability,
    /// Whether only owners count towards the level, also in a keyspace with sloppy quorums.
    pub is_strict: bool,
}

/// Result of a [`SiblingWrite`] that met its consistency level.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SiblingOutcome {
    /// Causal context of the last row, for the client.
    pub context: Context,
    /// Number of fallback replicas that responded in place of owners.
    pub fallbacks: u32,
}

/// Reason for merging a record, which determines how a replica that is not an owner, or has a full disk,
/// treats it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MergeReason {
    /// Client write: rejected if it was sent under an outdated ring layout, or if the disk is full.
    Write,
    /// Read repair, or a retry of an applied write: rejected under an outdated ring layout like a client
    /// write, but accepted when the disk is too full for clients.
    Repair,
    /// Like [`MergeReason::Write`], for a `last_write_wins` write with the client's timestamp. That is never
    /// adjusted, so the replica does not look for a later one.
    TimestampedWrite,
    /// Like [`MergeReason::TimestampedWrite`], for a record of either mode that was stored before. Its elements are not
    /// new, so they are checked against neither the size limit of a row nor its floor.
    Restore,
}

/// Request to merge a record into a replica.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MergeRequest {
    /// Table, token and key of the record.
    pub at: KeyAddress,
    /// Encoded record to merge.
    pub record: RecordBytes,
    /// Time at which the record was read or built, by the sender's clock.
    pub made: Micros,
    /// Durability that the replica must reach before it acknowledges.
    pub durability: Durability,
    /// Whether this is a client write or a repair.
    pub reason: MergeReason,
    /// Request id of the write with its dot or timestamp, for recognising retries; `None` if the client
    /// supplied no id.
    pub idempotent: Option<IdempotentWrite>,
}

impl MergeRequest {
    /// Returns the request that merges a record which other replicas already store.
    pub fn repair(at: KeyAddress, record: RecordBytes, made: Micros) -> MergeRequest {
        // Invariant D1: a crash must not undo a value that a read has already returned.
        MergeRequest {
            at,
            record,
            made,
            durability: Durability::Synced,
            reason: MergeReason::Repair,
            idempotent: None,
        }
    }
}

/// Identifier of a write within a record, used to check whether the record covers that write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WriteMark {
    /// The write's dot, in a `siblings` table.
    Dot(Dot),
    /// The write's timestamp, in a `last_write_wins` table.
    Time(Hlc),
}

impl WriteMark {
    /// Returns the timestamp of a `last_write_wins` write.
    #[inline]
    pub fn time(self) -> Option<Hlc> {
        if let WriteMark::Time(at) = self { Some(at) } else { None }
    }

    /// Returns whether `record` contains the write or a version that superseded it.
    #[inline]
    pub fn is_in(self, record: &Record) -> bool {
        match (self, record) {
            (WriteMark::Dot(dot), Record::Siblings(set)) => set.seen().covers(dot),
            (WriteMark::Time(at), Record::Latest(latest)) => latest.value.written >= at,
            (_, Record::Bundle(bundle)) => bundle.records().any(|member| self.is_in(member)),
            _ => false,
        }
    }
}

/// A write's request id with its dot or timestamp, which replicas cache to deduplicate retries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdempotentWrite {
    /// Request id supplied by the client.
    pub id: RequestId,
    /// Dot or timestamp that identifies the write in a record.
    pub mark: WriteMark,
}

/// Bound on the time for which a replica waits for the reads that a request needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WaitLimit {
    /// The sender has another way, so the replica gives up early, and applies nothing.
    HedgeDelay,
    /// The replica waits as long as the sender does, unless fallback replicas can take its write.
    Deadline,
    /// Like `HedgeDelay`, but the other way is slow too, so the replica waits for this many milliseconds if that is longer.
    Extended(u32),
}

/// Request to look up a write by its request id.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RequestIdLookup {
    /// Table, token and key that the write addressed.
    pub at: KeyAddress,
    /// Request id to look up.
    pub id: RequestId,
    /// Key suffixes of the rows, if the write is a bundle in a `siblings` table; empty otherwise.
    pub rows: Vec<Bytes>,
    /// Time after which a replica that knows the id, but has not read its record, responds with [`Lookup::Busy`].
    pub limit: WaitLimit,
}

/// What a replica knows about the write with a given request id.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Lookup {
    /// The replica does not know the id, or its record does not cover the write.
    Unknown,
    /// The replica has the write, or a version that superseded it later.
    Applied(KnownWrite),
    /// The replica already had a later timestamp when the `last_write_wins` write arrived.
    Superseded,
    /// The replica knows the id, but could not read the record in time.
    Busy {
        /// Suggested delay before retrying, in milliseconds.
        retry_after_ms: u32,
    },
    /// The replica has another write of this key with that id. Only an id with a fingerprint gets this response.
    Reused,
}

/// A previously applied write, as found on a replica by its request id.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct KnownWrite {
    /// Dot or timestamp that identifies the write.
    pub mark: WriteMark,
    /// The replica's current record, which covers the write. In a `last_write_wins` table with clustering columns,
    /// where a range tombstone may have replaced it, this is an empty bundle and the caller rebuilds the write.
    pub record: Record,
}
