//! The call that merges a record into one replica: local, remote, or a fallback replica of a sloppy quorum.
//!
//! In keyspaces with `sloppy_quorum = true`, the fallback for a replica that is down when a write starts is the
//! next live non-replica on the ring in the same data centre. It stores an fsynced hint, counts towards the quorum
//! in the replica's place, and delivers the hint when the replica is back. Reads do not query fallback replicas, so
//! W + R > RF no longer guarantees that a read sees every write.

use crate::coordinator::Coordinator;
use crate::core::{ReplicationCore, decode_response};
use crate::message::hints::{Hint, HintOutcome, HintsPurpose, HintsRequest};
use crate::message::{MergeRequest, ReplicaRejection, ReplicaRequest, ReplicaResponse, RequestRef};
use crate::quorum::calls::{Call, CallResult, ReplicaError};
use crate::replica::checks::admit_merge;
use crate::replica::local::later_write;
use crate::replica::store::DurabilityFuture;
use crate::view::View;
use bytes::Bytes;
use dunlin_transport::Lane;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{Hlc, HostId, ReplicaOutcome};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Acknowledgement of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acknowledgement {
    /// The replica has merged it.
    Merged {
        /// Timestamp that the replica already had, if the record is `last_write_wins` and not newer than it.
        superseded_by: Option<Hlc>,
    },
    /// A fallback replica has stored a hint.
    Hinted,
}

/// A write that is not a `Merge` request to the replica.
pub enum PendingWrite {
    /// A write to the local replica.
    Local(DurabilityFuture),
    /// A write to the local replica, with a read of the timestamp that it had.
    Compared(BoxFuture<'static, CallResult<Acknowledgement>>),
    /// A write that the local replica has not admitted.
    Rejected(Box<ReplicaRejection>),
    /// A hint for the replica, on its fallback.
    Fallback(BoxFuture<'static, Result<(), ReplicaOutcome>>),
}

impl PendingWrite {
    /// Merges a record into the local replica, with the checks that any other replica makes. The stored timestamp is
    /// read only if it `compares`.
    pub(crate) fn merge(core: &ReplicationCore, request: &MergeRequest, compares: bool) -> PendingWrite {
        match admit_merge(core, request) {
            Ok(times) => {
                let floor_needed_before = core.floor_needed_before(request, &times);
                // Begun before the merge: afterwards the write would find its own timestamp.
                let stored = compares
                    .then(|| core.local.store.written_since(request.at.borrowed(), times.written_min));
                let merged = core.local.merge_request(request, &times, floor_needed_before);
                let Some(stored) = stored else { return PendingWrite::Local(merged) };
                PendingWrite::Compared(Box::pin(async move {
                    PendingWrite::Local(merged).await?;
                    // Never `Overloaded`, which would mean that nothing was applied.
                    let superseded_by = later_write(stored.await)
                        .map_err(|_| ReplicaError::Failed(ReplicaOutcome::Failed))?;
                    Ok(Acknowledgement::Merged { superseded_by })
                }))
            }
            Err(rejection) => PendingWrite::Rejected(Box::new(rejection)),
        }
    }
}

impl Future for PendingWrite {
    type Output = CallResult<Acknowledgement>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            PendingWrite::Local(durable) => (durable.as_mut().poll(context))
                .map_ok(|()| Acknowledgement::Merged { superseded_by: None })
                .map_err(|error| ReplicaError::Rejected(error.into())),
            PendingWrite::Compared(write) => write.as_mut().poll(context),
            PendingWrite::Rejected(why) => Poll::Ready(Err(ReplicaError::Rejected((**why).clone()))),
            PendingWrite::Fallback(stored) => stored
                .as_mut()
                .poll(context)
                .map_ok(|()| Acknowledgement::Hinted)
                .map_err(ReplicaError::Failed),
        }
    }
}

impl Call for MergeRequest {
    type Reply = Acknowledgement;
    type Local = PendingWrite;

    fn encode(&self, view: &View) -> Bytes {
        RequestRef::Merge(self).encode(view.me, view.fence)
    }

    #[inline]
    fn decode(response: ReplicaResponse) -> Option<Acknowledgement> {
        let ReplicaResponse::Merged { superseded_by } = response else { return None };
        Some(Acknowledgement::Merged { superseded_by })
    }

    fn is_relayed(&self) -> bool {
        true
    }

    fn local(&self, core: &Arc<ReplicationCore>) -> Option<PendingWrite> {
        Some(PendingWrite::merge(core, self, false))
    }

    #[inline]
    fn outcome(reply: &Acknowledgement) -> ReplicaOutcome {
        if *reply == Acknowledgement::Hinted { ReplicaOutcome::Hinted } else { ReplicaOutcome::Ok }
    }
}

/// Stores a hint for `target` on its fallback replica. Nothing is sent until the future is polled.
pub(crate) fn store_on_fallback(
    coordinator: &Coordinator,
    view: &View,
    fallback: HostId,
    target: HostId,
    hint: Hint,
    timeout: Duration,
) -> PendingWrite {
    let core = Arc::clone(&coordinator.core);
    if fallback == view.me {
        let hints = Arc::clone(&coordinator.hints);
        return PendingWrite::Fallback(Box::pin(async move {
            let stored = hints.store_counted(&core, target, vec![hint]).await;
            if stored == [HintOutcome::Accepted] { Ok(()) } else { Err(ReplicaOutcome::Failed) }
        }));
    }

    let request = HintsRequest { purpose: HintsPurpose::Fallback(target), hints: vec![hint] };
    let body = view.encode(ReplicaRequest::Hints(request));
    let address = view.peers.get(&fallback).map(|peer| peer.address).ok_or(ReplicaOutcome::Down);
    PendingWrite::Fallback(Box::pin(async move {
        match decode_response(core.transport.call(address?, Lane::Request, body, timeout).await) {
            Ok(ReplicaResponse::Hints(response)) if response.outcomes == [HintOutcome::Accepted] => Ok(()),
            Ok(_) => Err(ReplicaOutcome::Failed),
            Err(error) => Err(error.outcome()),
        }
    }))
}
