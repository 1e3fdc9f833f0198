//! The offer of a new version to the replicas that may store it first.
//!
//! Invariant V21: the coordinator stores the version only after one of them has accepted it. A retry that cannot reach the
//! coordinator therefore finds the write on those replicas, or keeps them from accepting it.

use super::accept::Arrival;
use super::claim::ClaimedAttempt;
use crate::coordinator::Coordinator;
use crate::coordinator::offer_chains::{ChainPlace, Fate};
use crate::quorum::calls::{CallResult, ReplicaError};
use crate::quorum::errors::{below_floor, not_applied, row_too_large};
use crate::quorum::failure::{FailureCause, RetryReasons};
use crate::quorum::responses::Responses;
use crate::quorum::stale_layout::LayoutRetry;
use crate::quorum::target::RequestTarget;
use crate::write::replicate::WriteFanout;
use crate::write::replicate::call::{Acknowledgement, PendingWrite, StartedWrites};
use dunlin_peers::core::{CallError, count, decode_response};
use dunlin_peers::message::claim::{Offer, OfferReply};
use dunlin_peers::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::View;
use dunlin_transport::Lane;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::{BoxFuture, boxed, timeout};
use dunlin_types::{ClusterError, ErrorCode, HostId, MonoTime, ReplicaOutcome};
use futures::FutureExt;
use futures::future::select_all;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

/// Time for which an offer in a `siblings` table waits at least, also after its client's timeout. An outcome that stays
/// unknown adds an actor to the rows (invariant V22), which replicas that are merely slow must not cause.
const CHAINED_WAIT: Duration = Duration::from_secs(10);

/// The end of the offer to one replica.
enum Answer {
    /// The replica has stored the record. The result says whether that counts for the level.
    Stored(CallResult<Acknowledgement>),
    /// It has not, and will not.
    Refused(ReplicaError),
    /// Like `Refused`, because another attempt has revoked one of the offer's writes.
    Revoked,
    Unknown(ReplicaError),
}

impl Answer {
    fn of(reply: Result<OfferReply, ReplicaRejection>) -> Answer {
        match reply {
            Ok(OfferReply::Accepted { superseded_by }) => {
                Answer::Stored(Ok(Acknowledgement::Merged { superseded_by }))
            }
            Ok(OfferReply::Outdated(why)) => Answer::Stored(Err(ReplicaError::Rejected(why))),
            Ok(OfferReply::Revoked) => Answer::Revoked,
            Ok(OfferReply::Unconfirmed(why)) => Answer::Unknown(ReplicaError::Rejected(why)),
            Err(why) => Answer::Refused(ReplicaError::Rejected(why)),
        }
    }

    fn of_response(response: Result<ReplicaResponse, CallError>) -> Answer {
        match response {
            Ok(ReplicaResponse::Offer(reply)) => Answer::of(Ok(reply)),
            Ok(ReplicaResponse::Rejected(why)) => Answer::of(Err(why)),
            Ok(_) => Answer::Unknown(ReplicaError::Failed(ReplicaOutcome::Failed)),
            Err(CallError::NotSent(outcome)) => Answer::Refused(ReplicaError::Failed(outcome)),
            Err(CallError::Unknown(outcome)) => Answer::Unknown(ReplicaError::Failed(outcome)),
        }
    }

    fn into_result(self) -> CallResult<Acknowledgement> {
        match self {
            Answer::Stored(result) => result,
            Answer::Refused(error) | Answer::Unknown(error) => Err(error),
            Answer::Revoked => Err(ReplicaError::Failed(ReplicaOutcome::Failed)),
        }
    }
}

/// Failure of an attempt to apply a write.
pub(crate) struct Setback {
    error: Box<ClusterError>,
    /// If the attempt has applied nothing: the rejections that another attempt under a newer view may not get.
    reasons: Option<Box<RetryReasons>>,
    /// Whether it has applied nothing because of another attempt, or of an earlier write of its chain.
    is_preempted: bool,
}

impl Setback {
    /// Returns the setback of an attempt that must claim its id again.
    pub fn preempted(target: &RequestTarget) -> Setback {
        let message =
            "the write timed out, because concurrent writes of its key or with its request id have failed";
        let error = not_applied(ErrorCode::WriteTimeout, message, target.level);
        Setback { error, reasons: None, is_preempted: true }
    }

    /// Returns the client's error.
    pub fn into_error(self) -> Box<ClusterError> {
        self.error
    }

    /// Waits for the view under which to make another attempt, after one under `old`.
    ///
    /// # Errors
    ///
    /// Returns the client's error if another attempt cannot help, or the deadline has passed.
    pub async fn next_view(
        self,
        retry: &mut LayoutRetry<'_>,
        old: &View,
    ) -> Result<Arc<View>, Box<ClusterError>> {
        let newer = match &self.reasons {
            Some(reasons) => retry.next(old, reasons).await,
            None => None,
        };
        newer.or_else(|| retry.current().filter(|_| self.is_preempted)).ok_or(self.error)
    }
}

impl From<Box<ClusterError>> for Setback {
    fn from(error: Box<ClusterError>) -> Setback {
        Setback { error, reasons: None, is_preempted: false }
    }
}

/// Offers the record of `fanout` until a replica has accepted it. The fanout then continues the calls that have begun.
/// The attempt must have [begun its offer](ClaimedAttempt::begin_offer). `place` is that of a write to a `siblings` table.
/// If the future is dropped or times out, the offer ends in the background.
pub(crate) async fn offer(
    fanout: &mut WriteFanout<'_>,
    attempt: ClaimedAttempt,
    place: Option<ChainPlace>,
) -> Result<(), Setback> {
    let (coordinator, target, merge, deadline) = fanout.parts();
    let (core, target) = (&coordinator.core, Arc::clone(target));
    let mut writes = place.as_ref().map(ChainPlace::earlier_writes).unwrap_or_default();
    writes.extend(merge.idempotent.map(|write| (attempt.claim.attempt, write)));
    let least =
        if place.is_some() { CHAINED_WAIT.min(core.node.time.bounds.timeout) } else { Duration::ZERO };
    let recipients = attempt.recipients.clone();
    let offering = Offering {
        coordinator: coordinator.clone(),
        target: Arc::clone(&target),
        offer: Arc::new(Offer { merge: merge.clone(), writes }),
        attempt,
        place,
        deadline: deadline.max(core.runtime.mono().after(least)),
    };

    let hints = fanout.hint_source();
    let mut running = DropGuard::new(boxed(offering.run()), |running| {
        let worker = Arc::clone(&coordinator.background_calls);
        coordinator.background_calls.add(Box::pin(async move {
            if let Ok(started) = running.await {
                hints.finish_late(&worker.hints, started).await;
            }
        }));
    });
    let Some(result) = timeout(&*core.runtime, core.remaining(deadline), &mut *running).await else {
        count(&core.stats.timeouts);
        let silent = recipients.iter().map(|host| (*host, ReplicaError::Failed(ReplicaOutcome::Timeout)));
        return Err(unaccepted(&target, silent.collect(), Fate::Unknown));
    };
    drop(DropGuard::dismiss(running));
    fanout.continue_from(result?);
    Ok(())
}

/// An offer in progress.
struct Offering {
    coordinator: Coordinator,
    target: Arc<RequestTarget>,
    offer: Arc<Offer>,
    attempt: ClaimedAttempt,
    place: Option<ChainPlace>,
    deadline: MonoTime,
}

impl Offering {
    /// Returns the calls that have begun, including the one to this node, once a replica has accepted the record.
    async fn run(mut self) -> Result<StartedWrites, Setback> {
        let mut calls = self.send();
        let (mut errors, mut is_revoked, mut are_refused) = (Vec::new(), false, true);
        while !calls.is_empty() {
            let (answer, at, _) = select_all(calls.iter_mut().map(|(_, call)| call)).await;
            let (host, _) = calls.remove(at);
            match answer {
                Answer::Stored(result) => return Ok(self.proceed((host, result), calls)),
                Answer::Revoked => is_revoked = true,
                Answer::Refused(error) => errors.push((host, error)),
                Answer::Unknown(error) => {
                    are_refused = false;
                    errors.push((host, error));
                }
            }
        }

        let fate = match self.place.take() {
            Some(place) => place.leave_unaccepted(are_refused).await,
            None if are_refused => Fate::Refused,
            None => Fate::Unknown,
        };
        let runtime = &self.coordinator.core.runtime;
        match fate {
            Fate::Accepted => return Ok(Vec::new()),
            Fate::Refused => self.attempt.record_refused(),
            Fate::Unknown => runtime.event("offer_unknown", self.target.token.0, 0),
        }
        if is_revoked && fate == Fate::Refused {
            runtime.event("offer_revoked", self.target.token.0, 0);
            return Err(Setback::preempted(&self.target));
        }
        Err(unaccepted(&self.target, errors, fate))
    }

    fn send(&self) -> Vec<(HostId, BoxFuture<'static, Answer>)> {
        let (core, view) = (&self.coordinator.core, &self.target.view);
        let mut body = None;
        let mut call = |host: HostId| -> BoxFuture<'static, Answer> {
            let Some(peer) = view.peers.get(&host).filter(|_| host != view.me) else {
                return self.store_locally(false);
            };
            let body =
                body.get_or_insert_with(|| view.encode(ReplicaRequest::Offer(Arc::clone(&self.offer))));
            let sent =
                core.transport.call(peer.address, Lane::Request, body.clone(), core.remaining(self.deadline));
            boxed(sent.map(|response| Answer::of_response(decode_response(response))))
        };
        self.attempt.recipients.iter().map(|host| (*host, call(*host))).collect()
    }

    fn store_locally(&self, is_accepted: bool) -> BoxFuture<'static, Answer> {
        let (coordinator, offer, deadline) =
            (self.coordinator.clone(), Arc::clone(&self.offer), self.deadline);
        let arrival = Arrival::Local { is_accepted, had_turn: self.place.is_some() };
        boxed(async move { Answer::of(coordinator.accept(&offer, arrival, deadline).await) })
    }

    /// Returns the call that has `ended` with an acceptance, those that are still `running`, and the one to this node.
    fn proceed(
        mut self,
        (host, result): (HostId, CallResult<Acknowledgement>),
        running: Vec<(HostId, BoxFuture<'static, Answer>)>,
    ) -> StartedWrites {
        let me = self.target.view.me;
        let running = running.into_iter().map(|(host, call)| (host, boxed(call.map(Answer::into_result))));
        let mut started: StartedWrites =
            running.map(|(host, call)| (host, PendingWrite::Compound(call))).collect();
        started.push((host, PendingWrite::Compound(boxed(std::future::ready(result)))));

        let own =
            (host != me && self.target.replicas.index_of(me).is_some()).then(|| self.store_locally(true));
        let place = self.place.take().inspect(ChainPlace::record_accepted);
        let Some(own) = own else {
            if let Some(place) = place {
                place.leave_stored();
            }
            return started;
        };
        let store = async move {
            let answer = own.await;
            if let (Answer::Stored(_), Some(place)) = (&answer, place) {
                place.leave_stored();
            }
            answer.into_result()
        };
        // First, so that it begins before a response can end the wait for the level.
        started.insert(0, (me, PendingWrite::Compound(boxed(store))));
        started
    }
}

/// Returns the failure of a write whose offers have ended with `errors`.
fn unaccepted(target: &RequestTarget, errors: Vec<(HostId, ReplicaError)>, fate: Fate) -> Setback {
    let mut responses = Responses::new(target);
    let mut reasons = RetryReasons::default();
    let mut declined = None;
    for (host, error) in &errors {
        if let Some(index) = target.replicas.index_of(*host) {
            responses.record(index, error.outcome());
        }
        let ReplicaError::Rejected(rejection) = error else { continue };
        reasons.record(&target.view, *host, rejection);
        match rejection {
            ReplicaRejection::RowTooLarge => declined = Some(row_too_large(&target.table.def, target.level)),
            ReplicaRejection::BelowFloor(floor) => {
                declined = Some(below_floor(&target.table.def, *floor, target.level))
            }
            _ => {}
        }
    }

    if fate != Fate::Refused {
        return responses.failure(FailureCause::TooFewReplies).into_write_error(WriteApplied::Maybe).into();
    }
    let outcomes: Vec<_> = errors.iter().map(|(_, error)| error.outcome()).collect();
    let cause = FailureCause::of_refusals(&outcomes).unwrap_or(FailureCause::TooFewReplies);
    let error = declined.unwrap_or_else(|| responses.failure(cause).into_write_error(WriteApplied::No));
    Setback { error, reasons: Some(Box::new(reasons)), is_preempted: false }
}
