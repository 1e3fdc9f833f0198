//! State that the tasks of a transport share: for each peer that it calls, the connection, the calls in flight and
//! the unsent frames.

use super::calls::{CallTable, EndedCalls, LargeRequest};
use super::endpoint::jittered;
use super::frame::FrameBatch;
use super::log_limiter::PeerLogLimiter;
use super::runtime::TransportSpawner;
use super::stats::{PeerStats, TransportCounters};
use super::traffic::PeerTraffic;
use crate::interface::Handler;
use crate::response::{CallOutcome, ResponseSlots, TaggedObserver, TransportError};
use crate::tls::TlsIdentity;
use dunlin_types::Backoff;
use parking_lot::Mutex;
use quinn::Connection;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Number of tracked peers at which idle ones are evicted.
const PEERS_MAX: usize = 4096;
/// Backoff between connection attempts. Jitter shortens each delay by up to half.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_secs(2) };

/// Outgoing connection and call state for one peer address.
pub(super) struct OutboundPeer {
    pub(super) addr: SocketAddr,
    pub(super) state: Mutex<OutboundState>,
    /// Notifiers that wake the task writing to each traffic class's stream, indexed by [`Lane`](crate::Lane).
    pub(super) wake: [Notify; 3],
    /// The transport's [count of calls](TransportShared::in_flight).
    in_flight: Arc<AtomicUsize>,
}

pub(super) struct OutboundState {
    pub(super) link: OutboundLink,
    /// Node name in the certificate of the current or last connection.
    pub(super) name: Option<Arc<str>>,
    /// Traffic with the node `name`.
    pub(super) traffic: Arc<PeerTraffic>,
    pub(super) calls: CallTable,
    pub(super) unsent: [FrameBatch; 3],
    /// Large messages waiting for the connection to be established.
    pub(super) large: Vec<LargeRequest>,
    pub(super) last_used: Instant,
    /// Number of consecutive failed connection attempts.
    pub(super) failures: u32,
    pub(super) last_failure: Option<String>,
}

pub(super) enum OutboundLink {
    Idle { retry_at: Option<Instant>, last_attempt: Option<Instant> },
    Connecting,
    Up(Connection),
}

impl OutboundPeer {
    pub fn new(addr: SocketAddr, in_flight: Arc<AtomicUsize>) -> OutboundPeer {
        let state = OutboundState {
            link: OutboundLink::Idle { retry_at: None, last_attempt: None },
            name: None,
            traffic: Arc::default(),
            calls: CallTable::default(),
            unsent: Default::default(),
            large: Vec::new(),
            last_used: Instant::now(),
            failures: 0,
            last_failure: None,
        };
        OutboundPeer { addr, state: Mutex::new(state), wake: Default::default(), in_flight }
    }

    /// Returns whether the peer has no connection and no calls, so that it can be evicted.
    pub fn is_idle(&self) -> bool {
        let state = self.state.lock();
        matches!(state.link, OutboundLink::Idle { .. }) && state.calls.len() == 0
    }

    #[expect(clippy::cast_possible_truncation, reason = "the duration fits in 64 bits")]
    pub fn stats(&self) -> PeerStats {
        let state = self.state.lock();
        let connection = match &state.link {
            OutboundLink::Up(connection) => Some(connection),
            _ => None,
        };
        PeerStats {
            addr: self.addr,
            name: state.name.clone(),
            connected: connection.is_some(),
            calls_in_flight: state.calls.len(),
            bytes_in_flight: state.calls.bytes(),
            rtt_us: connection.map_or(0, |c| c.rtt().as_micros() as u64),
            packets_sent: connection.map_or(0, |c| c.stats().udp_tx.datagrams),
            last_failure: state.last_failure.clone(),
        }
    }
}

impl ResponseSlots for OutboundPeer {
    fn poll_outcome(&self, id: u64, context: &mut Context<'_>) -> Poll<CallOutcome> {
        self.state.lock().calls.poll(id, context.waker())
    }

    fn abandon(&self, id: u64, observer: Option<TaggedObserver>) {
        let mut ended = EndedCalls::default();
        self.state.lock().calls.abandon(id, observer, &mut ended);
        if ended.count > 0 {
            self.in_flight.fetch_sub(ended.count, Ordering::Relaxed);
        }
        ended.notify();
    }
}

impl OutboundState {
    /// Returns whether a connection is established and its peer is the node `name`.
    pub(super) fn is_connected_to(&self, name: &str) -> bool {
        matches!(self.link, OutboundLink::Up(_)) && self.name.as_deref() == Some(name)
    }

    pub(super) fn fail_all_calls(&mut self, error: &TransportError) -> EndedCalls {
        self.unsent = Default::default();
        self.large.clear();
        self.calls.fail_all(error)
    }

    /// Marks the peer as disconnected after a failed connection attempt, and delays the next attempt with
    /// exponential backoff.
    pub(super) fn back_off(&mut self, reason: &str) {
        let now = Instant::now();
        let pause = BACKOFF.delay(self.failures);
        self.failures = self.failures.saturating_add(1);
        self.last_failure = Some(reason.to_owned());
        let retry_at = Some(now + jittered(pause));
        self.link = OutboundLink::Idle { retry_at, last_attempt: Some(now) };
    }
}

/// State shared by all tasks of one transport.
pub(super) struct TransportShared {
    pub(super) endpoint: quinn::Endpoint,
    /// TLS identity used for new handshakes, shared by all endpoints of a node.
    pub(super) tls: Arc<Mutex<Arc<TlsIdentity>>>,
    pub(super) server_config: quinn::ServerConfig,
    pub(super) handler: OnceLock<Arc<dyn Handler>>,
    pub(super) peers: Mutex<BTreeMap<SocketAddr, Arc<OutboundPeer>>>,
    /// Queue of the connection attempts that have not begun.
    pub(super) dial_turn: tokio::sync::Mutex<()>,
    pub(super) traffic_by_name: Mutex<BTreeMap<String, Arc<PeerTraffic>>>,
    pub(super) counters: TransportCounters,
    /// Rate limiter for log messages about outgoing connections.
    pub(super) log_limiter: PeerLogLimiter,
    pub(super) runtime: TransportSpawner,
    pub(super) closed: AtomicBool,
    /// Number of calls in flight to all peers. The timeout sweeper sleeps while it is zero.
    pub(super) in_flight: Arc<AtomicUsize>,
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
        let peer = Arc::new(OutboundPeer::new(addr, self.in_flight.clone()));
        peers.insert(addr, peer.clone());
        peer
    }

    pub(super) fn traffic_of(&self, name: &str) -> Arc<PeerTraffic> {
        let mut by_name = self.traffic_by_name.lock();
        if let Some(traffic) = by_name.get(name) {
            return traffic.clone();
        }
        if by_name.len() >= PEERS_MAX {
            by_name.retain(|_, traffic| Arc::strong_count(traffic) > 1);
        }
        by_name.entry(name.to_owned()).or_default().clone()
    }

    pub(super) fn close(&self) {
        if self.closed.swap(true, Ordering::Relaxed) {
            return;
        }
        self.endpoint.close(quinn::VarInt::from_u32(0), b"closed");
        let peers = std::mem::take(&mut *self.peers.lock());
        for peer in peers.values() {
            // These calls may have been delivered, so `Unreachable` would be wrong.
            let mut ended = peer.state.lock().fail_all_calls(&TransportError::Broken);
            self.notify_callers(&mut ended);
        }
        self.sweep.notify_one();
    }

    pub(super) fn call_started(&self) {
        if self.in_flight.fetch_add(1, Ordering::Relaxed) == 0 {
            self.sweep.notify_one();
        }
    }

    /// Notifies the callers of calls that have ended, and empties `ended`.
    pub(super) fn notify_callers(&self, ended: &mut EndedCalls) {
        self.in_flight.fetch_sub(ended.count, Ordering::Relaxed);
        ended.notify();
    }
}
