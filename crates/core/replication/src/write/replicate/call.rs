//! The call that merges a record into one replica: local, remote, or a fallback replica of a sloppy quorum.

use crate::backpressure::{await_turn, turn_deadline};
use crate::checks::admit_merge;
use crate::coordinator::Coordinator;
use crate::quorum::calls::{Call, CallResult, ReplicaError};
use crate::quorum::failure::DISK_FULL;
use crate::quorum::fallback::{FallbackCall, call_fallback};
use bytes::Bytes;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::hints::{Hint, HintOutcome, HintsPurpose, HintsRequest};
use dunlin_peers::message::{MergeRequest, ReplicaRejection, ReplicaRequest, ReplicaResponse, RequestRef};
use dunlin_peers::store::DurabilityFuture;
use dunlin_peers::store::local::later_write;
use dunlin_peers::view::View;
use dunlin_types::runtime::{BoxFuture, timeout};
use dunlin_types::{CheckedRecord, Hlc, HostId, MonoTime, NotReadyReason, ReplicaOutcome};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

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
    /// A write to the local replica that also waits for its turn, or reads the timestamp that the replica had.
    Compound(BoxFuture<'static, CallResult<Acknowledgement>>),
    /// A write that the local replica has not admitted.
    Rejected(Box<ReplicaRejection>),
    /// A hint for the replica, on its fallback.
    Fallback(FallbackCall<Option<Hlc>>),
}

/// Writes to replicas that have begun before their fanout.
pub(crate) type StartedWrites = Vec<(HostId, PendingWrite)>;

impl PendingWrite {
    /// Like [`PendingWrite::merge`], but first waits while the local replica delays writes.
    #[inline]
    pub(crate) fn merge_in_turn(
        core: &Arc<ReplicationCore>,
        request: &MergeRequest,
        compares: bool,
        deadline: MonoTime,
    ) -> PendingWrite {
        let Some(turn) = core.local.delay_merge(request) else {
            return PendingWrite::merge(core, request, compares);
        };
        let until = turn_deadline(core, deadline);
        let (core, request) = (Arc::clone(core), request.clone());
        PendingWrite::Compound(Box::pin(async move {
            await_turn(&core, turn, until).await.map_err(|error| ReplicaError::Rejected(error.into()))?;
            PendingWrite::merge(&core, &request, compares).await
        }))
    }

    /// Merges a record into the local replica, with the checks that any other replica makes. The stored timestamp is
    /// read only if it `compares`.
    fn merge(core: &ReplicationCore, request: &MergeRequest, compares: bool) -> PendingWrite {
        match admit_merge(core, request) {
            Ok(record) => PendingWrite::merge_admitted(core, request, &record, compares),
            Err(rejection) => PendingWrite::Rejected(Box::new(rejection)),
        }
    }

    /// Like [`PendingWrite::merge`], for a request that has passed those checks with this `record`.
    #[inline]
    pub(crate) fn merge_admitted(
        core: &ReplicationCore,
        request: &MergeRequest,
        record: &CheckedRecord<'_>,
        compares: bool,
    ) -> PendingWrite {
        let floor_needed_before = core.floor_needed_before(request, record.view());
        // Begun before the merge: afterwards the write would find its own timestamp.
        let stored = compares
            .then(|| core.local.store.written_since(request.at.borrowed(), record.view().written_min));
        let merged = core.local.merge_request(request, record, floor_needed_before);
        let Some(stored) = stored else { return PendingWrite::Local(merged) };
        PendingWrite::Compound(Box::pin(async move {
            PendingWrite::Local(merged).await?;
            // Never `Overloaded`, which would mean that nothing was applied.
            let superseded_by =
                later_write(stored.await).map_err(|_| ReplicaError::Failed(ReplicaOutcome::Failed))?;
            Ok(Acknowledgement::Merged { superseded_by })
        }))
    }
}

impl Future for PendingWrite {
    type Output = CallResult<Acknowledgement>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            PendingWrite::Local(durable) => (Pin::new(durable).poll(context))
                .map_ok(|()| Acknowledgement::Merged { superseded_by: None })
                .map_err(|error| ReplicaError::Rejected(error.into())),
            PendingWrite::Compound(write) => write.as_mut().poll(context),
            PendingWrite::Rejected(why) => Poll::Ready(Err(ReplicaError::Rejected((**why).clone()))),
            PendingWrite::Fallback(stored) => stored
                .as_mut()
                .poll(context)
                .map_ok(|_| Acknowledgement::Hinted)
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

/// Stores a counted hint for `owner` on its fallback replica, and returns the latest `last_write_wins` timestamp that this
/// had for the same rows. Fails if the write has no `hint`.
pub(crate) fn store_on_fallback(
    Coordinator { core, hints: store, .. }: &Coordinator,
    view: &View,
    (fallback, owner): (HostId, HostId),
    hint: Option<Hint>,
    deadline: MonoTime,
) -> FallbackCall<Option<Hlc>> {
    let Some(hint) = hint else { return Box::pin(std::future::ready(Err(ReplicaOutcome::Failed))) };
    let is_full = view.not_serving.get(&fallback) == Some(&NotReadyReason::DiskFull);
    let result_of = move |(outcomes, written_max): (Vec<HintOutcome>, _)| match outcomes[..] {
        [HintOutcome::Accepted] => Ok(written_max),
        [HintOutcome::Rejected] => Err(if is_full { DISK_FULL } else { ReplicaOutcome::Overloaded }),
        _ => Err(ReplicaOutcome::Failed),
    };

    if fallback == view.me {
        let core = Arc::clone(core);
        let store = Arc::clone(store);
        return Box::pin(async move {
            let stored = store.compare_and_store(&core, owner, vec![hint]);
            result_of(
                timeout(&*core.runtime, core.remaining(deadline), stored)
                    .await
                    .ok_or(ReplicaOutcome::Timeout)?,
            )
        });
    }

    let request = HintsRequest { purpose: HintsPurpose::Fallback(owner), hints: vec![hint] };
    let stored =
        call_fallback(core, (view, fallback), ReplicaRequest::Hints(request), deadline, |response| {
            let ReplicaResponse::Hints(response) = response else { return None };
            Some((response.outcomes, response.written_max))
        });
    Box::pin(async move { result_of(stored.await?) })
}
