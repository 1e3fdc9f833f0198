//! A write to a `siblings` table. One of the key's replicas must coordinate it, because only a replica can give it a dot.
//!
//! The files are in running order. The first three run on the node that has received the write, and the others on the
//! replica, which may be the same node.
//!
//! 1. `choose_replica` orders the live replicas.
//! 2. `forward` offers the write to each in turn, until one takes it.
//! 3. `hinted` stores it as hints if none does, where the keyspace or the level allows that.
//! 4. `on_replica` admits it, runs the steps below, and has [`replicate`](super::replicate) send the record to the others.
//! 5. `once` has a write with a request id claim that id during the next step, and offer its record instead of storing it.
//! 6. `read_first` reads the other replicas, unless the write replaces whole rows with a context.
//! 7. `update_locally` assigns the dot ([`version`](super::version)) and stores the record, in one step.
//! 8. `write_context` builds the context that the client gets back.

mod choose_replica;
mod forward;
mod hinted;
mod on_replica;
mod once;
pub(crate) mod read_first;
mod update_locally;
mod write_context;

use crate::coordinator::Coordinator;
use crate::quorum::target::RequestTarget;
use dunlin_peers::message::{ReplicaRejection, SiblingWrite, WaitLimit};
use dunlin_ring::Fence;
use dunlin_types::{ClusterError, HostId, MonoTime};
use std::sync::Arc;

/// Failure of a replica to coordinate a write.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CoordinateError {
    /// Nothing was applied; the write may be forwarded to another replica.
    #[error(transparent)]
    Rejected(#[from] ReplicaRejection),
    /// The write failed; another replica may be tried only if the error says `applied=no`.
    #[error(transparent)]
    Failed(#[from] Box<ClusterError>),
}

/// A write that this replica coordinates.
pub(crate) struct CoordinatedWrite<'a> {
    pub coordinator: &'a Coordinator,
    pub request: &'a SiblingWrite,
    /// The node that forwarded the write, if any, and its ring layouts.
    pub sender: Option<&'a (HostId, Fence)>,
    pub limit: WaitLimit,
    pub deadline: MonoTime,
    /// Replicas and quorum requirements of the write; recomputed if the ring layout changes.
    pub target: Arc<RequestTarget>,
}
