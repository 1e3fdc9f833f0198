//! Reasons for which a replica rejects a request.

use dunlin_ring::LayoutStamp;
use dunlin_types::{Hlc, NotReadyReason};
use serde::{Deserialize, Serialize};

/// Reason why a replica rejected a request without applying anything.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum ReplicaRejection {
    /// The request was sent under an outdated ring layout. Holds the replica's newest layout.
    #[error("the request used an outdated ring: the replica has ring version {}", .0.version)]
    StaleLayout(LayoutStamp),
    /// The sender has a newer ring layout than the replica, which must catch up first. Holds the replica's
    /// newest layout.
    #[error("the replica is behind: its newest ring version is {}", .0.version)]
    Behind(LayoutStamp),
    /// The replica does not own the token in any active ring layout. Holds the replica's newest layout.
    #[error("the replica does not own the token in ring version {}", .0.version)]
    NotOwner(LayoutStamp),
    /// The table is not in the replica's schema (yet).
    #[error("the table is unknown to the replica")]
    UnknownTable,
    /// The replica is overloaded: one of its queues is full.
    #[error("the replica is overloaded")]
    Overloaded {
        /// Suggested delay before retrying, in milliseconds.
        retry_after_ms: u32,
    },
    /// The disk is too full for client writes.
    #[error("the disk is full")]
    DiskFull,
    /// The replica's store failed.
    #[error("the replica failed: {0}")]
    Failed(String),
    /// The request could not be decoded.
    #[error("malformed request")]
    Malformed,
    /// The replica is not serving requests at the moment.
    #[error("the replica is not serving: {}", .0.name())]
    NotServing(NotReadyReason),
    /// The replica's commit log is closed, so it accepts no writes.
    #[error("the replica takes no writes: {0}")]
    ReadOnly(String),
    /// The replica's data is unreadable or incomplete.
    #[error("the replica's data is corrupt: {0}")]
    Corrupt(String),
    /// The write adds elements to a row that has reached its size limit.
    #[error("the row is too large")]
    RowTooLarge,
    /// The write adds an element that is not later than this floor of its collection.
    #[error("the collection is folded up to timestamp {}", .0.0)]
    BelowFloor(Hlc),
    /// The record of a repair was in flight for too long, and must be read again (invariant R14).
    #[error(
        "the record was in flight for so long that it may have been deleted and purged: try again, and check the clocks if this recurs"
    )]
    StaleCopy,
}

impl ReplicaRejection {
    /// Returns the rejection of a record that is older than the purge horizon (invariant R14).
    #[cold]
    pub fn outdated_record() -> ReplicaRejection {
        let why = "the write is dated before the replica's purge horizon: it was delayed for too long, or the clocks have \
                   stepped back; correct the clocks, or if they are right now, run `nodetool resethorizons`";
        ReplicaRejection::Failed(why.to_owned())
    }
}
