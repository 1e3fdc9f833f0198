//! Bugs planted in the handler for a worker's incoming internode requests.

use crate::bug::Bug;
use bytes::Bytes;
use dunlin_node::Node;
use dunlin_peers::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::readiness::Readiness;
use dunlin_ring::Fence;
use dunlin_storage::{Engine, ReadMode};
use dunlin_testkit::executor::SimWorld;
use dunlin_transport::{Handler, Incoming, Lane};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::time::{Nanos, SECOND};
use dunlin_types::{NotReadyReason, RecordBytes};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Time by which a worker's copy of the ring lags behind the node's, with [`Bug::ViewPerWorker`].
const VIEW_LAG: Nanos = 3 * SECOND;

/// Wraps the internode handler of a node's worker if the planted bug affects its incoming calls.
pub fn wrap(
    planted: Option<Bug>,
    world: &Arc<SimWorld>,
    node: &Node,
    worker: usize,
    inner: Arc<dyn Handler>,
) -> Arc<dyn Handler> {
    let (world, engine) = (world.clone(), Arc::downgrade(node.store.engine()));
    match planted {
        Some(Bug::FenceIgnored) => {
            Arc::new(Unfenced { inner, world, lag: Nanos::MAX, first_rejected: Mutex::default() })
        }
        Some(Bug::ViewPerWorker) if worker > 0 => {
            Arc::new(Unfenced { inner, world, lag: VIEW_LAG, first_rejected: Mutex::default() })
        }
        Some(Bug::WitnessRejects) => Arc::new(Rejecting { inner, readiness: node.readiness.clone() }),
        Some(Bug::VisibleBeforeSync) => Arc::new(Unsynced { inner, world, engine }),
        Some(Bug::ReplicaReadsOnWorker) => Arc::new(ReadsOnWorker { inner, engine }),
        _ => inner,
    }
}

/// If `incoming` is a read, performs it on the calling thread and returns the record, with whether it is
/// durable.
fn read_directly(engine: &Weak<Engine>, incoming: &Incoming) -> Option<(RecordBytes, bool)> {
    let envelope = Envelope::decode(&incoming.body).ok().filter(|_| incoming.lane == Lane::Request)?;
    let (ReplicaRequest::Read(read), engine) = (envelope.request, engine.upgrade()?) else { return None };
    if read.slice.is_some() {
        return None;
    }
    let found = engine.read(read.at.borrowed(), ReadMode::Blocking).ok()?;
    Some((RecordBytes::new(found.record?), found.visible_at <= engine.durable()))
}

/// Handler that responds immediately to reads that should wait for an fsync.
struct Unsynced {
    inner: Arc<dyn Handler>,
    world: Arc<SimWorld>,
    engine: Weak<Engine>,
}

impl Handler for Unsynced {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        match self.world.exempt(|| read_directly(&self.engine, &incoming)) {
            Some((record, false)) => {
                Box::pin(std::future::ready(ReplicaResponse::Record(Some(record)).encode()))
            }
            _ => self.inner.clone().handle(incoming),
        }
    }
}

/// Handler whose node fails where it should count as a witness.
struct Rejecting {
    inner: Arc<dyn Handler>,
    readiness: Arc<Readiness>,
}

impl Handler for Rejecting {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        Box::pin(async move {
            let is_request = incoming.lane == Lane::Request;
            let reply = self.inner.clone().handle(incoming).await;
            let rejects = match ReplicaResponse::decode(&reply).ok().filter(|_| is_request) {
                Some(ReplicaResponse::Rejected(ReplicaRejection::Corrupt(_))) => true,
                Some(ReplicaResponse::Paxos(_)) => {
                    self.readiness.not_ready_reason() == Some(NotReadyReason::Joining)
                }
                _ => false,
            };
            if rejects {
                ReplicaResponse::Rejected(ReplicaRejection::Failed("planted".into())).encode()
            } else {
                reply
            }
        })
    }
}

/// Handler that reads SSTables on its worker.
struct ReadsOnWorker {
    inner: Arc<dyn Handler>,
    engine: Weak<Engine>,
}

impl Handler for ReadsOnWorker {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        read_directly(&self.engine, &incoming);
        self.inner.clone().handle(incoming)
    }
}

/// Handler that serves requests with an outdated ring version as if it did not know the newer one: when the
/// real handler rejects such a request, it retries it with the current version.
struct Unfenced {
    inner: Arc<dyn Handler>,
    world: Arc<SimWorld>,
    /// Time for which each ring version is ignored.
    lag: Nanos,
    /// Time at which each ring version first caused a rejection.
    first_rejected: Mutex<BTreeMap<u64, Nanos>>,
}

impl Handler for Unfenced {
    fn handle(self: Arc<Self>, mut incoming: Incoming) -> BoxFuture<'static, Bytes> {
        Box::pin(async move {
            let reply_bytes = self.inner.clone().handle(incoming.clone()).await;
            let response =
                ReplicaResponse::decode(&reply_bytes).ok().filter(|_| incoming.lane == Lane::Request);
            let Some(ReplicaResponse::Rejected(ReplicaRejection::StaleLayout(newest))) = response else {
                return reply_bytes;
            };
            let now = self.world.now();
            if now - *self.first_rejected.lock().entry(newest.version).or_insert(now) >= self.lag {
                return reply_bytes;
            }
            let envelope =
                Envelope::decode(&incoming.body).expect("a request from a node of this build must decode");
            incoming.body = Envelope { fence: Fence { newest, read: newest.version }, ..envelope }.encode();
            self.inner.clone().handle(incoming).await
        })
    }
}
