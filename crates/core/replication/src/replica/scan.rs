//! The replica's side of scans and index queries.

use super::Replica;
use crate::checks::check_read;
use dunlin_peers::message::scan::{IndexStepReply, IndexStepRequest, ScanStepReply, ScanStepRequest};
use dunlin_peers::message::{ReplicaRejection, ScanReplicaRequest};
use dunlin_peers::store::StoreError;
use dunlin_ring::Fence;
use dunlin_types::{HostId, RecordPage, TableDef, TableId, TokenRange, runtime};
use std::sync::Arc;
use std::time::Duration;

impl Replica {
    pub(super) async fn scan_page(
        &self,
        sender: (HostId, Fence),
        request: ScanReplicaRequest,
        timeout: Duration,
    ) -> Result<RecordPage, ReplicaRejection> {
        let ranges = (request.table, &[request.range][..]);
        self.scan(sender, ranges, timeout, |_| self.core.local.scan(request)).await
    }

    pub(super) async fn scan_step(
        &self,
        sender: (HostId, Fence),
        step: ScanStepRequest,
        timeout: Duration,
    ) -> Result<Box<ScanStepReply>, ReplicaRejection> {
        if !step.is_valid() {
            return Err(ReplicaRejection::Malformed);
        }
        let ranges = (step.table, &step.ranges()[..]);
        self.scan(sender, ranges, timeout, |table| self.core.local.scan_step(table, step)).await.map(Box::new)
    }

    pub(super) async fn index_step(
        &self,
        sender: (HostId, Fence),
        step: IndexStepRequest,
        timeout: Duration,
    ) -> Result<Box<IndexStepReply>, ReplicaRejection> {
        if !step.is_valid() {
            return Err(ReplicaRejection::Malformed);
        }
        let ranges = (step.table, &step.tokens.clone()[..]);
        self.scan(sender, ranges, timeout, |table| self.core.local.index_step(table, step))
            .await
            .map(Box::new)
    }

    /// Runs `read` with the table's definition, if this node may serve the ranges to the sender.
    async fn scan<T, F: Future<Output = Result<T, StoreError>> + Send>(
        &self,
        sender: (HostId, Fence),
        (table, ranges): (TableId, &[TokenRange]),
        timeout: Duration,
        read: impl FnOnce(Arc<TableDef>) -> F,
    ) -> Result<T, ReplicaRejection> {
        let view = self.core.views.load();
        // A range may span several vnodes. Checking its ends suffices, because the coordinator groups
        // vnodes by owners.
        let ends: Vec<_> = ranges.iter().flat_map(|range| [range.first, range.last]).collect();
        check_read(&self.core, &view, sender, table, &ends)?;

        let page = read(Arc::clone(&view.table(table).ok_or(ReplicaRejection::UnknownTable)?.def));
        // The store reads ranges one at a time, so a scan whose sender has timed out must leave the queue.
        let page = runtime::timeout(&*self.core.runtime, timeout, page).await;
        let page = page.ok_or_else(|| ReplicaRejection::Failed("the scan timed out".into()))??;
        self.finish_read(sender.1.read, &view)?;
        Ok(page)
    }
}
