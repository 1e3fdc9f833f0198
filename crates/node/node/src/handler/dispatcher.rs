//! Passes each request about records to its receiver: the replica, the acceptor, the proposer, `WATCH`, repair, streaming or
//! the snapshots.

use crate::maintenance::{reset, restore};
use bytes::Bytes;
use dunlin_cas::{Proposer, acceptor};
use dunlin_local_replica::StoreHandle;
use dunlin_repair::streaming::source;
use dunlin_repair::{Repairer, Responder};
use dunlin_replication::core::ReplicationCore;
use dunlin_replication::message::hints::BatchLogRequest;
use dunlin_replication::message::{
    Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse, RequestHead, RequestKind,
};
use dunlin_replication::replica::Replica;
use dunlin_replication::replica::started::StartedRequest;
use dunlin_replication::trace;
use dunlin_replication::view::View;
use dunlin_transport::Incoming;
use dunlin_transport::codec::CodecError;
use dunlin_types::NotReadyReason;
use dunlin_types::runtime::{BoxFuture, boxed};
use dunlin_watch::WatchReplica;
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;

/// Time for which the commit log must have stalled before the writes of peers are rejected.
const REJECT_WRITES_AFTER: Duration = Duration::from_secs(10);

/// One worker's receivers of the `Request` and `Bulk` lanes. Cheap to clone.
#[derive(Clone)]
pub struct Dispatcher {
    pub(crate) core: Arc<ReplicationCore>,
    /// Receiver of reads, writes, scans and hints.
    pub replica: Replica,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) watch: Arc<WatchReplica>,
    pub(crate) repair: Arc<Responder>,
    pub(crate) repairer: Arc<Repairer>,
    pub(crate) store: Arc<StoreHandle>,
    pub(crate) restore: restore::RestoreCalls,
    /// This node's part in a reset of the purge horizons.
    pub reset: reset::ResetMember,
}

impl Dispatcher {
    /// Starts an encoded merge, read or step of Paxos whose table is known. Returns `None` for all other requests,
    /// which are [decoded](Dispatcher::decode) in a future of their own (invariant E5). `view` must be the current one.
    #[inline]
    pub(super) fn start(&self, view: &View, body: &Bytes, timeout: Duration) -> Option<StartedRequest> {
        let replica = &self.replica;
        let head = RequestHead::decode(body).ok()?;
        let sender = head.sender;
        match head.kind() {
            RequestKind::Merge if !self.rejects_writes(timeout) => {
                let merge = head.into_merge().ok()?;
                replica
                    .knows_table(view, merge.at.table)
                    .then(|| replica.start_merge(view, sender, merge, timeout))
            }
            RequestKind::Read => {
                let read = head.into_read().ok()?;
                replica
                    .knows_table(view, read.at.table)
                    .then(|| replica.start_read(view, sender, &read, timeout))
            }
            RequestKind::Paxos if !self.rejects_writes(timeout) => {
                let step = head.into_paxos().ok()?;
                replica
                    .knows_table(view, step.at.table.paxos())
                    .then(|| acceptor::start(replica, view, sender, step, timeout))
            }
            RequestKind::Merge | RequestKind::Paxos | RequestKind::Other => None,
        }
    }

    /// Decodes a call from another node. Never panics on malformed input.
    pub(super) fn decode(incoming: &Incoming) -> Option<Envelope> {
        let log = |error: &CodecError| {
            tracing::warn!(peer = %incoming.peer_addr, %error, "failed to decode an internode request");
        };
        Envelope::decode(&incoming.body).inspect_err(log).ok()
    }

    /// Executes the result of [`Dispatcher::decode`], and returns the encoded response.
    pub(super) async fn serve(&self, envelope: Option<Envelope>, timeout: Duration) -> Bytes {
        let response = match envelope {
            Some(Envelope { request: ReplicaRequest::Traced(inner), .. }) => {
                let handle = move |envelope| self.handle(envelope, timeout);
                boxed(trace::serve(&self.core.runtime, self.core.me(), inner, handle)).await
            }
            Some(envelope) => self.handle(envelope, timeout).await,
            None => ReplicaResponse::Rejected(ReplicaRejection::Malformed),
        };
        response.encode()
    }

    /// Executes a request and returns the response. The sender waits for at most `timeout`.
    pub async fn handle(&self, envelope: Envelope, timeout: Duration) -> ReplicaResponse {
        if !self.replica.knows_tables(&envelope.request) {
            boxed(self.replica.resolve_tables(&envelope, timeout)).await;
        }
        if is_write(&envelope.request) && self.rejects_writes(timeout) {
            return ReplicaResponse::Rejected(ReplicaRejection::NotServing(NotReadyReason::DiskStalled));
        }
        self.replica.response_of(self.dispatch(envelope, timeout).await)
    }

    /// Returns whether the commit log has stalled for too long to accept a write. Until the stall has far outlasted its
    /// timeout, a write waits: the disk may only be slow, and the consistency level may need this replica.
    #[inline]
    fn rejects_writes(&self, timeout: Duration) -> bool {
        let stalled_for = self.store.log_wait();
        stalled_for >= REJECT_WRITES_AFTER && stalled_for / 2 >= timeout.min(self.core.time.bounds.timeout)
    }

    /// Passes a request to its receiver.
    fn dispatch(
        &self,
        envelope: Envelope,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ReplicaResponse, ReplicaRejection>> {
        let Dispatcher { core, replica, proposer, watch, repair, repairer, restore, reset, .. } = self;
        let sender = (envelope.from, envelope.fence);
        match envelope.request {
            ReplicaRequest::Paxos(step) => {
                let started = acceptor::start(replica, &core.views.peek(), sender, *step, timeout);
                boxed(replica.finish(started).map(Ok))
            }
            ReplicaRequest::PaxosClose(steps) => boxed(async move {
                acceptor::close_ballots(replica, sender, &steps, core.runtime.mono().after(timeout)).await?;
                Ok(ReplicaResponse::PaxosClosed)
            }),
            ReplicaRequest::Propose(request) => boxed(async move {
                replica.check_serving()?;
                let result = proposer.serve(request, sender, replica.forwarded_deadline(timeout)).await?;
                Ok(ReplicaResponse::Proposed(result))
            }),
            ReplicaRequest::Watch(call) => boxed(async move {
                let is_ready = replica.check_serving().is_ok() && !core.views.peek().is_lone;
                let reply = watch.serve(sender, *call, is_ready, timeout).await?;
                Ok(ReplicaResponse::Watch(Box::new(reply)))
            }),
            ReplicaRequest::Relay(request) => {
                let dispatcher = self.clone();
                let execute = move |envelope| async move { dispatcher.handle(envelope, timeout).await };
                boxed(replica.relay(*request, timeout, execute))
            }
            ReplicaRequest::Repair(request) => boxed(repair.serve(core, sender, request)),
            ReplicaRequest::Stream(request) => boxed(source::serve(repairer, *request)),
            ReplicaRequest::Restore(request) => boxed(async move {
                Ok(ReplicaResponse::Restore(restore::serve(restore, *request).await.map(Box::new)))
            }),
            ReplicaRequest::Reset(step) => {
                boxed(async move { Ok(ReplicaResponse::Reset(reset.take(step).await)) })
            }
            _ => boxed(replica.serve(envelope, timeout).map(Ok)),
        }
    }
}

/// Returns whether a request must store something on this node's disk.
fn is_write(request: &ReplicaRequest) -> bool {
    use ReplicaRequest::{BatchLog, Coordinate, Hints, Ingest, Merge, Paxos, PaxosClose};
    matches!(
        request,
        Merge(_)
            | Coordinate(..)
            | Paxos(_)
            | PaxosClose(_)
            | Hints(_)
            | Ingest(_)
            | BatchLog(BatchLogRequest::Store(_))
    )
}
