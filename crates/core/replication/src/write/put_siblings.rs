//! Choice of the replica that coordinates a write to a `siblings` table, and forwarding to it.

use super::local_update::{CoordinateError, CoordinatedWrite};
use crate::coordinator::Coordinator;
use crate::core::{CallError, count};
use crate::message::{ReplicaRejection, ReplicaResponse, RequestRef, SiblingOutcome, SiblingWrite};
use crate::quorum::errors::{outcome_of, rejection_error};
use crate::quorum::failure::{FailureCause, RetryReasons};
use crate::quorum::levels::is_strong;
use crate::quorum::liveness::order_by_liveness;
use crate::quorum::responses::Responses;
use crate::quorum::stale_layout::{LayoutRetry, sync_schema_with};
use crate::quorum::target::RequestTarget;
use dunlin_transport::Lane;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::boxed;
use dunlin_types::{ClusterError, Consistency, ErrorCode, HostId, MonoTime, ReplicaOutcome, TableDef};
use smallvec::SmallVec;
use std::sync::Arc;

/// Maximum number of intervals of each actor in the context that a write returns. A client that keeps writing beside a
/// sibling, each time with the context of its last write, would otherwise gain one with every write. The versions in the
/// older intervals are already superseded.
const RETURNED_INTERVALS_MAX: usize = 8;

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
            let target = self.target(view, def, request.key(), level)?;
            let (rejection, reasons) = match self.attempt(&target, request, &layout_retry, deadline).await {
                Attempt::Done(result) => {
                    let mut outcome = result?;
                    outcome.context.keep_latest_intervals(RETURNED_INTERVALS_MAX);
                    return Ok(outcome);
                }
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
        let mut unavailable: Option<Box<ClusterError>> = None;

        for index in self.coordinators(target).await {
            let host = replicas.hosts[index];
            let result = if host == self.core.me() {
                let target = Arc::clone(target);
                let write = CoordinatedWrite { coordinator: self, request, sender: None, deadline, target };
                write.coordinate().await
            } else {
                match self.forward(target, host, request, deadline).await {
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
                Ok(outcome) => return Attempt::Done(Ok(outcome)),
                // The replica sees fewer live nodes than this node does and applied nothing, so try the next
                // one.
                Err(CoordinateError::Failed(error))
                    if host != self.core.me() && is_unavailable_and_not_applied(&error) =>
                {
                    unavailable = Some(error);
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

        match last {
            // Every live replica is still behind this node's newest layout.
            Some(rejection)
                if reasons.has_lagging_replica() && outcome_of(&rejection) == ReplicaOutcome::StaleLayout =>
            {
                Attempt::Rejected(rejection, reasons)
            }
            // No replica coordinated, but the availability check passed: hints or fallback replicas can
            // satisfy the level.
            _ if target.level == Consistency::Any || replicas.alive.is_empty() => {
                Attempt::Done(boxed(self.put_hinted(request, target, deadline)).await)
            }
            last => Attempt::Done(Err(self.not_coordinated_error(&responses, unavailable, last))),
        }
    }

    /// Builds the error for a write that no replica applied, preferring an error or rejection reported by a
    /// replica.
    fn not_coordinated_error(
        &self,
        responses: &Responses<'_>,
        unavailable: Option<Box<ClusterError>>,
        rejection: Option<ReplicaRejection>,
    ) -> Box<ClusterError> {
        let cause = match (unavailable, rejection) {
            (Some(error), _) => return error,
            (None, Some(rejection)) => {
                FailureCause::Other(rejection_error(&rejection, responses.target.level))
            }
            (None, None) => {
                count(&self.core.stats.unavailable);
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
        deadline: MonoTime,
    ) -> Result<Result<SiblingOutcome, CoordinateError>, CallError> {
        let Some(peer) = view.peers.get(&host) else {
            return Err(CallError::NotSent(ReplicaOutcome::Unreachable));
        };
        count(&self.core.stats.forwarded_writes);
        self.core.runtime.event("write_forwarded", host.short(), 0);
        let body = RequestRef::Coordinate(request).encode(self.core.me(), view.fence);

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

    /// Returns the live replicas in the order in which they are tried as coordinator.
    ///
    /// Preference goes to owners in the read layout (they have all the data), then serving nodes, then this
    /// node, then the nearest. Unresponsive replicas come last. At a `LOCAL_*` level only replicas in this
    /// node's data centre qualify, because a remote one would treat its own data centre as local.
    async fn coordinators(&self, target: &RequestTarget) -> SmallVec<[usize; 6]> {
        let RequestTarget { view, replicas, level, .. } = target;
        let me = self.core.me();
        let prefer_remote = self.core.runtime.buggify("forward_although_replica");
        let mut order = replicas.live_by(|index, host| {
            let in_read_layout = replicas.read_mask().contains(index);
            let not_serving = view.not_serving.contains_key(&host);
            let (is_far, latency) = view.distance(host);
            // At a weak level a write supersedes only what its coordinator stores, so successive writes must
            // pick the same coordinator. Latency varies and is therefore ignored.
            let latency = is_strong(*level).then_some(latency);
            (!in_read_layout, not_serving, (host != me) != prefer_remote, is_far, latency)
        });

        if level.is_local() {
            // A replica that is moving here would count another data centre in the old layout.
            let center_of = |host: HostId| view.layouts.first()?.data_center_of(host);
            let is_moving = |host: HostId| {
                center_of(host).is_some_and(|old| old != view.data_center && Some(old) != center_of(me))
            };
            order.retain(|index| {
                !view.distance(replicas.hosts[*index]).0 && !is_moving(replicas.hosts[*index])
            });
        }
        order_by_liveness(&self.core, view, replicas, order).await
    }
}

/// Returns whether a write failed for lack of live replicas, before anything was applied.
fn is_unavailable_and_not_applied(error: &ClusterError) -> bool {
    error.code == ErrorCode::Unavailable && error.applied == Some(WriteApplied::No)
}
