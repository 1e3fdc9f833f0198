//! Traffic gate: blocks replica traffic to and from a peer until the rollback detection handshake
//! ([`super::detector`]) has completed.
//!
//! A node whose data directory was rolled back therefore never reads from, responds to, repairs or delivers
//! hints to a peer that has seen its newer state. The cost is one round trip per peer after startup, and no
//! third node is involved.

use super::VerifiedPeers;
use super::detector::RollbackDetector;
use crate::membership::shared::MembershipCore;
use crate::membership::state::MembershipState;
use arc_swap::ArcSwap;
use bytes::Bytes;
use dunlin_gossip::{GossipPeer, key};
use dunlin_transport::{Handler, Incoming, Lane, PendingResponse, Transport, TransportError};
use dunlin_types::HostId;
use dunlin_types::runtime::{self, spawn_detached};
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A running check that a peer was not rolled back; resolves to the peer's host id if it passed.
type PendingHandshake = Shared<oneshot::Receiver<Option<HostId>>>;

/// Blocks replica traffic with a peer until a handshake has shown that neither node was rolled back.
pub struct TrafficGate {
    core: Arc<MembershipCore>,
    rollback: Arc<RollbackDetector>,
    /// Rollback detection handshakes in progress, by peer address.
    handshakes: Mutex<BTreeMap<SocketAddr, PendingHandshake>>,
}

impl TrafficGate {
    pub(crate) fn new(core: &Arc<MembershipCore>, rollback: &Arc<RollbackDetector>) -> Arc<TrafficGate> {
        Arc::new(TrafficGate { core: core.clone(), rollback: rollback.clone(), handshakes: Mutex::default() })
    }

    /// Wraps the replication transport so that requests to a peer wait until both nodes have checked that neither
    /// was rolled back.
    #[inline]
    pub fn gated(self: &Arc<Self>, inner: Arc<dyn Transport>) -> Arc<dyn Transport> {
        Arc::new(GatedTransport { inner, gate: Arc::downgrade(self), verified: self.core.verified.clone() })
    }

    /// Returns whether the peer named `name` has already passed the handshake, so that its requests may be served.
    /// If not, call [`TrafficGate::verify_sender`].
    #[inline]
    pub fn is_sender_verified(&self, name: &Arc<str>) -> bool {
        self.core.verified.names.load().contains(name) || self.is_name_verified(name)
    }

    fn is_name_verified(&self, name: &Arc<str>) -> bool {
        let state = self.core.state.lock();
        let is_verified =
            peer_by_name(&state, name).is_some_and(|peer| state.rollback.is_verified(peer.host));
        if is_verified {
            // Cache it while holding the state lock. `update_state` clears the cache under that lock, so an
            // outdated entry cannot be added after the clearing.
            insert(&self.core.verified.names, name.clone());
        }
        is_verified || state.chain.is_none()
    }

    /// Checks with the sender of a request that neither node was rolled back. Returns whether the request may be
    /// served.
    pub async fn verify_sender(self: &Arc<Self>, incoming: &Incoming) -> bool {
        let name = &incoming.peer_name;
        let address = {
            let state = self.core.state.lock();
            let member =
                || state.members().find(|member| *member.name == **name).map(|member| member.internode);
            peer_by_name(&state, name).and_then(|peer| peer.state.address).or_else(member)
        };
        let handshake = self.start_handshake(address.unwrap_or(incoming.peer_addr));
        let peer = runtime::timeout(&*self.core.runtime, incoming.timeout, handshake).await;
        // A node that has left may be missing from gossip, so its name cannot be looked up.
        let has_left = |host| {
            let state = self.core.state.lock();
            state.status(host) == "left" && state.members().all(|member| *member.name != **name)
        };
        self.is_sender_verified(name) || peer.and_then(Result::ok).flatten().is_some_and(has_left)
    }

    fn is_address_verified(&self, address: SocketAddr) -> bool {
        let state = self.core.state.lock();
        let peer = state.find_peer(|peer| peer.state.address == Some(address));
        let is_verified = peer.is_some_and(|peer| state.rollback.is_verified(peer.host));
        if is_verified {
            insert(&self.core.verified.addresses, address);
        }
        is_verified
    }

    /// Starts the handshake with the node at `address`, or returns the one in progress.
    fn start_handshake(self: &Arc<Self>, address: SocketAddr) -> PendingHandshake {
        let this = Arc::clone(self);
        let task = async move {
            let verified = this.identify_and_handshake(address).await;
            this.handshakes.lock().remove(&address);
            verified
        };
        // The handshake is shared, so it runs in its own task and survives the timeout of any one caller.
        let start = || spawn_detached(&*self.core.runtime, "handshake", task).shared();
        self.handshakes.lock().entry(address).or_insert_with(start).clone()
    }

    /// Performs the handshake with the node at `address`, after a gossip exchange if its host id is unknown.
    /// Returns its host id if it passed.
    async fn identify_and_handshake(&self, address: SocketAddr) -> Option<HostId> {
        let known = {
            let state = self.core.state.lock();
            let peer = state.find_peer(|peer| peer.up && peer.state.address == Some(address));
            peer.map(|peer| peer.host)
        };
        let host = match known {
            Some(host) => host,
            None => self.core.exchange_gossip(address).await?,
        };

        // A node that has left still delivers its hints. Once gossip has removed it, there is nothing to check.
        let is_removed = {
            let state = self.core.state.lock();
            state.status(host) == "left" && state.gossip.state(host).is_none()
        };
        if is_removed {
            return Some(host);
        }
        self.rollback.handshake(host, address).await
    }

    /// Follows up a gossip exchange: starts the handshake if the peer has not passed it, or else reports this
    /// node's commit log position if that has advanced.
    pub(crate) fn report_progress(self: &Arc<Self>, peer: HostId) {
        let state = self.core.state.lock();
        let Some(address) = state.address(peer).filter(|_| !state.stopping) else { return };
        let is_report_due = state.rollback.is_report_due(peer);
        let is_verified = state.rollback.is_verified(peer);
        drop(state);
        if !is_verified {
            drop(self.start_handshake(address));
        } else if is_report_due {
            let this = Arc::clone(self);
            let task = async move { _ = this.rollback.exchange_progress(peer).await };
            drop(self.core.runtime.spawn("progress", Box::pin(task)));
        }
    }
}

/// Adds a peer to a cache of verified peers. The caller must hold the membership state lock.
fn insert<T: Ord + Clone>(cache: &ArcSwap<BTreeSet<T>>, peer: T) {
    let mut peers = BTreeSet::clone(&cache.load());
    peers.insert(peer);
    cache.store(Arc::new(peers));
}

fn peer_by_name<'a>(state: &'a MembershipState, name: &str) -> Option<&'a GossipPeer> {
    state.find_peer(|peer| peer.state.text(key::NAME) == Some(name))
}

struct GatedTransport {
    inner: Arc<dyn Transport>,
    /// Weak reference to the gate, so that requests fail once the node has stopped.
    gate: Weak<TrafficGate>,
    verified: Arc<VerifiedPeers>,
}

impl Transport for GatedTransport {
    // Compiled in the crate that calls `gated`, because release builds optimise this one only lightly.
    #[inline]
    fn call(&self, to: SocketAddr, lane: Lane, body: Bytes, timeout: Duration) -> PendingResponse {
        // Checked without upgrading the reference, whose count all workers share.
        if self.gate.strong_count() > 0 && self.verified.addresses.load().contains(&to) {
            return self.inner.call(to, lane, body, timeout);
        }

        let unreachable = |why: &str| TransportError::Unreachable(why.into());
        let Some(gate) = self.gate.upgrade() else {
            return PendingResponse::failed(unreachable("this node has stopped"));
        };
        if gate.is_address_verified(to) {
            return self.inner.call(to, lane, body, timeout);
        }

        let inner = self.inner.clone();
        let runtime = gate.core.runtime.clone();
        let handshake = gate.start_handshake(to);
        let started = runtime.mono();
        PendingResponse::new(async move {
            let verified = runtime::timeout(&*runtime, timeout, handshake).await;
            // The handshake counts against the caller's timeout.
            let left = timeout.saturating_sub(runtime.mono().since(started));
            match verified {
                Some(Ok(Some(_))) if !left.is_zero() => inner.call(to, lane, body, left).await,
                _ => {
                    Err(unreachable("the peer has not completed the check for a rolled-back data directory"))
                }
            }
        })
    }

    fn listen(&self, handler: Arc<dyn Handler>) {
        self.inner.listen(handler);
    }

    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
    }

    fn close(&self) {
        self.inner.close();
    }
}
