//! QUIC endpoint setup: the socket and all transport parameters that Dunlin sets.

use super::congestion::{ACK_THRESHOLD, PathControllerFactory};
use super::runtime::{PACKET_BYTES_MAX, TransportSpawner};
use crate::tls::{PeerCertVerifier, TlsIdentity, TlsIdentityError};
use aws_lc_rs::hmac;
use quinn::{
    AckFrequencyConfig, ClientConfig, Endpoint, EndpointConfig, IdleTimeout, MtuDiscoveryConfig,
    ServerConfig, TransportConfig, VarInt,
};
use quinn_proto::RandomConnectionIdGenerator;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Time without incoming packets after which a connection is closed. Gossip detects a dead peer much sooner.
const IDLE_TIMEOUT_MS: u32 = 10_000;
/// Timeout for a handshake with a peer that has responded, on either side.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which the dialling side sends keep-alives on an idle connection.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Round-trip time assumed before the first measurement. With the library's default of 333 ms, a lost first
/// packet would cost a second.
const INITIAL_RTT: Duration = Duration::from_millis(20);
/// Size of the UDP socket's send and receive buffers. With the default size, bulk transfers lose packets.
pub const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// Maximum number of open streams of each kind per peer: three for the lanes, the rest for large messages.
/// A transfer keeps dozens of bulk messages in flight, which must leave streams for requests.
const STREAMS_MAX: u32 = 256;
/// Flow control window of one stream, in bytes.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Flow control window of a connection, in bytes. It covers the windows of all streams together, so that no
/// lane can block another by filling it.
const CONNECTION_WINDOW_BYTES: u32 = 2 * STREAMS_MAX * STREAM_WINDOW_BYTES;
/// Maximum number of incoming handshakes waiting to be accepted.
const INCOMING_MAX: usize = 64;
/// Maximum bytes of early packets buffered for one pending handshake, and (below) for all of them.
const INCOMING_BUFFER_BYTES: u64 = 64 << 10;
const INCOMING_BUFFERS_BYTES: u64 = 1 << 20;

/// Error from starting or reconfiguring a [`QuicTransport`](super::QuicTransport).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum QuicError {
    /// The UDP socket could not be bound.
    #[error("cannot listen on {listen}/udp: {source}")]
    Bind {
        /// Address that could not be bound.
        listen: SocketAddr,
        /// Underlying operating system error.
        source: std::io::Error,
    },
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsIdentityError),
    /// Called outside of a tokio runtime.
    #[error("the QUIC transport must be started inside a tokio runtime")]
    NoRuntime,
}

/// Opens the endpoint of the worker with this number. Also returns the size of its smaller socket buffer, in bytes.
pub(super) fn open(
    listen: SocketAddr,
    worker: usize,
    tls: &TlsIdentity,
    server_config: ServerConfig,
    tasks: &TransportSpawner,
) -> Result<(Endpoint, usize), QuicError> {
    let failed = |source| QuicError::Bind { listen, source };
    let socket = socket(listen).map_err(failed)?;
    let buffer_bytes = buffer_bytes(&socket).map_err(failed)?;

    // Derived from the node's private key, so that after a crash and restart the node can send valid
    // stateless resets, which tell peers immediately that their old connections are gone (RFC 9000 section
    // 10.3). Each worker has its own key, or one endpoint would give away the tokens that reset another's
    // connections (section 21.11).
    let mut key = tls.derive_key("dunlin 2025 stateless reset key");
    if worker > 0 {
        key = *blake3::keyed_hash(&key, &(worker as u64).to_le_bytes()).as_bytes();
    }
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &key)));
    // The library's default ids carry a per-process checksum, which would prevent stateless resets for packets
    // addressed to an earlier process.
    config.cid_generator(|| Box::new(RandomConnectionIdGenerator::new(8)));
    config.max_udp_payload_size(PACKET_BYTES_MAX).expect("QUIC allows packets of this size");
    let endpoint = Endpoint::new(config, Some(server_config), socket, Arc::new(tasks.clone()));
    Ok((endpoint.map_err(failed)?, buffer_bytes))
}

pub(super) fn server_config(tls: &TlsIdentity) -> Result<ServerConfig, QuicError> {
    let mut config = ServerConfig::with_crypto(Arc::new(tls.server_config()?.0));
    config.migration(false);
    config.max_incoming(INCOMING_MAX);
    config.incoming_buffer_size(INCOMING_BUFFER_BYTES);
    config.incoming_buffer_size_total(INCOMING_BUFFERS_BYTES);
    config.transport_config(Arc::new(transport_config(None)));
    Ok(config)
}

/// Builds the configuration for one outgoing connection, with the verifier of the peer's certificate.
pub(super) fn client_config(tls: &TlsIdentity) -> Result<(ClientConfig, Arc<PeerCertVerifier>), QuicError> {
    let (crypto, verifier) = tls.client_config()?;
    let mut config = ClientConfig::new(Arc::new(crypto));
    config.transport_config(Arc::new(transport_config(Some(KEEP_ALIVE))));
    Ok((config, verifier))
}

fn transport_config(keep_alive: Option<Duration>) -> TransportConfig {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(ACK_THRESHOLD))
        .max_ack_delay(Some(Duration::from_millis(5)));
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(PACKET_BYTES_MAX);

    let mut config = TransportConfig::default();
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS_MAX))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES))
        .send_window(u64::from(CONNECTION_WINDOW_BYTES))
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE_TIMEOUT_MS))))
        .keep_alive_interval(keep_alive)
        .initial_rtt(INITIAL_RTT)
        .ack_frequency_config(Some(acks))
        .mtu_discovery_config(Some(discovery))
        .congestion_controller_factory(Arc::new(PathControllerFactory))
        .datagram_receive_buffer_size(None);
    config
}

fn socket(listen: SocketAddr) -> std::io::Result<std::net::UdpSocket> {
    let domain = socket2::Domain::for_address(listen);
    let socket = socket2::Socket::new(domain, socket2::Type::DGRAM, Some(socket2::Protocol::UDP))?;
    // Best effort: smaller buffers reduce throughput but do not affect correctness.
    for result in
        [socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES), socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)]
    {
        if let Err(error) = result {
            tracing::debug!(%error, "cannot enlarge the UDP socket buffers; using the defaults");
        }
    }
    socket.set_nonblocking(true)?;
    socket.bind(&listen.into())?;
    Ok(socket.into())
}

/// Returns the size of the smaller of a socket's two buffers.
fn buffer_bytes(socket: &std::net::UdpSocket) -> std::io::Result<usize> {
    let socket = socket2::SockRef::from(socket);
    let reported = socket.recv_buffer_size()?.min(socket.send_buffer_size()?);
    // Linux doubles the size that it grants, to allow for its own bookkeeping; see socket(7).
    Ok(if cfg!(target_os = "linux") { reported / 2 } else { reported })
}

/// Shortens `delay` at random by up to half.
pub(super) fn jittered(delay: Duration) -> Duration {
    let fraction = (random_u64() >> 11) as f64 / (1u64 << 53) as f64;
    delay.mul_f64(1.0 - fraction / 2.0)
}

/// Returns 64 random bits.
pub(super) fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    aws_lc_rs::rand::fill(&mut bytes).expect("the operating system provides random bytes");
    u64::from_le_bytes(bytes)
}
