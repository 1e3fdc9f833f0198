//! Establishment of outgoing connections, and classification of connection failures.

use super::endpoint::{self, HANDSHAKE_TIMEOUT};
use super::frame::{self, LANES};
use super::log_limiter::PeerLogLimiter;
use super::state::TransportShared;
use super::stats::TransportCounters;
use crate::tls::{PeerCertVerifier, SERVER_NAME, TlsIdentity, peer_name};
use quinn::{ConnectError, Connection, ConnectionError, RecvStream, SendStream, TransportErrorCode};
use rustls_pki_types::{CertificateDer, UnixTime};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Timeout for the peer's first response to a connection attempt. Short, because calls to a dead peer wait for it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Reason why a connection could not be established or was closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ConnectionFailure {
    pub cause: Cause,
    /// Human-readable explanation.
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// This node rejected the peer's certificate.
    TheirCertificate,
    /// The peer rejected this node's certificate.
    OurCertificate,
    /// Any other cause, such as a peer that is down or a lost route.
    Other,
}

impl ConnectionFailure {
    fn other(reason: impl ToString) -> ConnectionFailure {
        ConnectionFailure { cause: Cause::Other, reason: reason.to_string() }
    }

    /// Classifies a handshake error, on either the dialling or the accepting side.
    pub fn from_handshake(
        error: &ConnectionError,
        verifier: &PeerCertVerifier,
        tls: &TlsIdentity,
    ) -> ConnectionFailure {
        if let Some(reason) = verifier.rejection() {
            return ConnectionFailure { cause: Cause::TheirCertificate, reason };
        }

        match error {
            ConnectionError::TransportError(error)
                if error.code == TransportErrorCode::crypto(NO_CERTIFICATE) =>
            {
                ConnectionFailure {
                    cause: Cause::TheirCertificate,
                    reason: "the peer presented no certificate".to_owned(),
                }
            }
            ConnectionError::ConnectionClosed(close) => {
                let alert =
                    u64::from(close.error_code).checked_sub(ALERTS).and_then(|a| u8::try_from(a).ok());
                match alert.and_then(|alert| tls.explain_alert(alert, UnixTime::now())) {
                    Some(reason) => ConnectionFailure { cause: Cause::OurCertificate, reason },
                    None if close.error_code == TransportErrorCode::CONNECTION_REFUSED => {
                        ConnectionFailure::other("the peer is not accepting more connections at the moment")
                    }
                    None if alert == Some(NO_COMMON_PROTOCOL) => ConnectionFailure::other(
                        "the peer uses an incompatible version of the internode protocol",
                    ),
                    None => ConnectionFailure::other(close),
                }
            }
            ConnectionError::TimedOut => ConnectionFailure::other(NO_RESPONSE),
            other => ConnectionFailure::other(other),
        }
    }

    /// Logs the failure, unless the same failure was logged for this peer recently.
    pub fn log(&self, peer: SocketAddr, limiter: &PeerLogLimiter) {
        let Some(suppressed) = limiter.should_log(peer, &self.reason, Instant::now()) else { return };
        let reason = &self.reason;
        match self.cause {
            Cause::TheirCertificate => {
                tracing::warn!(%peer, reason, suppressed, "rejected a peer's certificate");
            }
            Cause::OurCertificate => {
                tracing::warn!(%peer, reason, suppressed, "a peer rejected this node's certificate");
            }
            Cause::Other => tracing::info!(%peer, reason, suppressed, "cannot connect to a peer"),
        }
    }
}

/// First QUIC error code that represents a TLS alert (RFC 9001 section 4.8).
const ALERTS: u64 = 0x100;
/// TLS alerts (RFC 8446 section 6) for a missing certificate and for no common application protocol.
const NO_CERTIFICATE: u8 = 116;
const NO_COMMON_PROTOCOL: u8 = 120;
const NO_RESPONSE: &str =
    "no response: check that a node is running at that address and that UDP is not blocked";
const UNFINISHED: &str =
    "the handshake timed out: check the load of both nodes, and the link for lost packets";

/// Established outgoing connection that the peer has accepted, with one stream per lane.
pub(super) struct Dialled {
    pub connection: Connection,
    /// Node name in the peer's certificate.
    pub name: Option<Arc<str>>,
    pub lanes: Vec<(SendStream, RecvStream)>,
    /// TLS identity that this node used for the handshake.
    pub tls: Arc<TlsIdentity>,
}

/// Makes one connection attempt, updating the counters and logging any failure.
pub(super) async fn connect(shared: &TransportShared, to: SocketAddr) -> Result<Dialled, ConnectionFailure> {
    let done = attempt(shared, to).await;
    match &done {
        Ok(_) => {
            TransportCounters::add(&shared.counters.connections, 1);
            shared.log_limiter.reset(to);
            tracing::debug!(peer = %to, "connected");
        }
        Err(failure) => {
            TransportCounters::add(&shared.counters.connect_failures, 1);
            failure.log(to, &shared.log_limiter);
        }
    }
    done
}

/// Lets one attempt begin in each round of the scheduler. Attempts that begin together share the thread and end
/// together, so with many peers or little CPU time they would all time out, again and again. A limit on running
/// attempts would make a live peer wait for the dead ones.
async fn wait_for_turn(shared: &TransportShared) {
    let _turn = shared.dial_turn.lock().await;
    tokio::task::yield_now().await;
}

async fn attempt(shared: &TransportShared, to: SocketAddr) -> Result<Dialled, ConnectionFailure> {
    wait_for_turn(shared).await;
    let tls = shared.tls.lock().clone();
    let (config, verifier) = endpoint::client_config(&tls).map_err(ConnectionFailure::other)?;
    let mut connecting =
        shared.endpoint.connect_with(config, to, SERVER_NAME).map_err(|error| match error {
            ConnectError::InvalidRemoteAddress(_) if to.is_ipv6() => ConnectionFailure::other(
                "this node listens on an IPv4 address and cannot reach an IPv6 one (internode.address)",
            ),
            other => ConnectionFailure::other(other),
        })?;

    let failure = |error: ConnectionError| ConnectionFailure::from_handshake(&error, &verifier, &tls);
    let response = timeout_at(Instant::now() + RESPONSE_TIMEOUT, connecting.handshake_data()).await;
    response.map_err(|_| ConnectionFailure::other(NO_RESPONSE))?.map_err(failure)?;
    let handshake = async {
        let connection = connecting.await.map_err(failure)?;
        match open(&connection).await {
            Some(lanes) => {
                Ok(Dialled { name: peer_name(&chain(&connection)), connection, lanes, tls: tls.clone() })
            }
            None => Err(failure(connection.closed().await)),
        }
    };
    timeout_at(Instant::now() + HANDSHAKE_TIMEOUT, handshake)
        .await
        .map_err(|_| ConnectionFailure::other(UNFINISHED))?
}

/// Opens the lane streams and waits until the peer has accepted the connection. Returns `None` if the
/// connection fails.
async fn open(connection: &Connection) -> Option<Vec<(SendStream, RecvStream)>> {
    let mut lanes = Vec::new();
    for lane in LANES {
        let (mut send, receive) = connection.open_bi().await.ok()?;
        let _ = send.set_priority(frame::priority(lane));
        send.write_all(&[frame::stream_kind(lane, false)]).await.ok()?;
        lanes.push((send, receive));
    }
    // The dialling side finishes its handshake before the peer has verified its certificate. The peer
    // acknowledges no stream data until then, so the acknowledgement of an empty stream proves that the
    // certificate was accepted.
    let mut empty = connection.open_uni().await.ok()?;
    empty.finish().ok()?;
    empty.stopped().await.ok()?;
    Some(lanes)
}

/// Returns the certificate chain that the peer presented.
pub(super) fn chain(connection: &Connection) -> Vec<CertificateDer<'static>> {
    let identity = connection.peer_identity().and_then(|identity| identity.downcast().ok());
    identity.map_or_else(Vec::new, |chain: Box<Vec<CertificateDer<'static>>>| *chain)
}
