//! The errors of restores and bulk loads.

use dunlin_types::ClusterError;

/// Failure to write restored records, with its message.
#[derive(Debug, thiserror::Error)]
pub enum RestoreWriteError {
    /// Too few replicas responded. Another attempt may succeed.
    #[error("{0}")]
    Unacknowledged(String),
    /// A record is malformed, or cannot be merged safely with what the table has, or has purged.
    #[error("{0}")]
    Incompatible(String),
}

impl RestoreWriteError {
    /// Returns the error for work that was not done because the process is exiting.
    pub(super) fn stopping() -> RestoreWriteError {
        RestoreWriteError::Unacknowledged("the node is shutting down".to_owned())
    }
}

impl From<Box<ClusterError>> for RestoreWriteError {
    fn from(error: Box<ClusterError>) -> RestoreWriteError {
        RestoreWriteError::Unacknowledged(error.message)
    }
}

/// Returns the error for a restore into a table that has since got another id.
pub fn replaced_error(table: &str) -> String {
    format!("table {table} was truncated, dropped or re-created during the restore: restore it again")
}
