//! Errors of the local store.

use crate::config::RETRY_AFTER_MS;
use crate::message::ReplicaRejection;
use dunlin_storage::EngineError;
use dunlin_types::codec::DecodeError;
use dunlin_types::{ClusterError, Hlc, NotReadyReason, TableId};

/// Error from the local store. A failed write applied nothing unless the variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The table is unknown on this node: its schema has not arrived yet, or it was dropped.
    #[error("table {0} is unknown on this node")]
    UnknownTable(TableId),
    /// The commit log failed and was closed. Writes are rejected; reads still work.
    #[error("the store takes no writes: {0}")]
    ReadOnly(String),
    /// The node is shutting down.
    #[error("this node is stopping")]
    Stopping,
    /// The disk is too full for client writes.
    #[error("the disk is full: {0}")]
    DiskFull(String),
    /// A queue is full, or the commit log, flushes or compactions are behind. Nothing was applied; retry later.
    #[error("the store is overloaded")]
    Overloaded,
    /// A write was appended to the commit log, but the store could not complete it or wait for the log. The
    /// write may or may not be durable.
    #[error("the write may or may not be durable: {0}")]
    Unconfirmed(String),
    /// A read failed or found corruption; the data must be read from another replica.
    #[error("read failed: {0}")]
    Corrupt(String),
    /// An SSTable of received blocks cannot be written, for a reason on this node. Nothing was applied.
    #[error("{0}")]
    IngestFailed(String),
    /// An update needs a record that is not in memory. Call [`ReplicaStore::pin`](super::ReplicaStore::pin), then repeat the update.
    #[error("the record is not in memory")]
    NotInMemory,
    /// A row is too large for a client to add elements to it.
    #[error("the row is too large")]
    RowTooLarge,
    /// A client's element is not later than this floor of its collection.
    #[error("the collection is folded up to timestamp {}", .0.0)]
    BelowFloor(Hlc),
    /// The update function rejected the write; nothing was written.
    #[error("the update was rejected: {0:?}")]
    Rejected(Box<ClusterError>),
}

/// Treats undecodable stored bytes as corruption.
impl From<DecodeError> for StoreError {
    fn from(error: DecodeError) -> StoreError {
        StoreError::Corrupt(error.to_string())
    }
}

impl From<EngineError> for StoreError {
    fn from(error: EngineError) -> StoreError {
        match error {
            EngineError::UnknownTable(table) => StoreError::UnknownTable(table),
            EngineError::LogClosed(reason) => StoreError::ReadOnly(reason),
            EngineError::Unconfirmed(reason) => StoreError::Unconfirmed(reason),
            EngineError::Overloaded { .. } | EngineError::OutOfFileDescriptors(_) => StoreError::Overloaded,
            EngineError::DiskFull(what) => StoreError::DiskFull(what),
            EngineError::WouldBlock => StoreError::NotInMemory,
            other => StoreError::Corrupt(other.to_string()),
        }
    }
}

/// Callers handle [`StoreError::Rejected`] first, because it carries its own client error.
impl From<StoreError> for ReplicaRejection {
    fn from(error: StoreError) -> ReplicaRejection {
        match error {
            StoreError::UnknownTable(_) => ReplicaRejection::UnknownTable,
            StoreError::DiskFull(_) => ReplicaRejection::DiskFull,
            StoreError::RowTooLarge => ReplicaRejection::RowTooLarge,
            StoreError::BelowFloor(floor) => ReplicaRejection::BelowFloor(floor),
            StoreError::Overloaded => ReplicaRejection::Overloaded { retry_after_ms: RETRY_AFTER_MS },
            StoreError::Stopping => ReplicaRejection::NotServing(NotReadyReason::Draining),
            StoreError::ReadOnly(why) => ReplicaRejection::ReadOnly(why),
            StoreError::Corrupt(what) => ReplicaRejection::Corrupt(what),
            other => ReplicaRejection::Failed(other.to_string()),
        }
    }
}
