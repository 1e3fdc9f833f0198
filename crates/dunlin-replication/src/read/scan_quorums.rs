//! Choosing and replacing the replicas of a step, which must meet its consistency level in each of several sets of
//! tokens. A node gets one call for all the sets for which it is chosen at the same time.

use super::get::read_order;
use crate::core::ReplicationCore;
use crate::load::hot_keys::KeyAccess;
use crate::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use crate::quorum::calls::ReplicaCalls;
use crate::quorum::errors::{ReplicaOutcomes, local_outcome, outcome_of};
use crate::quorum::stale_layout::RetryReasons;
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::{QuorumProgress, QuorumTally};
use crate::replica::store::StoreError;
use crate::view::View;
use dunlin_transport::Lane;
use dunlin_types::{ClusterError, HostId, MonoTime, ReplicaOutcome};
use futures::FutureExt;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// Failure of a step: the client's error, and the replica rejections that a retry with a newer ring layout or
/// schema may resolve.
pub struct ScanFailure(pub Box<ClusterError>, pub RetryReasons);

impl From<Box<ClusterError>> for ScanFailure {
    fn from(error: Box<ClusterError>) -> ScanFailure {
        ScanFailure(error, RetryReasons::default())
    }
}

/// The reason why a replica returned no result.
pub(crate) struct ReplicaScanError(ReplicaOutcome, Option<ReplicaRejection>);

pub(crate) const MALFORMED: ReplicaScanError = ReplicaScanError(ReplicaOutcome::Failed, None);

impl From<StoreError> for ReplicaScanError {
    fn from(error: StoreError) -> ReplicaScanError {
        ReplicaScanError(local_outcome(error), None)
    }
}

/// One of the targets for which a node is called.
#[derive(Clone, Copy)]
pub(crate) struct ScanAssignment {
    /// Position among the targets.
    pub target: usize,
    /// Set for the preferred replica, and for those that replace a failed or slow one.
    pub needs_data: bool,
    /// Position of the node among the target's replicas.
    replica: usize,
}

type UnsentCalls = BTreeMap<HostId, SmallVec<[ScanAssignment; 1]>>;

/// Progress of one target towards the consistency level.
struct TargetQuorum<'a> {
    position: usize,
    target: &'a RequestTarget,
    tally: QuorumTally,
    outcomes: ReplicaOutcomes,
    /// Live replicas that have not been called, the best first.
    spare: smallvec::IntoIter<[usize; 6]>,
}

impl<'a> TargetQuorum<'a> {
    fn start(
        core: &ReplicationCore,
        position: usize,
        target: &'a RequestTarget,
        unsent: &mut UnsentCalls,
    ) -> TargetQuorum<'a> {
        let order = read_order(core, &target.view, &target.replicas, core.runtime.mono());
        let (tally, outcomes) = (target.tally(), SmallVec::from_elem(None, target.replicas.hosts.len()));
        let chosen = tally.choose(order.iter().copied());
        let (spare, first): (SmallVec<[usize; 6]>, _) = order.into_iter().partition(|i| chosen & 1 << i == 0);
        let quorum = TargetQuorum { position, target, tally, outcomes, spare: spare.into_iter() };
        first.iter().for_each(|replica| quorum.assign(*replica, *replica == first[0], unsent));
        quorum
    }

    fn assign(&self, replica: usize, needs_data: bool, unsent: &mut UnsentCalls) {
        let assignment = ScanAssignment { target: self.position, needs_data, replica };
        unsent.entry(self.target.replicas.hosts[replica]).or_default().push(assignment);
    }

    fn assign_spare(&mut self, unsent: &mut UnsentCalls) {
        if self.tally.progress() == QuorumProgress::Pending
            && let Some(replica) = self.spare.next()
        {
            self.assign(replica, true, unsent);
        }
    }
}

/// Calls replicas until their responses meet the consistency level of every target. The targets must be of one
/// table and view.
pub(crate) async fn gather<T, F: Future<Output = Result<T, ReplicaScanError>>>(
    core: &ReplicationCore,
    targets: &[RequestTarget],
    deadline: MonoTime,
    call: impl Fn(HostId, &[ScanAssignment]) -> F,
) -> Result<Vec<(HostId, T)>, ScanFailure> {
    let Some(RequestTarget { view, table, .. }) = targets.first() else { return Ok(Vec::new()) };
    let (mut unsent, mut quorums) = (UnsentCalls::new(), Vec::with_capacity(targets.len()));
    for (position, target) in targets.iter().enumerate() {
        target.check_reachable(core, None)?;
        quorums.push(TargetQuorum::start(core, position, target, &mut unsent));
    }
    let first: SmallVec<[HostId; 6]> = unsent.keys().copied().collect();
    let (mut calls, mut replies, mut reasons) = (ReplicaCalls::new(), Vec::new(), RetryReasons::default());
    let delay = table.speculative_retry.scan_delay(core.config.speculative_after);
    let mut timer = core.runtime.sleep(delay.min(core.remaining(deadline)));
    loop {
        let find = |progress| quorums.iter().find(|quorum| quorum.tally.progress() == progress);
        let failed = find(QuorumProgress::Impossible);
        let Some(unmet) = failed.or_else(|| find(QuorumProgress::Pending)) else { return Ok(replies) };
        let is_exhausted = calls.is_empty() && unsent.is_empty() && unmet.spare.as_slice().is_empty();
        // The deadline is checked first, because the local replica would respond even after it has passed.
        if failed.is_some() || is_exhausted || core.remaining(deadline).is_zero() {
            let error = unmet.target.failure(&unmet.tally, &unmet.outcomes).failed(KeyAccess::Read);
            return Err(ScanFailure(error, reasons));
        }
        while let Some((host, assigned)) = unsent.pop_first() {
            calls.push(Box::pin(call(host, &assigned).map(move |result| (host, assigned, result))));
        }
        let response = tokio::select! {
            biased;
            response = calls.next() => response,
            () = &mut timer => {
                // Without a latency sample, every further step would wait for the same replica.
                let slow = first.iter().filter(|host| replies.iter().all(|(other, _)| other != *host));
                for peer in slow.filter_map(|host| view.peers.get(host)) {
                    peer.latency.observe(delay.min(core.config.speculative_after));
                }
                let wait = delay.max(core.config.speculative_after).saturating_mul(4);
                timer = core.runtime.sleep(wait.min(core.remaining(deadline)));
                None
            }
        };
        match response {
            Some((host, assigned, Ok(reply))) => {
                for ScanAssignment { target, replica, .. } in assigned {
                    quorums[target].tally.add_success(replica);
                    quorums[target].outcomes[replica] = Some(ReplicaOutcome::Ok);
                }
                replies.push((host, reply));
            }
            Some((host, assigned, Err(ReplicaScanError(outcome, rejection)))) => {
                if let Some(rejection) = rejection {
                    reasons.record(view, host, &rejection);
                }
                for ScanAssignment { target, replica, .. } in assigned {
                    quorums[target].tally.add_failure(replica);
                    quorums[target].outcomes[replica] = Some(outcome);
                    quorums[target].assign_spare(&mut unsent);
                }
            }
            // A replica is slow, or a replacement owns the tokens in only one ring layout.
            None => quorums.iter_mut().for_each(|quorum| quorum.assign_spare(&mut unsent)),
        }
    }
}

/// Sends a request to another node. A rejection is returned as an error.
pub(crate) async fn call_replica(
    core: &ReplicationCore,
    view: &View,
    host: HostId,
    request: ReplicaRequest,
    deadline: MonoTime,
) -> Result<ReplicaResponse, ReplicaScanError> {
    let peer = view.peers.get(&host).ok_or(ReplicaScanError(ReplicaOutcome::Unreachable, None))?;
    let body = Envelope { from: core.me(), fence: view.fence, request }.encode();
    match core.call(peer, Lane::Request, body, core.remaining(deadline)).await {
        Ok(ReplicaResponse::Rejected(rejection)) => {
            Err(ReplicaScanError(outcome_of(&rejection), Some(rejection)))
        }
        response => response.map_err(|error| ReplicaScanError(error.outcome(), None)),
    }
}
