//! Dispatches requests from other nodes to membership or replication, according to their traffic class
//! (lane). Requests about records go to the replica, the acceptor, the proposer, `WATCH`, repair, streaming or the
//! snapshots.

use crate::maintenance::{reset, restore};
use crate::observability::metrics::RequestMetrics;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use dunlin_cas::{Proposer, acceptor};
use dunlin_cluster::Membership;
use dunlin_cluster::message::{MembershipMessage, MembershipRejection};
use dunlin_local_replica::StoreHandle;
use dunlin_query::limits::quota::Quota;
use dunlin_repair::streaming::source;
use dunlin_repair::{Repairer, Responder};
use dunlin_replication::core::ReplicationCore;
use dunlin_replication::message::hints::BatchLogRequest;
use dunlin_replication::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_replication::replica::{Replica, StartedRequest};
use dunlin_replication::trace;
use dunlin_transport::{Handler, Incoming, Lane};
use dunlin_types::NotReadyReason;
use dunlin_types::runtime::{BoxFuture, SharedRuntime, boxed, boxed_in_place};
use dunlin_watch::WatchReplica;
use futures::FutureExt;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Maximum wait for in-flight requests at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks for in-flight requests at shutdown.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Retry delay suggested to a caller that was rejected as overloaded.
const RETRY_AFTER_MS: u32 = 50;
/// Time for which the commit log must have stalled before the writes of peers are rejected.
const REJECT_WRITES_AFTER: Duration = Duration::from_secs(10);

/// Counters of incoming internode requests, exported as metrics.
#[derive(Debug, Default)]
pub struct HandlerStats {
    /// Requests received in the `Gossip` traffic class.
    pub gossip: AtomicU64,
    /// Requests received in the `Request` traffic class.
    pub requests: AtomicU64,
    /// Requests received in the `Bulk` traffic class.
    pub bulk: AtomicU64,
    /// Requests rejected because the concurrency limit was reached.
    pub overloaded: AtomicU64,
}

#[repr(align(128))]
struct HandlerTargets {
    membership: Arc<Membership>,
    dispatcher: Dispatcher,
}

/// The requests that a worker is serving, and its part of the node's limit.
struct RequestsInFlight {
    count: usize,
    quota: Quota,
}

/// A worker's receiver of requests from other nodes: passes each to membership or replication until the node
/// stops.
#[repr(align(128))]
pub struct NodeHandler {
    /// The components that serve the requests. Cleared at shutdown so that they can be freed, because the
    /// transport never drops its handler.
    targets: ArcSwapOption<HandlerTargets>,
    in_flight: Mutex<RequestsInFlight>,
    runtime: SharedRuntime,
    metrics: Arc<RequestMetrics>,
    /// Request counters.
    pub stats: HandlerStats,
}

impl NodeHandler {
    /// Creates a handler that runs as many requests concurrently as `quota` allows. Gossip is exempt from the
    /// limit.
    pub(crate) fn new(
        membership: Arc<Membership>,
        dispatcher: Dispatcher,
        quota: Quota,
        runtime: SharedRuntime,
        metrics: Arc<RequestMetrics>,
    ) -> NodeHandler {
        NodeHandler {
            targets: ArcSwapOption::from_pointee(HandlerTargets { membership, dispatcher }),
            in_flight: Mutex::new(RequestsInFlight { count: 0, quota }),
            runtime,
            metrics,
            stats: HandlerStats::default(),
        }
    }

    /// Returns the number of requests that the handler is serving, without gossip.
    pub fn in_flight(&self) -> usize {
        self.in_flight.lock().count
    }

    /// Counts a request as in flight until the result is dropped. Returns `None` if the limit is reached.
    fn try_admit(&self) -> Option<impl Drop> {
        let release = |in_flight: &Mutex<RequestsInFlight>| {
            let RequestsInFlight { count, quota } = &mut *in_flight.lock();
            *count -= 1;
            quota.release(*count);
        };
        let RequestsInFlight { count, quota } = &mut *self.in_flight.lock();
        quota.has_room(*count).then(|| {
            *count += 1;
            scopeguard::guard(&self.in_flight, release)
        })
    }

    /// Stops the handler; all later requests are rejected.
    pub fn stop(&self) {
        self.targets.store(None);
    }

    /// Waits up to one second for the in-flight requests of all `handlers` to finish. Otherwise a node that
    /// forwarded a write to this one would not learn its outcome.
    pub async fn wait_idle(runtime: &SharedRuntime, handlers: &[&NodeHandler]) {
        let started = runtime.mono();
        while handlers.iter().any(|handler| handler.in_flight() > 0)
            && runtime.mono().since(started) < DRAIN_TIMEOUT
        {
            runtime.sleep(DRAIN_POLL_INTERVAL).await;
        }
        // Give the last responses time to be sent.
        runtime.sleep(DRAIN_POLL_INTERVAL).await;
    }
}

/// Builds the response to gossip and membership requests that arrive during shutdown.
fn shutdown_response() -> Bytes {
    let reason = "the node is shutting down".to_owned();
    let cluster_name = String::new();
    MembershipMessage::Rejected(MembershipRejection { reason, cluster: None, cluster_name }).encode()
}

impl Handler for NodeHandler {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        let counter = match incoming.lane {
            Lane::Gossip => &self.stats.gossip,
            Lane::Request => &self.stats.requests,
            Lane::Bulk => &self.stats.bulk,
        };
        counter.fetch_add(1, Ordering::Relaxed);

        let Some(parts) = self.targets.load_full() else {
            return Box::pin(std::future::ready(match incoming.lane {
                Lane::Gossip => shutdown_response(),
                _ => {
                    ReplicaResponse::Rejected(ReplicaRejection::NotServing(NotReadyReason::Draining)).encode()
                }
            }));
        };

        // Gossip bypasses the limit, so that an overloaded node is not marked down.
        if incoming.lane == Lane::Gossip {
            return Box::pin(async move { parts.membership.handle(&incoming).await });
        }

        boxed_in_place(|| async move {
            let Some(_permit) = self.try_admit() else {
                self.stats.overloaded.fetch_add(1, Ordering::Relaxed);
                return ReplicaResponse::Rejected(ReplicaRejection::Overloaded {
                    retry_after_ms: RETRY_AFTER_MS,
                })
                .encode();
            };

            // Invariant R1: no record is exchanged before both nodes have checked for a rollback.
            if !parts.membership.gate().is_sender_verified(&incoming.peer_name)
                && !boxed(parts.membership.gate().verify_sender(&incoming)).await
            {
                return ReplicaResponse::Rejected(ReplicaRejection::NotServing(NotReadyReason::Starting))
                    .encode();
            }

            let lane = incoming.lane;
            let started = self.runtime.mono();
            let is_load = AtomicBool::new(false);
            let dispatcher = &parts.dispatcher;
            let call = &incoming;
            let is_load = &is_load;
            let response = dispatcher.replica.respond(call, move || dispatcher.serve(call, is_load)).await;

            let now = self.runtime.mono();
            self.metrics.replica_request(lane, now.since(started));
            if is_load.load(Ordering::Relaxed) {
                parts.dispatcher.core.foreground.record_latency(now, now.since(started));
            }
            response
        })
    }
}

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
    /// Decodes and executes a call from another node, and returns the encoded response. Never panics on
    /// malformed input. Sets `is_load` if the call is client load.
    async fn serve(&self, incoming: &Incoming, is_load: &AtomicBool) -> Bytes {
        let timeout = incoming.timeout;
        let classify = move |envelope: &Envelope| {
            is_load.store(is_client_load(incoming.lane, &envelope.request), Ordering::Relaxed);
        };
        let started = match Envelope::decode(&incoming.body).inspect(classify) {
            Ok(Envelope { request: ReplicaRequest::Traced(inner), .. }) => {
                let handle = move |envelope| self.handle(envelope, timeout);
                StartedRequest::Other(boxed(
                    trace::serve(&self.core.runtime, self.core.me(), inner, handle).map(Ok),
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
        let Dispatcher { core, replica, proposer, watch, repair, repairer, store, restore, reset } = self;
        let sender = (envelope.from, envelope.fence);

        // Until the stall has far outlasted its timeout, a write waits: the disk may only be slow, and the consistency
        // level may need this replica.
        let stalled_for = store.log_wait();
        if stalled_for >= REJECT_WRITES_AFTER
            && stalled_for / 2 >= timeout.min(core.time.bounds.timeout)
            && is_write(&envelope.request)
        {
            return StartedRequest::Rejected(ReplicaRejection::NotServing(NotReadyReason::DiskStalled));
        }

        StartedRequest::Other(match envelope.request {
            ReplicaRequest::Paxos(request) => boxed(async move {
                replica.check_voting(sender.1, request.at.table, request.at.token)?;
                let vote =
                    acceptor::serve(core, sender, &request, core.runtime.mono().after(timeout)).await?;
                Ok(ReplicaResponse::Paxos(Box::new(vote)))
            }),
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
            _ => return replica.start(envelope, timeout),
        })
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

/// Returns whether background work must yield to a request. A topology change sends pings, which must not throttle its
/// own streaming as if clients were active.
fn is_client_load(lane: Lane, request: &ReplicaRequest) -> bool {
    lane == Lane::Request && !matches!(request, ReplicaRequest::Ping)
}

#[cfg(feature = "testing")]
impl NodeHandler {
    /// Returns the number of additional requests that the handler can accept now.
    pub fn available_permits(&self) -> usize {
        let in_flight = self.in_flight.lock();
        in_flight.quota.capacity().saturating_sub(in_flight.count)
    }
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
