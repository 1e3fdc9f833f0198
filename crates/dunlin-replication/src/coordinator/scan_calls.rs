//! The calls of one step of a scan, to as many replicas as its consistency level requires.

use super::Coordinator;
use super::calls::ReplicaCalls;
use super::errors::{ReplicaOutcomes, local_outcome, outcome_of};
use super::get::read_order;
use super::stale_layout::RetryReasons;
use super::target::RequestTarget;
use super::tracker::QuorumProgress;
use crate::hot_keys::KeyAccess;
use crate::message::scan::{ScanBatch, ScanOutput, ScanStepReply, ScanStepRequest};
use crate::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse, ScanReplicaRequest};
use crate::store::{RecordPage, StoreError, all_decodable};
use dunlin_transport::Lane;
use dunlin_types::{ClusterError, HostId, MonoTime, ReplicaOutcome};
use futures::FutureExt;
use smallvec::SmallVec;
use std::sync::Arc;

/// Failure of a step: the client's error, and the replica rejections that a retry with a newer ring layout or
/// schema may resolve.
pub(super) struct ScanFailure(pub Box<ClusterError>, pub RetryReasons);

impl From<Box<ClusterError>> for ScanFailure {
    fn from(error: Box<ClusterError>) -> ScanFailure {
        ScanFailure(error, RetryReasons::default())
    }
}

/// The reason why a replica returned no result.
struct ReplicaScanError(ReplicaOutcome, Option<ReplicaRejection>);

const MALFORMED: ReplicaScanError = ReplicaScanError(ReplicaOutcome::Failed, None);

impl From<StoreError> for ReplicaScanError {
    fn from(error: StoreError) -> ReplicaScanError {
        ReplicaScanError(local_outcome(error), None)
    }
}

/// One attempt to scan tokens that all have the replicas of `target`.
#[derive(Clone, Copy)]
pub(super) struct ScanExecutor<'a> {
    pub coordinator: &'a Coordinator,
    pub target: &'a RequestTarget,
    pub deadline: MonoTime,
}

impl ScanExecutor<'_> {
    /// Requests the result of a step from one replica, and its digest from the others.
    pub async fn read_steps(
        self,
        request: &ScanStepRequest,
    ) -> Result<Vec<(HostId, ScanStepReply)>, ScanFailure> {
        let core = self.coordinator.core();
        self.gather(|host, needs_data| async move {
            let mut request = request.clone();
            if !needs_data {
                request.output = ScanOutput::Digest;
            }
            if host == core.me() {
                return Ok(core.local.scan_step(Arc::clone(&self.target.table.def), request).await?);
            }
            match self.call(host, ReplicaRequest::ScanStep(Box::new(request))).await? {
                ReplicaResponse::ScanStep(reply) if reply.batch.as_ref().is_none_or(is_well_formed) => {
                    Ok(*reply)
                }
                _ => Err(MALFORMED),
            }
        })
        .await
    }

    /// Requests an unfiltered page from each replica.
    pub async fn read_pages(
        self,
        request: &ScanReplicaRequest,
    ) -> Result<Vec<(HostId, RecordPage)>, ScanFailure> {
        let core = self.coordinator.core();
        self.gather(|host, _| async move {
            if host == core.me() {
                return Ok(core.local.scan(request.clone()).await?);
            }
            let page = self.call(host, ReplicaRequest::Scan(request.clone())).await?.into_page();
            page.filter(|page| all_decodable(&page.entries)).ok_or(MALFORMED)
        })
        .await
    }

    /// Calls replicas until their responses meet the consistency level. The second argument of `call` is set for
    /// the preferred replica, and for those that replace a failed or slow one.
    async fn gather<T, F: Future<Output = Result<T, ReplicaScanError>>>(
        self,
        call: impl Fn(HostId, bool) -> F,
    ) -> Result<Vec<(HostId, T)>, ScanFailure> {
        let (core, RequestTarget { view, replicas, table, .. }) = (self.coordinator.core(), self.target);
        let (mut tally, mut retry_reasons) = (self.target.tally(), RetryReasons::default());
        let mut outcomes: ReplicaOutcomes = SmallVec::from_elem(None, replicas.hosts.len());
        self.target.check_reachable(core, None).map_err(|error| ScanFailure(error, retry_reasons))?;
        let order = read_order(core, view, replicas, core.runtime.mono());
        let chosen = tally.choose(order.iter().copied());
        let (spare, first): (Vec<usize>, Vec<usize>) = order.into_iter().partition(|i| chosen & 1 << i == 0);
        let query = |index: usize, needs_data| {
            Box::pin(call(replicas.hosts[index], needs_data).map(move |r| (index, r)))
        };
        let mut calls: ReplicaCalls<_> =
            first.iter().map(|index| query(*index, *index == first[0])).collect();
        let (mut spare, mut replies) = (spare.into_iter(), Vec::new());
        let delay = table.speculative_retry.scan_delay(core.config.speculative_after);
        let mut timer = core.runtime.sleep(delay.min(core.remaining(self.deadline)));
        // The deadline is checked first, because the local replica would respond even after it has passed.
        while tally.progress() == QuorumProgress::Pending && !core.remaining(self.deadline).is_zero() {
            tokio::select! {
                biased;
                response = calls.next() => match response {
                    Some((index, Ok(reply))) => {
                        tally.add_success(index);
                        replies.push((replicas.hosts[index], reply));
                        continue;
                    }
                    Some((index, Err(ReplicaScanError(outcome, rejection)))) => {
                        tally.add_failure(index);
                        outcomes[index] = Some(outcome);
                        if let Some(rejection) = rejection {
                            retry_reasons.record(view, replicas.hosts[index], &rejection);
                        }
                    }
                    None if spare.as_slice().is_empty() => break,
                    // A replacement may own the tokens in only one ring layout, so another may be needed.
                    None => {}
                },
                () = &mut timer => {
                    // Without a latency sample, every further step would wait for the same replica.
                    let slow = first.iter().filter(|index| tally.done() & 1 << **index == 0);
                    for peer in slow.filter_map(|index| view.peers.get(&replicas.hosts[*index])) {
                        peer.latency.observe(delay.min(core.config.speculative_after));
                    }
                    let wait = delay.max(core.config.speculative_after).saturating_mul(4);
                    timer = core.runtime.sleep(wait.min(core.remaining(self.deadline)));
                }
            }
            calls.extend(spare.next().map(|index| query(index, true)));
        }
        match tally.progress() {
            QuorumProgress::Enough => Ok(replies),
            _ => Err(ScanFailure(
                self.target.failure(&tally, &outcomes).failed(KeyAccess::Read),
                retry_reasons,
            )),
        }
    }

    async fn call(self, host: HostId, request: ReplicaRequest) -> Result<ReplicaResponse, ReplicaScanError> {
        let (core, view) = (self.coordinator.core(), &self.target.view);
        let peer = view.peers.get(&host).ok_or(ReplicaScanError(ReplicaOutcome::Unreachable, None))?;
        let body = Envelope { from: core.me(), fence: view.fence, request }.encode();
        match core.call(peer, Lane::Request, body, core.remaining(self.deadline)).await {
            Ok(ReplicaResponse::Rejected(rejection)) => {
                Err(ReplicaScanError(outcome_of(&rejection), Some(rejection)))
            }
            response => response.map_err(|error| ReplicaScanError(error.outcome(), None)),
        }
    }
}

fn is_well_formed(batch: &ScanBatch) -> bool {
    (batch.last.is_some() || !batch.more && batch.examined == 0) && all_decodable(&batch.entries)
}
