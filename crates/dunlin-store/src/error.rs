//! Conversion of storage engine errors to store errors.

use dunlin_replication::replica::store::StoreError;
use dunlin_storage::EngineError;

/// Converts an engine error into the error type of the `ReplicaStore` interface.
pub(crate) fn store_error(error: EngineError) -> StoreError {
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
