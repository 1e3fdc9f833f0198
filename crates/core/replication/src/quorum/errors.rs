//! Errors that do not depend on the responses of several replicas, and the conversion of a replica's rejection to a
//! client's error.

use dunlin_peers::config::RETRY_AFTER_MS;
use dunlin_peers::message::ReplicaRejection;
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::{KEY_BYTES_MAX, ROW_BYTES_MAX};
use dunlin_types::schema::ColumnId;
use dunlin_types::{ClusterError, Consistency, ErrorCode, Hlc, NotReadyReason, ReplicaOutcome, TableDef};

/// Returns the error for a write whose deadline passed before it was started.
pub(crate) fn not_started_error(level: Consistency) -> Box<ClusterError> {
    not_applied(ErrorCode::WriteTimeout, "the write timed out before it was started", level)
}

/// Returns the error for a write that reaches a node before its first ring layout.
pub fn ring_unknown(level: Consistency) -> Box<ClusterError> {
    not_applied(ErrorCode::NotReady, "this node does not know the ring yet", level)
}

/// Returns the error for a write whose primary key has more than [`KEY_BYTES_MAX`] bytes.
pub fn key_too_large(level: Consistency) -> Box<ClusterError> {
    let message = format!("the primary key is too large: the limit is {KEY_BYTES_MAX} bytes");
    not_applied(ErrorCode::TooLarge, message, level)
}

/// Returns the error for a write that adds elements to a row of [`ROW_BYTES_MAX`] or more.
pub(crate) fn row_too_large(table: &TableDef, level: Consistency) -> Box<ClusterError> {
    let message = format!(
        "a row of {}.{} has reached {ROW_BYTES_MAX} bytes, including the tombstones of removed elements, so no \
         element can be added, and from twice that size none can be removed or overwritten: delete a \
         collection, or store its elements as rows",
        table.keyspace, table.name
    );
    not_applied(ErrorCode::TooLarge, message, level)
}

/// Returns the error for increments that would take a counter out of the range of 64 bits.
pub(crate) fn counter_overflow(table: &TableDef, column: ColumnId, level: Consistency) -> Box<ClusterError> {
    let name = table.column_by_id(column).map_or_else(|| column.to_string(), |column| column.name.clone());
    let message = format!("overflow in counter {name}: it must stay within -2^63 to 2^63 - 1");
    not_applied(ErrorCode::Invalid, message, level)
}

/// Returns the error for a write that adds an element at or below the floor of its collection.
pub(crate) fn below_floor(table: &TableDef, floor: Hlc, level: Consistency) -> Box<ClusterError> {
    let message = format!(
        "a collection in {}.{} was compacted up to timestamp {}, and accepts no element at or before it: use a \
         later timestamp",
        table.keyspace, table.name, floor.0
    );
    not_applied(ErrorCode::Invalid, message, level)
}

/// Returns a write error with `applied=no`.
pub fn not_applied(code: ErrorCode, message: impl Into<String>, level: Consistency) -> Box<ClusterError> {
    write_error(code, message, level, WriteApplied::No)
}

/// Returns a write error that reports nothing about the replicas.
pub fn write_error(
    code: ErrorCode,
    message: impl Into<String>,
    level: Consistency,
    applied: WriteApplied,
) -> Box<ClusterError> {
    Box::new(ClusterError {
        consistency: Some(level),
        applied: Some(applied),
        ..ClusterError::new(code, message)
    })
}

/// Returns the error of one step as that of the whole write, which has been `applied` or not.
pub fn with_applied(mut error: Box<ClusterError>, applied: WriteApplied) -> Box<ClusterError> {
    error.applied = Some(applied);
    error
}

/// Converts an error into a timeout with `applied=maybe`. Drivers take most other codes to mean that nothing happened.
pub fn outcome_unknown(error: ClusterError) -> Box<ClusterError> {
    Box::new(ClusterError { code: ErrorCode::WriteTimeout, applied: Some(WriteApplied::Maybe), ..error })
}

/// Returns OVERLOADED with `applied=no`.
pub fn overloaded(message: impl Into<String>, level: Consistency, retry_after_ms: u32) -> Box<ClusterError> {
    let error = not_applied(ErrorCode::Overloaded, message, level);
    Box::new(ClusterError { retry_after_ms: Some(retry_after_ms), ..*error })
}

/// Converts the rejection of a write by the last or only replica that was asked into the client's error, with
/// `applied=no`.
pub fn rejection_error(rejection: &ReplicaRejection, level: Consistency) -> Box<ClusterError> {
    let code = match rejection {
        ReplicaRejection::Overloaded { .. } => ErrorCode::Overloaded,
        ReplicaRejection::DiskFull | ReplicaRejection::NotServing(NotReadyReason::DiskFull) => {
            ErrorCode::DiskFull
        }
        ReplicaRejection::NotServing(_)
        | ReplicaRejection::StaleLayout(_)
        | ReplicaRejection::Behind(_)
        | ReplicaRejection::NotOwner(_) => ErrorCode::NotReady,
        ReplicaRejection::UnknownTable | ReplicaRejection::BelowFloor(_) => ErrorCode::Invalid,
        ReplicaRejection::RowTooLarge => ErrorCode::TooLarge,
        ReplicaRejection::Failed(_)
        | ReplicaRejection::Malformed
        | ReplicaRejection::StaleCopy
        | ReplicaRejection::ReadOnly(_)
        | ReplicaRejection::Corrupt(_) => ErrorCode::WriteFailure,
    };

    let retry_after_ms = match rejection {
        ReplicaRejection::Overloaded { retry_after_ms } => Some(*retry_after_ms),
        _ => (code == ErrorCode::NotReady).then_some(RETRY_AFTER_MS),
    };
    let error = not_applied(code, format!("no replica accepted the write: {rejection}"), level);
    Box::new(ClusterError { retry_after_ms, ..*error })
}

/// Converts a replica's rejection into the per-replica outcome reported in errors.
pub fn outcome_of(rejection: &ReplicaRejection) -> ReplicaOutcome {
    match rejection {
        ReplicaRejection::StaleLayout(_) | ReplicaRejection::Behind(_) | ReplicaRejection::NotOwner(_) => {
            ReplicaOutcome::StaleLayout
        }
        ReplicaRejection::Overloaded { .. } => ReplicaOutcome::Overloaded,
        ReplicaRejection::UnknownTable => ReplicaOutcome::UnknownTable,
        ReplicaRejection::NotServing(reason) => ReplicaOutcome::NotServing(*reason),
        ReplicaRejection::DiskFull => ReplicaOutcome::NotServing(NotReadyReason::DiskFull),
        ReplicaRejection::ReadOnly(_) => ReplicaOutcome::NotServing(NotReadyReason::LogClosed),
        ReplicaRejection::Corrupt(_) => ReplicaOutcome::Corrupt,
        _ => ReplicaOutcome::Failed,
    }
}
