//! State shared by the transport and all its tasks.

use super::log_limiter::PeerLogLimiter;
use super::peer_state::OutboundPeer;
use super::stats::TransportCounters;
use super::tasks::TransportSpawner;
use crate::interface::{Handler, TransportError};
use crate::tls::TlsIdentity;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// Number of tracked peers at which idle ones are evicted.
const PEERS_MAX: usize = 4096;

/// State shared by all tasks of one transport.
pub(super) struct TransportShared {
    pub(super) endpoint: quinn::Endpoint,
    /// TLS identity used for new handshakes, shared by all endpoints of a node.
    pub(super) tls: Arc<Mutex<Arc<TlsIdentity>>>,
    pub(super) server_config: quinn::ServerConfig,
    pub(super) handler: OnceLock<Arc<dyn Handler>>,
    pub(super) peers: Mutex<BTreeMap<SocketAddr, Arc<OutboundPeer>>>,
    pub(super) counters: TransportCounters,
    /// Rate limiter for log messages about outgoing connections.
    pub(super) log_limiter: PeerLogLimiter,
    pub(super) runtime: TransportSpawner,
    pub(super) closed: AtomicBool,
    /// Number of calls in flight to all peers. The timeout sweeper sleeps while it is zero.
    pub(super) in_flight: AtomicUsize,
    pub(super) sweep: Notify,
}

impl TransportShared {
    pub(super) fn peer(&self, addr: SocketAddr) -> Arc<OutboundPeer> {
        let mut peers = self.peers.lock();
        if let Some(peer) = peers.get(&addr) {
            return peer.clone();
        }
        if peers.len() >= PEERS_MAX {
            peers.retain(|_, peer| !peer.is_idle());
        }
        let peer = Arc::new(OutboundPeer::new(addr));
        peers.insert(addr, peer.clone());
        peer
    }

    pub(super) fn close(&self) {
        if self.closed.swap(true, Ordering::Relaxed) {
            return;
        }
        self.endpoint.close(quinn::VarInt::from_u32(0), b"closed");
        let peers = std::mem::take(&mut *self.peers.lock());
        for peer in peers.values() {
            // These calls may have been delivered, so `Unreachable` would be wrong.
            peer.fail_all(self, &TransportError::Broken);
        }
        self.sweep.notify_one();
    }

    pub(super) fn call_started(&self) {
        if self.in_flight.fetch_add(1, Ordering::Relaxed) == 0 {
            self.sweep.notify_one();
        }
    }

    pub(super) fn calls_ended(&self, count: usize) {
        self.in_flight.fetch_sub(count, Ordering::Relaxed);
    }
}
