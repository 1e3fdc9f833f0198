//! Liveness checks based on request responses, which detect an unresponsive peer sooner than gossip does.
//!
//! If a write is forwarded to a replica that is down, its outcome is unknown and it must not be forwarded to
//! another (invariant V13). A replica that has not responded very recently is therefore pinged first: a ping may safely be
//! lost or sent to the next replica. After a missed ping no write waits for that replica; it is pinged in the
//! background until it responds.

use crate::core::ReplicationCore;
use crate::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use crate::view::peer::PeerNode;
use crate::view::{ReplicaSet, View};
use dunlin_transport::Lane;
use dunlin_types::HostId;
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// Minimum and maximum ping timeout. Between them, the timeout is [`PING_TIMEOUT_FACTOR`] times the peer's
/// smoothed latency.
const PING_TIMEOUT_MIN: Duration = Duration::from_millis(50);
const PING_TIMEOUT_MAX: Duration = Duration::from_millis(500);
const PING_TIMEOUT_FACTOR: u64 = 8;

/// Moves unresponsive replicas from the front of `order` to the back. The last candidate is not pinged,
/// because there is no alternative to it.
pub(crate) async fn order_by_liveness(
    core: &Arc<ReplicationCore>,
    view: &Arc<View>,
    replicas: &ReplicaSet,
    mut order: SmallVec<[usize; 6]>,
) -> SmallVec<[usize; 6]> {
    if order.first().is_some_and(|first| replicas.hosts[*first] != core.me()) {
        for index in &order {
            probe_in_background(core, view, replicas.hosts[*index]);
        }
    }

    for _ in 1..order.len() {
        if is_up(core, view, replicas.hosts[order[0]]).await {
            break;
        }
        order.rotate_left(1);
    }
    order
}

/// Pings an unresponsive peer in the background, at a limited rate.
pub fn probe_in_background(core: &Arc<ReplicationCore>, view: &Arc<View>, host: HostId) {
    let Some(peer) = view.peers.get(&host).filter(|peer| peer.health.is_unresponsive()) else { return };
    if peer.health.try_start_probe(core.runtime.mono()) {
        let shared = Arc::clone(core);
        let view = Arc::clone(view);
        let peer = Arc::clone(peer);
        let probe = async move { _ = ping(&shared, &view, &peer).await };
        drop(core.runtime.spawn("liveness", Box::pin(probe)));
    }
}

async fn is_up(core: &ReplicationCore, view: &View, host: HostId) -> bool {
    let Some(peer) = view.peers.get(&host).filter(|_| host != core.me()) else {
        return host == core.me();
    };
    let now = core.runtime.mono();
    if peer.health.is_fresh(now) {
        return true;
    }
    !peer.health.is_unresponsive() && ping(core, view, peer).await
}

async fn ping(core: &ReplicationCore, view: &View, peer: &PeerNode) -> bool {
    let wait = Duration::from_nanos(peer.health.latency.nanos().saturating_mul(PING_TIMEOUT_FACTOR));
    let body = view.encode(ReplicaRequest::Ping);
    match core.call(peer, Lane::Request, body, wait.clamp(PING_TIMEOUT_MIN, PING_TIMEOUT_MAX)).await {
        Ok(ReplicaResponse::Rejected(ReplicaRejection::NotServing(_))) => false,
        Ok(_) => true,
        Err(_) => {
            peer.health.record_timeout(core.runtime.mono());
            core.runtime.event("replica_ping_failed", peer.host.short(), 0);
            false
        }
    }
}
