//! Pings, which detect a silent peer sooner than gossip does.
//!
//! If a write is forwarded to a replica that is down, its outcome is unknown and it must not be forwarded to
//! another (invariant V13). A replica that has not responded very recently is therefore pinged first: a ping may safely be
//! hedged. A slow peer is pinged in the background, so that no request has to find out whether it is still silent.

use super::calls::ReplicaCalls;
use dunlin_peers::core::{ReplicationCore, decode_response};
use dunlin_peers::mask::Mask;
use dunlin_peers::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::hedge::{HedgedOperation, Responsiveness};
use dunlin_peers::view::peer::PeerNode;
use dunlin_peers::view::{ReplicaSet, View};
use dunlin_transport::Lane;
use dunlin_types::runtime::{BoxFuture, boxed, timeout};
use dunlin_types::{HostId, MonoTime};
use std::sync::Arc;
use std::time::Duration;

/// Minimum interval between one worker's background pings of a slow peer.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Outstanding pings, each with the position of its replica.
pub(crate) type Pings<'a> = ReplicaCalls<BoxFuture<'a, (usize, PingResult)>>;

/// Returns the position in `order` of the first replica that is known to be up, or else responds to a ping. The next
/// one is tried after each hedge delay. If none that serves has responded by then, fails with the outstanding pings.
pub(crate) async fn first_responsive<'a>(
    core: &'a ReplicationCore,
    view: &'a View,
    replicas: &ReplicaSet,
    order: &[usize],
    deadline: MonoTime,
) -> Result<usize, Pings<'a>> {
    let host_at = |position: usize| replicas.hosts[order[position]];
    let mut pings = Pings::default();
    let mut late = Mask::EMPTY;
    let mut chosen = None;

    for position in 0..order.len() {
        let Some(peer) = view.peers.get(&host_at(position)) else { continue };
        let now = core.runtime.mono();
        if peer.host == view.me || peer.health.is_fresh(now) {
            chosen = Some(position);
            break;
        }

        let left = deadline.since(now);
        pings.push(boxed(async move { (position, ping(core, view, peer, left).await) }));
        let delay = core.hedge_delay(view, peer.host, HedgedOperation::Read);
        match timeout(&*core.runtime, delay.min(left / 4), pings.next()).await.flatten() {
            Some((position, PingResult::Healthy)) => {
                chosen = Some(position);
                break;
            }
            Some((position, PingResult::SlowDisk)) => chosen = chosen.or(Some(position)),
            None if delay <= left / 4 => late.insert(position),
            Some(_) | None => {}
        }
    }

    // A late response still shows that its sender is the best choice.
    for position in late.indexes().filter(|position| Some(*position) != chosen) {
        core.record_slow(view, host_at(position));
        core.runtime.event("replica_ping_failed", host_at(position).short(), 0);
    }
    chosen.ok_or(pings)
}

/// Returns the position of a replica that serves, and responds within `wait` to one of the outstanding `pings`.
pub(crate) async fn await_late_response(
    core: &ReplicationCore,
    mut pings: Pings<'_>,
    wait: Duration,
) -> Option<usize> {
    let first = async {
        loop {
            if let (position, PingResult::Healthy | PingResult::SlowDisk) = pings.next().await? {
                return Some(position);
            }
        }
    };
    timeout(&*core.runtime, wait, first).await.flatten()
}

/// Returns the [responsiveness](ReplicationCore::responsiveness) of a live node, and keeps that of a slow one current.
#[inline]
pub fn check_responsiveness(
    core: &Arc<ReplicationCore>,
    view: &Arc<View>,
    host: HostId,
    now: MonoTime,
) -> Responsiveness {
    check_proximity(core, view, host, now).responsiveness
}

/// The properties of a node that decide how suitable it is for a request.
pub(crate) struct Proximity {
    /// Whether it is in another data centre.
    pub is_far: bool,
    /// Its smoothed latency in nanoseconds.
    pub latency: u64,
    pub responsiveness: Responsiveness,
}

/// Like [`check_responsiveness`], and also returns the node's latency and whether it is in another data centre.
#[inline]
pub(crate) fn check_proximity(
    core: &Arc<ReplicationCore>,
    view: &Arc<View>,
    host: HostId,
    now: MonoTime,
) -> Proximity {
    let Some(peer) = view.peers.get(&host) else {
        return Proximity { is_far: true, latency: u64::MAX, responsiveness: Responsiveness::Silent };
    };
    let responsiveness = core.responsiveness_of(view, peer, now);
    if responsiveness != Responsiveness::Normal {
        probe_in_background(core, view, host, PROBE_INTERVAL);
    }
    Proximity { is_far: view.is_far(peer), latency: peer.health.latency.nanos(), responsiveness }
}

/// Pings a peer, unless this worker has done so within `interval`, and records it as slow if it exceeds the hedge delay.
pub fn probe_in_background(core: &Arc<ReplicationCore>, view: &Arc<View>, host: HostId, interval: Duration) {
    let Some(peer) = view.peers.get(&host).filter(|_| host != view.me) else { return };
    if !peer.health.try_start_probe(core.runtime.mono(), interval) {
        return;
    }

    let shared = Arc::clone(core);
    let view = Arc::clone(view);
    let probe = async move {
        let delay = shared.hedge_delay(&view, host, HedgedOperation::Read);
        if ping(&shared, &view, &view.peers[&host], delay).await == PingResult::NoResponse {
            shared.record_slow(&view, host);
        }
    };
    drop(core.runtime.spawn("liveness", Box::pin(probe)));
}

/// State of a peer, as a ping has found it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PingResult {
    Healthy,
    SlowDisk,
    NotServing,
    NoResponse,
}

async fn ping(core: &ReplicationCore, view: &View, peer: &PeerNode, wait: Duration) -> PingResult {
    let sent = core.runtime.mono();
    let call = core.transport.call(peer.address, Lane::Request, view.encode(ReplicaRequest::Ping), wait);
    let Ok(response) = decode_response(call.await) else { return PingResult::NoResponse };

    let now = core.runtime.mono();
    peer.health.record_call(now, now.since(sent), true);
    peer.center.observe(HedgedOperation::Read, now.since(sent));
    match response {
        ReplicaResponse::Rejected(ReplicaRejection::NotServing(_)) => PingResult::NotServing,
        ReplicaResponse::Pong { is_disk_slow: true } => {
            peer.slow.record_report(now);
            PingResult::SlowDisk
        }
        _ => PingResult::Healthy,
    }
}
