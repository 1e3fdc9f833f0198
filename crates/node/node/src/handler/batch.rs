//! Serves the requests about records that have arrived together from one peer.
//!
//! The sender is checked and the clock is read once for the batch. A read from memory gets its response at once. The
//! merges and the proposals of Paxos are applied in order, and then wait for one position of the commit log. Any other
//! request has a future of its own, so that it delays none of its neighbours.

use crate::observability::metrics::RequestMetrics;
use bytes::Bytes;
use dunlin_cluster::Membership;
use dunlin_peers::message::properties::RequestClass;
use dunlin_peers::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_query::limits::quota::Quota;
use dunlin_replication::replica::dispatcher::Dispatcher;
use dunlin_replication::replica::started::{MergeBatch, StartedRequest};
use dunlin_transport::batch::{BatchedCall, CallBatch};
use dunlin_transport::{Incoming, Lane};
use dunlin_types::runtime::{BoxFuture, boxed, boxed_in_place};
use dunlin_types::{MonoTime, NotReadyReason};
use parking_lot::Mutex;
use std::sync::Arc;

/// Retry delay suggested to a caller that was rejected as overloaded.
const RETRY_AFTER_MS: u32 = 50;

/// The requests that a worker is serving, and its part of the node's limit.
pub(super) struct RequestsInFlight {
    pub count: usize,
    pub quota: Quota,
}

/// The components that serve the requests of one worker.
#[repr(align(128))]
pub(super) struct RequestServer {
    pub membership: Arc<Membership>,
    pub dispatcher: Dispatcher,
    pub in_flight: Arc<Mutex<RequestsInFlight>>,
    pub metrics: Arc<RequestMetrics>,
}

/// Admitted requests that get their responses at the same time. They count as in flight until this is dropped.
struct Admitted {
    server: Arc<RequestServer>,
    calls: usize,
    lane: Lane,
    started: MonoTime,
    /// Whether background work must yield to them.
    is_load: bool,
}

impl RequestServer {
    /// Serves a batch. Returns the number of its calls, and of those that were rejected as overloaded.
    pub(super) fn serve(self: &Arc<Self>, batch: &mut dyn CallBatch) -> (u64, u64) {
        let lane = batch.caller().lane;
        let core = self.dispatcher.replica.coordinator().core();
        let started = core.runtime.mono();
        let is_load = lane == Lane::Request;
        let admitted = |calls| Admitted { server: Arc::clone(self), calls, lane, started, is_load };
        // Invariant R1: no record is exchanged before both nodes have checked for a rollback.
        let is_verified = self.membership.gate().is_sender_verified(&batch.caller().peer_name);

        let views = &core.views;
        let mut view = views.load();
        let (mut calls, mut overloaded, mut ended) = (0, 0, 0);
        // One for each durability, so that no buffered write waits for the fsync of another.
        let mut merges: [Option<MergeBatch>; 2] = [None, None];
        while let Some(call) = batch.next_call() {
            calls += 1;
            if !self.try_admit() {
                overloaded += 1;
                let rejection = ReplicaRejection::Overloaded { retry_after_ms: RETRY_AFTER_MS };
                batch.respond(call.id, ReplicaResponse::Rejected(rejection).encode());
                continue;
            }

            views.renew(&mut view);
            let progress = match is_verified.then(|| self.dispatcher.start(&view, &call.body, call.timeout)) {
                Some(Some(StartedRequest::Logged(wait, merge))) => {
                    MergeBatch::add(&mut merges[wait.durability() as usize], call.id, wait, merge);
                    continue;
                }
                Some(Some(StartedRequest::Ended(response))) => match response.encode() {
                    response if Dispatcher::is_small(&response) => {
                        batch.respond(call.id, response);
                        self.release(1);
                        ended += 1;
                        continue;
                    }
                    response => CallProgress::Executed(response),
                },
                Some(Some(StartedRequest::Waiting(response))) => CallProgress::Started(response),
                Some(None) => CallProgress::Verified,
                None => CallProgress::Arrived,
            };
            admitted(1).serve_alone(batch, call, progress);
        }

        self.record_latency(lane, started, ended, is_load);
        for merges in merges.into_iter().flatten() {
            admitted(merges.count()).finish_merges(batch, merges);
        }
        (calls, overloaded)
    }

    /// Counts a request as in flight. Returns `false` if the limit is reached.
    fn try_admit(&self) -> bool {
        let RequestsInFlight { count, quota } = &mut *self.in_flight.lock();
        let has_room = quota.has_room(*count);
        *count += usize::from(has_room);
        has_room
    }

    fn release(&self, calls: usize) {
        let RequestsInFlight { count, quota } = &mut *self.in_flight.lock();
        *count -= calls;
        quota.release(*count);
    }

    /// Records the latency of requests that have just ended.
    fn record_latency(&self, lane: Lane, started: MonoTime, calls: usize, is_load: bool) {
        if calls == 0 {
            return;
        }
        let core = self.dispatcher.replica.coordinator().core();
        let now = core.runtime.mono();
        let calls = u32::try_from(calls).expect("a batch is small");
        self.metrics.replica_requests(lane, now.since(started), calls);
        if is_load {
            core.foreground.record_latency(now, now.since(started), calls);
        }
    }
}

/// The step that a call has reached when it gets a future of its own.
enum CallProgress {
    /// Its sender has yet to be verified.
    Arrived,
    Verified,
    Started(BoxFuture<'static, ReplicaResponse>),
    /// Its response has yet to reserve its memory.
    Executed(Bytes),
}

impl Admitted {
    fn finish_merges(self, batch: &mut dyn CallBatch, merges: MergeBatch) {
        let calls = self.calls;
        let finish = || async move {
            let responses = self.server.dispatcher.replica.finish_merges(merges).await;
            self.end();
            responses
        };
        batch.respond_later(calls, boxed_in_place(finish));
    }

    fn serve_alone(mut self, batch: &mut dyn CallBatch, call: BatchedCall, progress: CallProgress) {
        let id = call.id;
        let call = batch.caller().incoming(call);
        batch.start(boxed_in_place(|| async move {
            let response = self.respond(&call, progress).await;
            self.end();
            [(id, response)].into()
        }));
    }

    async fn respond(&mut self, call: &Incoming, progress: CallProgress) -> Bytes {
        let RequestServer { membership, dispatcher, .. } = &*self.server;
        let response = match progress {
            CallProgress::Arrived if !boxed(membership.gate().verify_sender(call)).await => {
                self.is_load = false;
                return ReplicaResponse::Rejected(ReplicaRejection::NotServing(NotReadyReason::Starting))
                    .encode();
            }
            CallProgress::Arrived | CallProgress::Verified => {
                let envelope = Dispatcher::decode(call);
                self.is_load = envelope.as_ref().is_some_and(|sent| is_client_load(call.lane, &sent.request));
                dispatcher.serve(envelope, call.timeout).await
            }
            CallProgress::Started(response) => response.await.encode(),
            CallProgress::Executed(response) => response,
        };
        dispatcher.reserve_response(call, response).await
    }

    fn end(self) {
        self.server.record_latency(self.lane, self.started, self.calls, self.is_load);
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.server.release(self.calls);
    }
}

/// Returns whether background work must yield to a request.
fn is_client_load(lane: Lane, request: &ReplicaRequest) -> bool {
    lane == Lane::Request && request.properties().class != RequestClass::Probe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pings_and_bulk_requests_are_not_client_load() {
        let request = ReplicaRequest::Traced(Bytes::new());
        assert!(is_client_load(Lane::Request, &request));
        assert!(!is_client_load(Lane::Bulk, &request));
        assert!(!is_client_load(Lane::Request, &ReplicaRequest::Ping));
    }
}
