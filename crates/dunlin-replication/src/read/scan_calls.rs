//! The calls of one step of a scan, to as many replicas as its consistency level requires.

use super::scan_quorums::gather;
use crate::coordinator::Coordinator;
use crate::core::ReplicationCore;
use crate::message::scan::{ScanBatch, ScanOutput, ScanStepReply, ScanStepRequest};
use crate::message::{ReplicaRequest, ReplicaResponse, ScanReplicaRequest};
use crate::quorum::calls::{Call, CallResult, Measures};
use crate::quorum::failure::Failure;
use crate::quorum::target::RequestTarget;
use crate::replica::store::{RecordPage, all_decodable};
use crate::view::View;
use bytes::Bytes;
use dunlin_types::runtime::{BoxFuture, boxed};
use dunlin_types::{HostId, MonoTime, TableDef};
use std::sync::Arc;

/// One attempt to scan tokens that all have the replicas of `target`.
#[derive(Clone, Copy)]
pub(super) struct ScanExecutor<'a> {
    pub coordinator: &'a Coordinator,
    pub target: &'a RequestTarget,
    pub deadline: MonoTime,
}

impl ScanExecutor<'_> {
    /// Requests the result of a step from one replica, and its digest from the others.
    pub async fn read_steps(self, request: &ScanStepRequest) -> Result<Vec<ScanStepReply>, Box<Failure>> {
        let targets = std::slice::from_ref(self.target);
        let replies = gather(&self.coordinator.core, targets, self.deadline, |assignment| {
            let mut request = request.clone();
            if assignment.with_data.is_empty() {
                request.output = ScanOutput::Digest;
            }
            StepCall { table: Arc::clone(&self.target.table.def), request }
        });
        Ok(replies.await?.into_iter().map(|(_, _, reply)| reply).collect())
    }

    /// Requests an unfiltered page from each replica.
    pub async fn read_pages(
        self,
        request: &ScanReplicaRequest,
    ) -> Result<Vec<(HostId, RecordPage)>, Box<Failure>> {
        let targets = std::slice::from_ref(self.target);
        let pages = gather(&self.coordinator.core, targets, self.deadline, |_| request.clone()).await?;
        Ok(pages.into_iter().map(|(host, _, page)| (host, page)).collect())
    }
}

struct StepCall {
    table: Arc<TableDef>,
    request: ScanStepRequest,
}

impl Call for StepCall {
    type Reply = ScanStepReply;
    type Local = BoxFuture<'static, CallResult<ScanStepReply>>;

    const MEASURES: Measures = Measures::Latency;

    fn encode(&self, view: &View) -> Bytes {
        view.encode(ReplicaRequest::ScanStep(Box::new(self.request.clone())))
    }

    fn decode(response: ReplicaResponse) -> Option<ScanStepReply> {
        let ReplicaResponse::ScanStep(reply) = response else { return None };
        reply.batch.as_ref().is_none_or(is_well_formed).then_some(*reply)
    }

    fn local(&self, core: &Arc<ReplicationCore>) -> Option<Self::Local> {
        let core = Arc::clone(core);
        let table = Arc::clone(&self.table);
        let request = self.request.clone();
        Some(boxed(async move { Ok(core.local.scan_step(table, request).await?) }))
    }
}

impl Call for ScanReplicaRequest {
    type Reply = RecordPage;
    type Local = BoxFuture<'static, CallResult<RecordPage>>;

    const MEASURES: Measures = Measures::Latency;

    fn encode(&self, view: &View) -> Bytes {
        view.encode(ReplicaRequest::Scan(self.clone()))
    }

    fn decode(response: ReplicaResponse) -> Option<RecordPage> {
        let ReplicaResponse::Page(page) = response else { return None };
        all_decodable(&page.entries).then_some(page)
    }

    fn local(&self, core: &Arc<ReplicationCore>) -> Option<Self::Local> {
        let core = Arc::clone(core);
        let request = self.clone();
        Some(boxed(async move { Ok(core.local.scan(request).await?) }))
    }
}

fn is_well_formed(batch: &ScanBatch) -> bool {
    (batch.last.is_some() || !batch.more && batch.examined == 0) && all_decodable(&batch.entries)
}
