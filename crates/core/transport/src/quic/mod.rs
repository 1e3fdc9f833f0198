//! [`QuicTransport`]: the [`Transport`] implementation over QUIC with mutual TLS.
//!
//! One endpoint (socket) both accepts and dials connections. Each side dials and keeps its own connection for
//! its outgoing calls. On that connection every lane has one long-lived stream of frames ([`frame`]), with
//! gossip at the highest priority and bulk at the lowest, so a request costs part of a packet rather than a
//! stream. Callers append frames to their lane's buffer and wake its writer, which sends them all in one
//! write; readers process every complete frame of a read. Batching therefore increases with load.
//!
//! [`peer`] is the dialling side, [`serve`] and [`lane`] the accepting side, and [`calls`] the table of calls in flight.
//! [`dial`] establishes connections and classifies failures; [`cert_rotation`] replaces and closes
//! connections as certificates change. [`send`] compresses what goes to another data centre, and
//! [`congestion`] decides how much may be in flight.
//!
//! Everything runs on the tokio runtime on which [`QuicTransport::bind`] was called. It should be a
//! current-thread runtime, because spreading the tasks over threads reduces batching. A node uses more cores
//! by giving each worker an endpoint of its own ([`QuicTransport::bind_worker`]).

mod calls;
mod cert_rotation;
mod compression;
mod congestion;
mod dial;
mod endpoint;
mod frame;
mod lane;
mod log_limiter;
mod peer;
mod queue_limit;
mod route_change;
mod runtime;
mod send;
mod serve;
mod state;
mod stats;
mod traffic;

pub use endpoint::{QuicError, SOCKET_BUFFER_BYTES};
pub use runtime::TransportObservers;
pub use stats::{PeerStats, TransportStats};
pub use traffic::TrafficStats;

use crate::batch::Lane;
use crate::interface::{Handler, Transport};
use crate::response::{PendingResponse, TransportError};
use crate::tls::TlsIdentity;
use bytes::Bytes;
use endpoint::random_u64;
use log_limiter::PeerLogLimiter;
use parking_lot::Mutex;
use runtime::TransportSpawner;
use state::{OutboundPeer, TransportShared};
use stats::TransportCounters;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Interval between checks for timed-out calls, and thus the precision of call deadlines.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);

/// Configuration of a [`QuicTransport`].
#[derive(Debug)]
pub struct QuicOptions {
    /// UDP address to listen on and dial from; port 0 selects a free port.
    pub listen: SocketAddr,
    /// Address advertised to peers, if different from `listen`.
    pub advertise: Option<SocketAddr>,
    /// The node's certificate and the CA it trusts.
    pub tls: TlsIdentity,
    /// Hooks that are notified of every poll of the transport's tasks, for instrumentation.
    pub observers: TransportObservers,
}

/// [`Transport`] implementation over QUIC with mutual TLS.
pub struct QuicTransport {
    shared: Arc<TransportShared>,
    local_addr: SocketAddr,
    buffer_bytes: usize,
}

impl QuicTransport {
    /// Binds the socket and starts accepting connections. Must be called on the tokio runtime that will run
    /// the transport.
    ///
    /// # Errors
    ///
    /// Fails if called outside a tokio runtime, if the certificates are unusable, or if the address cannot be
    /// bound.
    pub fn bind(options: QuicOptions) -> Result<QuicTransport, QuicError> {
        // The crypto library seeds its generator on first use, which takes about 100 ms. Do it now rather
        // than during a call.
        let _ = random_u64();
        let tls = Arc::new(Mutex::new(Arc::new(options.tls)));
        let mut transport = QuicTransport::open(0, options.listen, tls, options.observers)?;
        transport.local_addr = options.advertise.unwrap_or(transport.local_addr);
        Ok(transport)
    }

    /// Binds the endpoint of another worker of this node, numbered from 1. It shares this transport's
    /// certificates, so [`QuicTransport::reload`] covers both. Must be called in the context of that worker's
    /// tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails as [`QuicTransport::bind`] does.
    pub fn bind_worker(
        &self,
        worker: usize,
        listen: SocketAddr,
        observers: TransportObservers,
    ) -> Result<QuicTransport, QuicError> {
        let mut transport = QuicTransport::open(worker, listen, self.shared.tls.clone(), observers)?;
        transport.local_addr.set_ip(self.local_addr.ip());
        Ok(transport)
    }

    fn open(
        worker: usize,
        listen: SocketAddr,
        tls: Arc<Mutex<Arc<TlsIdentity>>>,
        observers: TransportObservers,
    ) -> Result<QuicTransport, QuicError> {
        let runtime = Handle::try_current().map_err(|_| QuicError::NoRuntime)?;
        let runtime = TransportSpawner { runtime, observers };
        let identity = tls.lock().clone();
        let server_config = endpoint::server_config(&identity)?;
        let (endpoint, buffer_bytes) =
            endpoint::open(listen, worker, &identity, server_config.clone(), &runtime)?;
        let local_addr = endpoint.local_addr().map_err(|source| QuicError::Bind { listen, source })?;

        let shared = Arc::new(TransportShared {
            endpoint,
            tls,
            server_config,
            handler: OnceLock::new(),
            peers: Mutex::new(BTreeMap::new()),
            dial_turn: tokio::sync::Mutex::new(()),
            traffic_by_name: Mutex::new(BTreeMap::new()),
            counters: TransportCounters::default(),
            log_limiter: PeerLogLimiter::default(),
            runtime: runtime.clone(),
            closed: AtomicBool::new(false),
            in_flight: Arc::default(),
            sweep: Notify::new(),
        });

        runtime.spawn(serve::accept_loop(shared.clone()));
        runtime.spawn(sweep_loop(shared.clone()));
        Ok(QuicTransport { shared, local_addr, buffer_bytes })
    }

    /// Switches to a new certificate or CA. Outgoing connections are re-established within seconds without
    /// interrupting calls, and connections to peers that are no longer trusted are closed.
    ///
    /// # Errors
    ///
    /// Fails if no TLS configuration can be built from `tls`; the old identity then stays in use.
    pub fn reload(&self, tls: TlsIdentity) -> Result<(), QuicError> {
        endpoint::client_config(&tls)?;
        *self.shared.tls.lock() = Arc::new(tls);
        Ok(())
    }

    /// Returns the size of the smaller of the socket's two buffers, in bytes. It is less than [`SOCKET_BUFFER_BYTES`]
    /// if the operating system limits it.
    pub fn buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    /// Returns the transport's counters since it started.
    pub fn stats(&self) -> TransportStats {
        self.shared.counters.snapshot()
    }

    /// Returns connection statistics for every peer that this node calls.
    pub fn peers(&self) -> Vec<PeerStats> {
        self.shared.peers.lock().values().map(|peer| peer.stats()).collect()
    }

    /// Returns the bytes exchanged with the node `name`, which are zero if it was never connected.
    pub fn traffic(&self, name: &str) -> TrafficStats {
        self.shared.traffic_of(name).totals()
    }

    /// Waits, after [`Transport::close`], until peers have been notified of the close, for at most one
    /// second.
    pub async fn closed(&self) {
        // `wait_idle` alone can take three probe timeouts; a dead peer must not delay shutdown.
        let _ = tokio::time::timeout_at(
            Instant::now() + Duration::from_secs(1),
            self.shared.endpoint.wait_idle(),
        )
        .await;
    }
}

impl Transport for QuicTransport {
    fn call(&self, to: SocketAddr, lane: Lane, body: Bytes, timeout: Duration) -> PendingResponse {
        if self.shared.closed.load(Ordering::Relaxed) {
            let reason = "this node's transport is closed".to_owned();
            return PendingResponse::failed(TransportError::Unreachable(reason));
        }
        let peer = self.shared.peer(to);
        let submitted = peer.submit(&self.shared, peer.state.lock(), lane, body, timeout);
        response_of(peer, submitted)
    }

    fn call_connected(
        &self,
        to: SocketAddr,
        name: &str,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> Result<PendingResponse, Bytes> {
        // A closed transport has no peers.
        let Some(peer) = self.shared.peers.lock().get(&to).cloned() else { return Err(body) };
        let state = peer.state.lock();
        if !state.is_connected_to(name) {
            return Err(body);
        }
        let submitted = peer.submit(&self.shared, state, lane, body, timeout);
        Ok(response_of(peer, submitted))
    }

    fn set_remote(&self, name: &str, is_remote: bool) {
        self.shared.traffic_of(name).set_remote(is_remote);
    }

    fn listen(&self, handler: Arc<dyn Handler>) {
        if self.shared.handler.set(handler).is_err() {
            tracing::warn!("a handler for internode calls is already registered; ignoring the new one");
        }
    }

    fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    fn close(&self) {
        self.shared.close();
    }
}

impl Drop for QuicTransport {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// Returns the future that waits for the response to a submitted call.
fn response_of(peer: Arc<OutboundPeer>, submitted: Result<u64, TransportError>) -> PendingResponse {
    match submitted {
        Ok(id) => PendingResponse::in_slot(peer, id),
        Err(error) => PendingResponse::failed(error),
    }
}

/// Fails calls whose deadline has passed, using a single timer for all of them.
async fn sweep_loop(shared: Arc<TransportShared>) {
    while !shared.closed.load(Ordering::Relaxed) {
        if shared.in_flight.load(Ordering::Relaxed) == 0 {
            shared.sweep.notified().await;
            continue;
        }
        tokio::time::sleep_until(Instant::now() + SWEEP_INTERVAL).await;
        let peers: Vec<Arc<OutboundPeer>> = shared.peers.lock().values().cloned().collect();
        let now = Instant::now();
        for peer in peers {
            let mut expired = peer.state.lock().calls.fail_expired(now);
            TransportCounters::add(&shared.counters.timeouts, expired.count as u64);
            shared.notify_callers(&mut expired);
        }
    }
}

/// Fuzzing entry point (`tests/fuzz/`) that parses `data` as frames from a stream. Not part of the crate's public
/// API.
#[cfg(feature = "testing")]
#[doc(hidden)]
pub fn fuzz_frame(data: &[u8]) {
    let mut reader = frame::FrameReader::default();
    reader.received.extend_from_slice(data);
    while let Ok(Some(content)) = reader.next_frame(1 << 20) {
        let _ = frame::parse_request(content.clone());
        let _ = frame::parse_response(content);
    }
    let _ = frame::only_frame(data.to_vec());
    if let Some(&kind) = data.first() {
        let _ = frame::parse_stream_kind(kind);
    }
}
