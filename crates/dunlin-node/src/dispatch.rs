//! Dispatch of the requests about records that other nodes send: to the replica, the acceptor, the proposer, the
//! replica's side of `WATCH`, or repair.

use bytes::Bytes;
use dunlin_cas::{Proposer, acceptor};
use dunlin_repair::Responder;
use dunlin_replication::core::ReplicationCore;
use dunlin_replication::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_replication::replica::{Replica, StartedRequest};
use dunlin_replication::trace;
use dunlin_transport::{Incoming, Lane};
use dunlin_types::runtime::boxed;
use dunlin_watch::WatchReplica;
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;

/// One worker's receivers of the `Request` and `Bulk` lanes. Cheap to clone.
#[derive(Clone)]
pub struct Dispatcher {
    pub(crate) core: Arc<ReplicationCore>,
    /// Receiver of reads, writes, scans and hints.
    pub replica: Replica,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) watch: Arc<WatchReplica>,
    pub(crate) repair: Arc<Responder>,
}

impl Dispatcher {
    /// Decodes and executes a call from another node, and returns the encoded response. Never panics on
    /// malformed input.
    pub(crate) async fn serve(&self, incoming: &Incoming) -> Bytes {
        let timeout = incoming.timeout;
        let started = match Envelope::decode(&incoming.body) {
            Ok(Envelope { request: ReplicaRequest::Traced(inner), .. }) => {
                let handle = move |envelope| self.handle(envelope, timeout);
                StartedRequest::Other(boxed(
                    trace::serve(&self.core.runtime, self.core.me(), inner, handle).map(Ok),
                ))
            }
            Ok(Envelope { from, fence, request: ReplicaRequest::Scan(request) })
                if incoming.lane == Lane::Bulk =>
            {
                StartedRequest::Other(boxed(
                    self.replica.transfer_page(from, fence, request, timeout).map(Ok),
                ))
            }
            // Fast path: all tables are known, so no schema exchange has to be awaited.
            Ok(envelope) if self.replica.knows_tables(&envelope.request) => self.start(envelope, timeout),
            Ok(envelope) => StartedRequest::Other(boxed(self.handle(envelope, timeout).map(Ok))),
            Err(error) => {
                tracing::warn!(peer = %incoming.peer_addr, %error, "failed to decode an internode request");
                StartedRequest::Rejected(ReplicaRejection::Malformed)
            }
        };
        self.replica.finish(started).await.encode()
    }

    /// Executes a request and returns the response. The sender waits for at most `timeout`.
    pub async fn handle(&self, envelope: Envelope, timeout: Duration) -> ReplicaResponse {
        self.replica.resolve_tables(&envelope, timeout).await;
        self.replica.finish(self.start(envelope, timeout)).await
    }

    /// Passes a request to its receiver. Only merges and reads start without a future of their own (invariant E5).
    #[inline]
    fn start(&self, envelope: Envelope, timeout: Duration) -> StartedRequest<'_> {
        let Dispatcher { core, replica, proposer, watch, repair } = self;
        let sender = (envelope.from, envelope.fence);
        StartedRequest::Other(match envelope.request {
            ReplicaRequest::Paxos(request) => boxed(async move {
                replica.check_serving()?;
                let vote =
                    acceptor::serve(core, sender, &request, core.runtime.mono().after(timeout)).await?;
                Ok(ReplicaResponse::Paxos(Box::new(vote)))
            }),
            ReplicaRequest::Propose(request) => boxed(async move {
                replica.check_serving()?;
                let result = proposer.serve(request, sender, replica.forwarded_deadline(timeout)).await?;
                Ok(ReplicaResponse::Proposed(result))
            }),
            ReplicaRequest::Watch(call) => boxed(async move {
                let reply = watch.serve(sender, *call, replica.check_serving().is_ok(), timeout).await?;
                Ok(ReplicaResponse::Watch(Box::new(reply)))
            }),
            ReplicaRequest::Repair(request) => boxed(repair.serve(core, sender, request)),
            _ => return replica.start(envelope, timeout),
        })
    }
}
