//! The entrance of all requests about records: checks each against its row of the
//! [table of requests](ReplicaRequest::properties), and starts it.

use super::Replica;
use super::receivers::{ReceivedCall, Receivers, Serving};
use super::started::StartedRequest;
use crate::write::dedup::accept::Arrival;
use crate::write::siblings::CoordinateError;
use bytes::Bytes;
use dunlin_peers::load::record_memory::{KeptRecords, UNIT_BYTES};
use dunlin_peers::message::properties::{RequestClass, RequestProperties, RequestTables};
use dunlin_peers::message::{
    Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse, RequestHead, RequestKind, SiblingWrite,
    WaitLimit,
};
use dunlin_peers::store::StoreError;
use dunlin_peers::trace;
use dunlin_peers::view::View;
use dunlin_transport::codec::CodecError;
use dunlin_transport::{Incoming, Lane};
use dunlin_types::NotReadyReason;
use dunlin_types::runtime::{boxed, boxed_in_place};
use futures::{FutureExt, TryFutureExt};
use std::future::ready;
use std::time::Duration;

/// Time for which the commit log must have stalled before the writes of peers are rejected.
const REJECT_WRITES_AFTER: Duration = Duration::from_secs(10);

/// Serves the `Request` and `Bulk` lanes of one worker. Cheap to clone.
#[derive(Clone)]
pub struct Dispatcher {
    /// Receiver of reads, writes, scans and hints.
    pub replica: Replica,
    /// Receivers of all other requests.
    pub receivers: Receivers,
}

impl Dispatcher {
    /// Starts an encoded merge, read or step of Paxos whose table is known. Returns `None` for all other requests,
    /// which are [decoded](Dispatcher::decode) in a future of their own (invariant E5). `view` must be the current one.
    #[inline]
    pub fn start(&self, view: &View, body: &Bytes, timeout: Duration) -> Option<StartedRequest> {
        let replica = &self.replica;
        let head = RequestHead::decode(body).ok()?;
        let sender = head.sender;
        match head.kind() {
            RequestKind::Merge if !self.rejects_writes(timeout) => {
                let merge = head.into_merge().ok()?;
                replica
                    .unknown
                    .is_resolved(view, merge.at.table)
                    .then(|| replica.start_merge(view, sender, merge, timeout))
            }
            RequestKind::Read => {
                let read = head.into_read().ok()?;
                replica
                    .unknown
                    .is_resolved(view, read.at.table)
                    .then(|| replica.start_read(view, sender, &read, timeout))
            }
            RequestKind::Paxos if !self.rejects_writes(timeout) => {
                let step = head.into_paxos().ok()?;
                replica
                    .unknown
                    .is_resolved(view, step.at.table.paxos())
                    .then(|| (self.receivers.vote)(replica, view, sender, step, timeout))
            }
            RequestKind::Merge | RequestKind::Paxos | RequestKind::Other => None,
        }
    }

    /// Decodes a call from another node. Never panics on malformed input.
    #[inline]
    pub fn decode(incoming: &Incoming) -> Option<Envelope> {
        let log = |error: &CodecError| {
            tracing::warn!(peer = %incoming.peer_addr, %error, "failed to decode an internode request");
        };
        Envelope::decode(&incoming.body).inspect_err(log).ok()
    }

    /// Executes the result of [`Dispatcher::decode`], and returns the encoded response.
    pub async fn serve(&self, envelope: Option<Envelope>, timeout: Duration) -> Bytes {
        let core = &self.replica.core;
        let response = match envelope {
            Some(Envelope { request: ReplicaRequest::Traced(inner), .. }) => {
                let handle = move |envelope| self.handle(envelope, timeout);
                boxed(trace::serve(&core.runtime, core.me(), inner, handle)).await
            }
            Some(envelope) => self.handle(envelope, timeout).await,
            None => ReplicaResponse::Rejected(ReplicaRejection::Malformed),
        };
        response.encode()
    }

    /// Executes a request and returns the response. The sender waits for at most `timeout`.
    pub async fn handle(&self, envelope: Envelope, timeout: Duration) -> ReplicaResponse {
        let replica = &self.replica;
        let RequestProperties { class, tables, .. } = envelope.request.properties();
        if !self.knows(tables) {
            boxed(replica.unknown.resolve(&replica.core, tables.ids(), envelope.from, timeout)).await;
        }
        if class == RequestClass::Write && self.rejects_writes(timeout) {
            return ReplicaResponse::Rejected(ReplicaRejection::NotServing(NotReadyReason::DiskStalled));
        }
        replica.response_of(self.dispatch(envelope, timeout).await)
    }

    /// Passes a request to its receiver.
    #[deny(clippy::wildcard_enum_match_arm, reason = "a new request must not compile without its receiver")]
    fn dispatch(&self, Envelope { from, fence, request }: Envelope, timeout: Duration) -> Serving<'_> {
        use ReplicaRequest as Request;
        use ReplicaResponse as Response;

        let Dispatcher { replica, receivers } = self;
        let Replica { core, coordinator, ingestions, .. } = replica;
        let sender = (from, fence);
        let call = ReceivedCall { replica, sender, timeout };
        let finish = |started| -> Serving<'_> { boxed(replica.finish(started).map(Ok)) };
        let respond = |result| -> Serving<'_> { boxed(ready(result)) };

        match request {
            Request::Coordinate(write, limit) => boxed_in_place(|| pass_to_coordinator(call, write, limit)),
            Request::Merge(merge) => finish(replica.start_merge(&core.views.peek(), sender, merge, timeout)),
            Request::LookupRequestId(lookup) => {
                let found = async move { coordinator.lookup_request_id(&lookup, timeout).await };
                boxed(found.map_ok(Response::Lookup).err_into())
            }
            Request::Claim(request) => {
                let reply = async move { coordinator.vote(&request, timeout).await };
                boxed(reply.map_ok(Response::Claim).err_into())
            }
            Request::Offer(offer) => {
                let deadline = core.runtime.mono().after(timeout);
                let reply = async move { coordinator.accept(&offer, Arrival::From(sender), deadline).await };
                boxed(reply.map_ok(Response::Offer))
            }
            Request::Relay(request) => {
                let dispatcher = self.clone();
                let execute = move |envelope| async move { dispatcher.handle(envelope, timeout).await };
                boxed(replica.relay(*request, timeout, execute))
            }

            Request::Read(read) => finish(replica.start_read(&core.views.peek(), sender, &read, timeout)),
            Request::Scan(scan) => boxed(replica.scan_page(sender, scan, timeout).map_ok(Response::Page)),
            Request::ScanStep(step) => {
                boxed(replica.scan_step(sender, *step, timeout).map_ok(Response::ScanStep))
            }
            Request::IndexStep(step) => {
                boxed(replica.index_step(sender, *step, timeout).map_ok(Response::IndexStep))
            }
            Request::Watch(message) => receivers.watch.clone().receive(call, *message),

            // Invariant D10: delivery and replay take an unknown table for dropped.
            Request::Hints(_) | Request::BatchLog(_) if !self.knows(request.properties().tables) => {
                respond(Err(ReplicaRejection::UnknownTable))
            }
            Request::Hints(hints) => {
                boxed(coordinator.hints.receive(core, sender, hints).map_ok(Response::Hints))
            }
            Request::BatchLog(request) => boxed(coordinator.hints.batches.receive(core, request)),
            Request::ReadHints(read) => {
                boxed(coordinator.hints.read(core, *read, timeout).map_ok(Response::Record))
            }
            Request::PurgeHorizon(table, token) => {
                respond(Ok(Response::PurgeHorizon(core.node.ranges.horizon_at(table, token))))
            }

            Request::Paxos(step) => {
                finish((receivers.vote)(replica, &core.views.peek(), sender, *step, timeout))
            }
            Request::PaxosClose(steps) => (receivers.close_ballots)(call, steps),
            Request::Propose(request) => receivers.propose.clone().receive(call, request),

            Request::Repair(request) => receivers.repair.clone().receive(call, request),
            Request::Stream(request) => receivers.stream.clone().receive(call, *request),
            Request::Ingest(part) => {
                boxed(ingestions.receive(core, sender, *part).map_ok(|()| Response::Ingested))
            }
            Request::Snapshot(request) => boxed(core.local.snapshot(request).map(Response::Snapshot).map(Ok)),
            Request::Restore(request) => receivers.restore.clone().receive(call, *request),
            Request::Reset(step) => receivers.reset.clone().receive(call, step),

            Request::Ping => respond(replica.pong()),
            Request::TraceSession(id) => respond(Ok(Response::TraceSession(core.node.traces.get(id)))),
            // `serve` has unwrapped the request, so this trace is nested in another.
            Request::Traced(_) => respond(Err(ReplicaRejection::Malformed)),
        }
    }

    /// Returns whether each table is known either to exist or to be dropped.
    #[inline]
    fn knows(&self, tables: RequestTables<'_>) -> bool {
        let view = self.replica.core.views.peek();
        tables.ids().all(|table| self.replica.unknown.is_resolved(&view, table))
    }

    /// Returns whether the commit log has stalled for too long to accept a write. Until the stall has far outlasted its
    /// timeout, a write waits: the disk may only be slow, and the consistency level may need this replica.
    #[inline]
    fn rejects_writes(&self, timeout: Duration) -> bool {
        let core = &self.replica.core;
        let stalled_for = core.local.store.log_wait();
        stalled_for >= REJECT_WRITES_AFTER && stalled_for / 2 >= timeout.min(core.node.time.bounds.timeout)
    }

    /// Returns whether an encoded response is so small that it needs no [reservation](Dispatcher::reserve_response).
    #[inline]
    pub fn is_small(response: &Bytes) -> bool {
        response.len() <= UNIT_BYTES
    }

    /// Returns the encoded response to a call, given the result of its first execution.
    ///
    /// Invariant E7: a large response to a client's read keeps its memory reserved until it is sent. If there is too
    /// little, the response is dropped, and the read is executed again once there is enough.
    pub async fn reserve_response(&self, call: &Incoming, mut response: Bytes) -> Bytes {
        let core = &*self.replica.core;
        let mut kept = KeptRecords::default();
        while !Dispatcher::is_small(&response)
            && call.lane == Lane::Request
            && class_of(&call.body) == Some(RequestClass::Read)
        {
            kept.bytes = response.len();
            if core.node.response_memory.try_reserve(&mut kept) {
                return kept.attach_to(response);
            }
            drop(response);
            if !boxed(core.node.response_memory.wait(&mut kept, 1, &*core.runtime, call.timeout)).await {
                return self.replica.reject(StoreError::Overloaded.into()).encode();
            }
            response = boxed(self.serve(Dispatcher::decode(call), call.timeout)).await;
        }
        response
    }
}

/// Passes a forwarded write to this worker's coordinator.
async fn pass_to_coordinator(
    ReceivedCall { replica, sender, timeout }: ReceivedCall<'_>,
    write: SiblingWrite,
    limit: WaitLimit,
) -> Result<ReplicaResponse, ReplicaRejection> {
    replica.check_serving()?;
    let deadline = replica.forwarded_deadline(timeout);
    match replica.coordinator.coordinate_forwarded(&write, sender, limit, deadline).await {
        Ok(outcome) => Ok(ReplicaResponse::Coordinated(Ok(outcome))),
        Err(CoordinateError::Failed(error)) => Ok(ReplicaResponse::Coordinated(Err(error))),
        Err(CoordinateError::Rejected(rejection)) => Err(rejection),
    }
}

/// Returns the class of an encoded request or, if it is traced, of the request that it wraps.
fn class_of(body: &Bytes) -> Option<RequestClass> {
    let request = Envelope::decode(body).ok()?.request;
    if let ReplicaRequest::Traced(inner) = request {
        class_of(&inner)
    } else {
        Some(request.properties().class)
    }
}
