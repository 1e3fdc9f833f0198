//! Whether a peer is there, by its answers to requests: sooner known than gossip takes it for down.
//!
//! A write that is handed to a replica to be made stays in doubt if that one is gone, and must not be handed to another. So who was
//! not heard from in this very moment is asked first whether it is there: that question may be lost, or asked of the next one.
//! Once it was missed, no write waits for it: it is asked beside them until it answers.

use crate::core::Core;
use crate::message::{Envelope, Refusal, Request, Response};
use crate::peer::Peer;
use crate::view::{ReplicaSet, View};
use dunlin_transport::Lane;
use dunlin_types::HostId;
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// Shortest and longest wait for the answer; between them, this many times what the peer's answers take.
const WAIT_MIN: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_millis(500);
const WAIT_FACTOR: u64 = 8;

impl Core {
    /// The same order of replicas, with those behind that are not there. The last one is not asked: there is nobody else.
    pub(crate) async fn who_is_there(
        self: &Arc<Self>,
        view: &Arc<View>,
        replicas: &ReplicaSet,
        mut order: SmallVec<[usize; 6]>,
    ) -> SmallVec<[usize; 6]> {
        if order.first().is_some_and(|first| replicas.hosts[*first] != self.me()) {
            order.iter().for_each(|index| self.look_for(view, replicas.hosts[*index]));
        }
        for _ in 1..order.len() {
            if self.is_there(view, replicas.hosts[order[0]]).await {
                break;
            }
            order.rotate_left(1);
        }
        order
    }

    /// Asks a peer that is missing, now and then, with nobody waiting.
    fn look_for(self: &Arc<Self>, view: &Arc<View>, host: HostId) {
        let Some(peer) = view.peers.get(&host).filter(|peer| peer.presence.is_missing()) else { return };
        if peer.presence.look_for(self.runtime.mono()) {
            let (core, view, peer) = (Arc::clone(self), Arc::clone(view), Arc::clone(peer));
            let ask = async move { _ = core.answers(&view, &peer).await };
            drop(self.runtime.spawn("presence", Box::pin(ask)));
        }
    }

    async fn is_there(&self, view: &View, host: HostId) -> bool {
        let Some(peer) = view.peers.get(&host).filter(|_| host != self.me()) else {
            return host == self.me();
        };
        let now = self.runtime.mono();
        if peer.presence.is_fresh(now) {
            return true;
        }
        !peer.presence.is_missing() && self.answers(view, peer).await
    }

    async fn answers(&self, view: &View, peer: &Peer) -> bool {
        let wait = Duration::from_nanos(peer.latency.nanos().saturating_mul(WAIT_FACTOR));
        let body = Envelope { from: self.me(), fence: view.fence, request: Request::AreYouThere }.encode();
        match self.call(peer, Lane::Request, body, wait.clamp(WAIT_MIN, WAIT_MAX)).await {
            Ok(Response::Refused(Refusal::NotServing(_))) => false,
            // An earlier build does not understand the question, and is there.
            Ok(_) => true,
            Err(_) => {
                peer.presence.missed(self.runtime.mono());
                self.runtime.event("replica_silent", peer.host.short(), 0);
                false
            }
        }
    }
}
