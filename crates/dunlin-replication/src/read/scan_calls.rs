//! The calls of one step of a scan, to as many replicas as its consistency level requires.

use super::scan_quorums::{MALFORMED, ReplicaScanError, ScanFailure, call_replica, gather};
use crate::coordinator::Coordinator;
use crate::message::scan::{ScanBatch, ScanOutput, ScanStepReply, ScanStepRequest};
use crate::message::{ReplicaRequest, ReplicaResponse, ScanReplicaRequest};
use crate::quorum::target::RequestTarget;
use crate::replica::store::{RecordPage, all_decodable};
use dunlin_types::{HostId, MonoTime};
use std::sync::Arc;

/// One attempt to scan tokens that all have the replicas of `target`.
#[derive(Clone, Copy)]
pub(crate) struct ScanExecutor<'a> {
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
        let (core, targets) = (self.coordinator.core(), std::slice::from_ref(self.target));
        gather(core, targets, self.deadline, |host, assigned| call(host, assigned[0].needs_data)).await
    }

    async fn call(self, host: HostId, request: ReplicaRequest) -> Result<ReplicaResponse, ReplicaScanError> {
        call_replica(self.coordinator.core(), &self.target.view, host, request, self.deadline).await
    }
}

fn is_well_formed(batch: &ScanBatch) -> bool {
    (batch.last.is_some() || !batch.more && batch.examined == 0) && all_decodable(&batch.entries)
}
