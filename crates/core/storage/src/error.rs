//! The error type of the storage engine.

use dunlin_types::TableId;
use rustix::io::Errno;
use std::io;

/// Failure of an engine operation. Unless a variant says otherwise, nothing was applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EngineError {
    /// The table was never created on this node, or was dropped.
    #[error("table {0} does not exist on this node")]
    UnknownTable(TableId),
    /// An earlier commit log write or fsync failed. Writes are rejected until the engine is reopened; reads
    /// still work. If a commit returns this, the appended records may or may not survive.
    #[error("the commit log is closed: {0}")]
    LogClosed(String),
    /// A write failed after it was appended to the commit log, which is now closed. The write is not visible,
    /// but may be replayed when the engine is reopened.
    #[error("the write may or may not be applied: {0}")]
    Unconfirmed(String),
    /// The process or the system is out of file descriptors. Retry later.
    #[error("out of file descriptors: {0}")]
    OutOfFileDescriptors(String),
    /// Write stall: too much data awaits a commit, flush or compaction. Run [`crate::Engine::maintenance`] and
    /// retry.
    #[error("write stall: {bytes} bytes are waiting for a commit log write, a flush or a compaction")]
    Overloaded {
        /// Bytes awaiting a commit, flush or compaction.
        bytes: u64,
    },
    /// The record exceeds the maximum record size.
    #[error("a record of {bytes} bytes is too long to be stored")]
    RecordTooLong {
        /// Size of the encoded record, in bytes.
        bytes: u64,
    },
    /// The key or the encoded record to be stored is invalid.
    #[error("malformed record: {what} at byte {offset}")]
    Malformed {
        /// Name of the invalid field.
        what: &'static str,
        /// Byte offset in the encoded record.
        offset: usize,
    },
    /// The request is invalid in the current state. The message gives the reason and the remedy.
    #[error("{0}")]
    Rejected(String),
    /// [`crate::Engine::interrupt`] aborted a long-running call. Completed work is kept, and the rest was not
    /// applied.
    #[error("interrupted")]
    Interrupted,
    /// The read needs the disk, which its [`crate::ReadMode`] does not allow. Repeat it in a mode that waits.
    #[error("the data is not in memory")]
    WouldBlock,
    /// Stored data is corrupt and must be read from another replica.
    #[error("corrupt data in {file} at byte {offset}: {what}")]
    Corrupt {
        /// Path of the file, relative to the data directory.
        file: String,
        /// Byte offset of the corruption in the file.
        offset: u64,
        /// Description of the corrupt part.
        what: String,
    },
    /// The disk is full. Retry later. If a commit returns this, the appended records are written once space
    /// is available, unless the process exits first.
    #[error("the disk is full: {0}")]
    DiskFull(String),
    /// Another process, or another engine in this process, has locked the data directory.
    #[error("the data directory is in use: {0}")]
    Locked(String),
    /// A file has a format version that this build does not support.
    #[error("{file} has unsupported format version {version}; this build writes version {known}")]
    Version {
        /// Path of the file, relative to the data directory.
        file: String,
        /// Format version found in the file.
        version: u32,
        /// Format version that this build reads and writes.
        known: u32,
    },
    /// The operating system failed to read or write a file.
    #[error("cannot {what}: {reason}")]
    Io {
        /// The failed operation, including the file name.
        what: String,
        /// Error message from the operating system.
        reason: String,
    },
}

impl EngineError {
    /// Converts an I/O error, mapping a full disk and file descriptor exhaustion to their own variants.
    pub(crate) fn io(what: impl Into<String>, error: &io::Error) -> EngineError {
        let what = what.into();
        if let Some(Errno::MFILE | Errno::NFILE) = Errno::from_io_error(error) {
            return EngineError::OutOfFileDescriptors(format!("cannot {what}"));
        }
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                EngineError::DiskFull(format!("cannot {what}"))
            }
            _ => EngineError::Io { what, reason: error.to_string() },
        }
    }

    /// Returns whether the error is a possibly temporary lack of disk space or file descriptors.
    pub fn is_resource_exhausted(&self) -> bool {
        matches!(self, EngineError::DiskFull(_) | EngineError::OutOfFileDescriptors(_))
    }

    /// Creates an [`EngineError::Corrupt`].
    pub(crate) fn corrupt(file: impl Into<String>, offset: u64, what: impl Into<String>) -> EngineError {
        EngineError::Corrupt { file: file.into(), offset, what: what.into() }
    }

    /// Appends recovery instructions to an error about a missing or corrupt file.
    pub(crate) fn with_remedy(mut self) -> EngineError {
        if let EngineError::Corrupt { what, .. } = &mut self
            && !what.contains("nodetool scrub")
        {
            what.push_str(
                "; put the file back if it was moved or its volume is not mounted. Otherwise run `nodetool scrub \
                 --data-dir DIR` with the node stopped: it keeps all other data, and what is lost is fetched from the \
                 other replicas",
            );
        }
        self
    }
}
