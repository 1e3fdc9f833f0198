//! Errors returned to clients. Each write error states whether the write may have been applied.

use crate::consistency::Consistency;
use crate::named_enum;
use serde::{Deserialize, Serialize};

named_enum! {
    /// Error codes of the text protocol, named as in an `ERROR<TAB>CODE` line.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord, Serialize, Deserialize)]
    #[non_exhaustive]
    pub enum ErrorCode {
        /// The statement has a syntax error; `line=` and `column=` give its position.
        Syntax = "SYNTAX",
        /// The statement is syntactically correct but cannot be executed.
        Invalid = "INVALID",
        /// The keyspace or table already exists.
        AlreadyExists = "ALREADY_EXISTS",
        /// Credentials are missing or wrong.
        Unauthenticated = "UNAUTHENTICATED",
        /// The user lacks the permission that the statement requires.
        Unauthorized = "UNAUTHORIZED",
        /// Too few live replicas; nothing was sent or applied.
        Unavailable = "UNAVAILABLE",
        /// The write was sent, but too few replicas acknowledged it in time; reported with `applied=maybe`.
        WriteTimeout = "WRITE_TIMEOUT",
        /// Too few replicas responded to the read in time.
        ReadTimeout = "READ_TIMEOUT",
        /// The write was rejected by, or failed on, too many replicas.
        WriteFailure = "WRITE_FAILURE",
        /// The read failed on too many replicas.
        ReadFailure = "READ_FAILURE",
        /// The request was rejected under load before anything was applied; `retry_after_ms=` suggests when to
        /// retry.
        Overloaded = "OVERLOADED",
        /// The read could not return data that includes the writes of the causal context given with
        /// `USING AFTER`.
        Stale = "STALE",
        /// The key has reached its sibling limit. The error's `context=` field holds a causal context with which
        /// a write supersedes all the siblings.
        TooManySiblings = "TOO_MANY_SIBLINGS",
        /// The causal context sent by the client is corrupt or belongs to a different key.
        BadContext = "BAD_CONTEXT",
        /// The disk is too full for client writes.
        DiskFull = "DISK_FULL",
        /// The node is not serving requests, for example because it is starting or draining.
        NotReady = "NOT_READY",
        /// The request exceeds a size limit.
        TooLarge = "TOO_LARGE",
        /// Internal server error, caused by a bug.
        Internal = "INTERNAL",
        /// An option of a keyspace or table has an invalid value.
        Config = "CONFIG",
        /// A function or operator failed on its arguments, as in a division by zero; nothing was applied.
        FunctionFailure = "FUNCTION_FAILURE",
        /// An operator cancelled the statement; nothing was applied.
        Cancelled = "CANCELLED",
    }
}

named_enum! {
    /// Indicates whether a failed write may nevertheless have been applied.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
    pub enum WriteApplied {
        /// The write was definitely not applied on any replica.
        No = "no",
        /// The write may have been applied on some replicas and may still become visible.
        Maybe = "maybe",
    }
}

named_enum! {
    /// Reason why a running node is not serving requests or not accepting writes. Ordered from most to least
    /// severe. The names appear in the `replicas=` field of client errors, in metrics and in gossip.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash, Serialize, Deserialize)]
    pub enum NotReadyReason {
        /// The node has permanently left the cluster or was removed from it.
        Left = "left",
        /// The node is shutting down.
        Draining = "draining",
        /// The node is still joining: it is not yet a member with a complete set of data.
        Joining = "joining",
        /// The node has started but has not yet received the current ring and schema from enough members.
        Starting = "starting",
        /// The node's disk has not completed an operation for several seconds.
        DiskStalled = "disk_stalled",
        /// The node's commit log was closed after a failure.
        LogClosed = "log_closed",
        /// The node's disk is too full for client writes.
        DiskFull = "disk_full",
    }
}

impl NotReadyReason {
    /// Returns whether only the local replica is affected, which stores no writes. In that case the node still serves
    /// clients and sends their writes to other replicas.
    pub fn affects_only_writes(self) -> bool {
        matches!(self, NotReadyReason::DiskStalled | NotReadyReason::LogClosed | NotReadyReason::DiskFull)
    }
}

/// Outcome of a request at one replica. Variants are serialised between nodes by index, so new ones must be
/// appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ReplicaOutcome {
    /// The replica acknowledged the write or responded to the read.
    Ok,
    /// The replica is down; a fallback replica stored a hint for it (sloppy quorum), which counts as an
    /// acknowledgement.
    Hinted,
    /// The replica is marked down, so no request was sent to it.
    Down,
    /// The replica did not respond in time.
    Timeout,
    /// The replica rejected the request because its queue is full.
    Overloaded,
    /// The replica rejected the request because it does not own the key in its version of the ring.
    StaleLayout,
    /// The replica's storage engine failed.
    Failed,
    /// The connection to the replica could not be established or was lost.
    Unreachable,
    /// The replica is believed to be up, but the coordinator rejected the request before sending it to this
    /// replica.
    NotAsked,
    /// The replica is up but is not serving requests, or is not accepting writes.
    NotServing(NotReadyReason),
    /// The replica cannot read its data, or has lost data that has not been repaired yet.
    Corrupt,
    /// The replica rejected the request because it does not know the table, even after a schema sync.
    UnknownTable,
}

impl ReplicaOutcome {
    /// Returns the outcome's name as shown in the `replicas=` field of an error.
    pub fn name(self) -> &'static str {
        match self {
            ReplicaOutcome::Ok => "ok",
            ReplicaOutcome::Hinted => "hinted",
            ReplicaOutcome::Down => "down",
            ReplicaOutcome::Timeout => "timeout",
            ReplicaOutcome::Overloaded => "overloaded",
            ReplicaOutcome::StaleLayout => "stale_layout",
            ReplicaOutcome::UnknownTable => "unknown_table",
            ReplicaOutcome::Failed => "failed",
            ReplicaOutcome::Unreachable => "unreachable",
            ReplicaOutcome::NotAsked => "not_asked",
            ReplicaOutcome::NotServing(reason) => reason.name(),
            ReplicaOutcome::Corrupt => "corrupt",
        }
    }
}

/// Error for a request that the cluster could not complete.
///
/// `replicas` lists each replica's node name and outcome, in preference order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{code}: {message}")]
pub struct ClusterError {
    /// Error category.
    pub code: ErrorCode,
    /// Human-readable description of the failure and its remedy.
    pub message: String,
    /// Consistency level of the request.
    pub consistency: Option<Consistency>,
    /// Number of acknowledgements or responses required. During a topology change, it refers to the replica
    /// set (old or new) that did not meet the consistency level.
    pub required: u32,
    /// Number of acknowledgements or responses received.
    pub received: u32,
    /// Number of replicas believed to be up.
    pub alive: u32,
    /// Whether a failed write may have been applied. `None` for reads.
    pub applied: Option<WriteApplied>,
    /// Node name of each replica and the result of the request there, in preference order.
    pub replicas: Vec<(String, ReplicaOutcome)>,
    /// For OVERLOADED: suggested delay before retrying, in milliseconds.
    pub retry_after_ms: Option<u32>,
    /// For TOO_MANY_SIBLINGS: the causal context that covers all siblings of the key, not yet encoded as the
    /// key-specific token that clients receive.
    pub context: Option<crate::version::Context>,
}

impl ClusterError {
    /// Creates an error with the given code and message and no replica details.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> ClusterError {
        ClusterError {
            code,
            message: message.into(),
            consistency: None,
            required: 0,
            received: 0,
            alive: 0,
            applied: None,
            replicas: Vec::new(),
            retry_after_ms: None,
            context: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_are_named_as_in_the_protocol() {
        assert_eq!(
            [ReplicaOutcome::Ok, ReplicaOutcome::NotAsked].map(ReplicaOutcome::name),
            ["ok", "not_asked"]
        );
    }
}
