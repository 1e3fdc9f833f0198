//! Dispatches requests from other nodes to membership or replication, according to their traffic class (lane).

mod batch;
pub(crate) mod receivers;

use crate::observability::metrics::RequestMetrics;
use arc_swap::ArcSwapOption;
use batch::{RequestServer, RequestsInFlight};
use bytes::Bytes;
use dunlin_cluster::Membership;
use dunlin_cluster::message::{MembershipMessage, MembershipRejection};
use dunlin_peers::message::{ReplicaRejection, ReplicaResponse};
use dunlin_query::limits::quota::Quota;
use dunlin_replication::replica::dispatcher::Dispatcher;
use dunlin_transport::batch::{CallBatch, serve_as_batch, serve_each};
use dunlin_transport::{Handler, Incoming, Lane};
use dunlin_types::NotReadyReason;
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Maximum wait for in-flight requests at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks for in-flight requests at shutdown.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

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

/// A worker's receiver of requests from other nodes: passes each to membership or replication until the node
/// stops.
#[repr(align(128))]
pub struct NodeHandler {
    /// Cleared at shutdown so that its components can be freed, because the transport never drops its handler.
    server: ArcSwapOption<RequestServer>,
    in_flight: Arc<Mutex<RequestsInFlight>>,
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
        metrics: Arc<RequestMetrics>,
    ) -> NodeHandler {
        let in_flight = Arc::new(Mutex::new(RequestsInFlight { count: 0, quota }));
        let server = RequestServer { membership, dispatcher, in_flight: in_flight.clone(), metrics };
        NodeHandler { server: ArcSwapOption::from_pointee(server), in_flight, stats: HandlerStats::default() }
    }

    /// Returns the number of requests that the handler is serving, without gossip.
    pub fn in_flight(&self) -> usize {
        self.in_flight.lock().count
    }

    /// Stops the handler; all later requests are rejected.
    pub fn stop(&self) {
        self.server.store(None);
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

/// Builds the response to a request that arrives during shutdown.
fn shutdown_response(lane: Lane) -> Bytes {
    if lane != Lane::Gossip {
        return ReplicaResponse::Rejected(ReplicaRejection::NotServing(NotReadyReason::Draining)).encode();
    }
    let reason = "the node is shutting down".to_owned();
    let cluster_name = String::new();
    MembershipMessage::Rejected(MembershipRejection { reason, cluster: None, cluster_name }).encode()
}

impl Handler for NodeHandler {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        Box::pin(serve_as_batch(incoming, |batch| self.handle_batch(batch)))
    }

    fn handle_batch(self: Arc<Self>, batch: &mut dyn CallBatch) {
        let lane = batch.caller().lane;
        let received = match lane {
            Lane::Gossip => &self.stats.gossip,
            Lane::Request => &self.stats.requests,
            Lane::Bulk => &self.stats.bulk,
        };

        match self.server.load_full() {
            Some(server) if lane != Lane::Gossip => {
                let (calls, overloaded) = server.serve(batch);
                received.fetch_add(calls, Ordering::Relaxed);
                self.stats.overloaded.fetch_add(overloaded, Ordering::Relaxed);
            }
            // Gossip bypasses the limit, so that an overloaded node is not marked down.
            server => serve_each(batch, |incoming| {
                received.fetch_add(1, Ordering::Relaxed);
                let server = server.clone();
                async move {
                    let Some(server) = server else { return shutdown_response(lane) };
                    server.membership.handle(&incoming).await
                }
            }),
        }
    }
}

#[cfg(feature = "testing")]
impl NodeHandler {
    /// Returns the number of additional requests that the handler can accept now.
    pub fn available_permits(&self) -> usize {
        let in_flight = self.in_flight.lock();
        in_flight.quota.capacity().saturating_sub(in_flight.count)
    }
}
