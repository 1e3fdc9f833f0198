//! Forwarding of a write to a `siblings` table to the replica that coordinates it.

use super::choose_replica::ReplicaOrder;
use super::{CoordinateError, CoordinatedWrite};
use crate::coordinator::Coordinator;
use crate::quorum::errors::{outcome_of, rejection_error};
use crate::quorum::failure::{FailureCause, RetryReasons};
use crate::quorum::responses::Responses;
use crate::quorum::stale_layout::{LayoutRetry, sync_schema_with};
use crate::quorum::target::RequestTarget;
use dunlin_peers::core::{CallError, count};
use dunlin_peers::message::{
    ReplicaRejection, ReplicaResponse, RequestRef, SiblingOutcome, SiblingWrite, WaitLimit,
};
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_transport::Lane;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::boxed;
use dunlin_types::{ClusterError, Consistency, ErrorCode, HostId, MonoTime, ReplicaOutcome, TableDef};
use std::sync::Arc;

/// Result of one attempt to have a replica coordinate a write.
enum Attempt {
    Done(Result<SiblingOutcome, Box<ClusterError>>),
    /// Nothing was applied. Holds the last replica's rejection, and the rejections that a retry with a newer
    /// ring layout or schema may resolve.
    Rejected(ReplicaRejection, RetryReasons),
}

impl Coordinator {
    /// Has a live replica coordinate a write to a `siblings` table. Another replica is tried only if the
    /// previous one certainly applied nothing.
    pub(crate) async fn put_siblings(
        &self,
        request: &SiblingWrite,
        def: &TableDef,
        deadline: MonoTime,
    ) -> Result<SiblingOutcome, Box<ClusterError>> {
        let level = request.consistency;
        let mut layout_retry = LayoutRetry::new(&self.core, deadline);
        let mut view = self.core.views.load();

        loop {
            let target = self.client_target(view, def, request.key(), level, request.is_strict)?;
            let (rejection, reasons) = match self.attempt(&target, request, &layout_retry, deadline).await {
                Attempt::Done(result) => return result,
                Attempt::Rejected(rejection, reasons) => (rejection, reasons),
            };

            let Some(next) = boxed(layout_retry.next(&target.view, &reasons)).await else {
                return Err(rejection_error(&rejection, level));
            };
            view = next;
        }
    }

    /// Offers a write to each live replica of `target` in turn, until one coordinates it.
    async fn attempt(
        &self,
        target: &Arc<RequestTarget>,
        request: &SiblingWrite,
        layout_retry: &LayoutRetry<'_>,
        deadline: MonoTime,
    ) -> Attempt {
        let RequestTarget { view, replicas, .. } = &**target;
        let mut responses = Responses::new(target);
        let mut reasons = RetryReasons::default();
        let mut last: Option<ReplicaRejection> = None;
        let mut failed: Option<Box<ClusterError>> = None;
        let mut order = ReplicaOrder::new(&self.core, target);

        while let Some((index, limit)) = order.next(deadline).await {
            let host = replicas.hosts[index];
            let result = if host == self.core.me() {
                let target = Arc::clone(target);
                let write =
                    CoordinatedWrite { coordinator: self, request, sender: None, limit, deadline, target };
                write.coordinate().await
            } else {
                match self.forward(target, host, request, limit, deadline).await {
                    Ok(result) => result,
                    Err(CallError::NotSent(outcome)) => {
                        responses.record(index, outcome);
                        continue;
                    }
                    // Invariant V13: the replica may have assigned a version already. Trying another could apply
                    // the write twice.
                    Err(CallError::Unknown(outcome)) => {
                        responses.record(index, outcome);
                        count(&self.core.stats.timeouts);
                        let failure = responses.failure(FailureCause::ForwardingFailed(view.name_of(host)));
                        return Attempt::Done(Err(failure.into_write_error(WriteApplied::Maybe)));
                    }
                }
            };

            match result {
                Ok(outcome) => {
                    order.record_success(index);
                    return Attempt::Done(Ok(outcome));
                }
                Err(CoordinateError::Failed(error))
                    if self.may_try_another(&error, limit, target, deadline) =>
                {
                    if error.code == ErrorCode::WriteTimeout && limit != WaitLimit::Deadline {
                        order.record_gave_up(index);
                    }
                    failed = Some(error);
                }
                Err(CoordinateError::Failed(error)) => return Attempt::Done(Err(error)),
                Err(CoordinateError::Rejected(rejection)) => {
                    reasons.record(view, host, &rejection);
                    if reasons.has_newer_layout() || layout_retry.needs_schema_sync(&reasons) {
                        return Attempt::Rejected(rejection, reasons);
                    }
                    responses.record(index, outcome_of(&rejection));
                    last = Some(rejection);
                }
            }
        }

        // Without a read, hints would bypass a check that has failed.
        let has_failed_check = failed.as_ref().is_some_and(|error| error.code != ErrorCode::Unavailable);
        match last {
            // Every live replica is still behind this node's newest layout.
            Some(rejection)
                if reasons.has_lagging_replica() && outcome_of(&rejection) == ReplicaOutcome::StaleLayout =>
            {
                Attempt::Rejected(rejection, reasons)
            }
            _ if target.has_fallbacks() || (target.level == Consistency::Any && !has_failed_check) => {
                Attempt::Done(boxed(self.put_hinted(request, target, deadline)).await)
            }
            last => Attempt::Done(Err(self.not_coordinated_error(responses, failed, last))),
        }
    }

    /// Builds the error for a write that no replica applied, preferring an error or rejection reported by a
    /// replica.
    fn not_coordinated_error(
        &self,
        mut responses: Responses<'_>,
        failed: Option<Box<ClusterError>>,
        rejection: Option<ReplicaRejection>,
    ) -> Box<ClusterError> {
        let cause = match (failed, rejection) {
            (Some(error), _) => return error,
            (None, Some(rejection)) => {
                FailureCause::Other(rejection_error(&rejection, responses.target.level))
            }
            (None, None) => {
                count(&self.core.stats.unavailable);
                // The other live replicas may not coordinate this write.
                responses.record_missing(responses.target.replicas.alive, ReplicaOutcome::NotAsked);
                if responses.outcomes.contains(&Some(ReplicaOutcome::Overloaded)) {
                    FailureCause::TooManyCalls
                } else {
                    FailureCause::Unavailable
                }
            }
        };
        responses.failure(cause).into_write_error(WriteApplied::No)
    }

    /// Has another replica coordinate a write. The outer error means that it did not respond.
    async fn forward(
        &self,
        RequestTarget { view, .. }: &RequestTarget,
        host: HostId,
        request: &SiblingWrite,
        limit: WaitLimit,
        deadline: MonoTime,
    ) -> Result<Result<SiblingOutcome, CoordinateError>, CallError> {
        let Some(peer) = view.peers.get(&host) else {
            return Err(CallError::NotSent(ReplicaOutcome::Unreachable));
        };
        count(&self.core.stats.forwarded_writes);
        self.core.runtime.event("write_forwarded", host.short(), 0);
        let body = RequestRef::Coordinate(request, limit).encode(self.core.me(), view.fence);

        let error = match self.core.call(peer, Lane::Request, body, self.core.remaining(deadline)).await? {
            ReplicaResponse::Coordinated(Ok(outcome)) => return Ok(Ok(outcome)),
            ReplicaResponse::Coordinated(Err(error)) => error,
            ReplicaResponse::Rejected(rejection) => return Ok(Err(CoordinateError::Rejected(rejection))),
            // The request was sent, so an unexpected response does not prove that nothing was applied.
            _ => return Err(CallError::Unknown(ReplicaOutcome::Failed)),
        };

        // The replica may know of a `TRUNCATE` that the caller must see in order to repeat the write.
        if error.code == ErrorCode::Invalid {
            boxed(sync_schema_with(&self.core, host, self.core.remaining(deadline))).await;
        }
        Ok(Err(CoordinateError::Failed(error)))
    }

    /// Returns whether a replica has applied nothing, for a reason that may lie in its own disk, links or clock.
    fn may_try_another(
        &self,
        error: &ClusterError,
        limit: WaitLimit,
        target: &RequestTarget,
        deadline: MonoTime,
    ) -> bool {
        let core = &*self.core;
        error.applied == Some(WriteApplied::No)
            && match error.code {
                ErrorCode::Unavailable | ErrorCode::WriteFailure | ErrorCode::NotReady => true,
                // After a full wait no time is left, and another attempt could only make the outcome unknown. With
                // fallback replicas, the limit does not tell whether the wait was a full one.
                ErrorCode::WriteTimeout if target.has_fallbacks() => {
                    core.remaining(deadline)
                        > core.hedge_delay(&target.view, core.me(), HedgedOperation::Read)
                }
                ErrorCode::WriteTimeout | ErrorCode::Stale => limit != WaitLimit::Deadline,
                _ => false,
            }
    }
}
