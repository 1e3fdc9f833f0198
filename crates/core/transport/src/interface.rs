//! The [`Transport`] trait: delivery of whole messages, as bytes, between nodes by address and lane.
//!
//! A call is delivered at most once, either completely or not at all. An error does not in general reveal
//! whether it was delivered. Calls are not ordered relative to each other.

use bytes::Bytes;
use dunlin_types::runtime::BoxFuture;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Traffic class of a message. Lanes do not block one another. The discriminants are sent in QUIC streams.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Lane {
    /// Heartbeats, membership, ring changes and schema. Highest priority.
    Gossip = 0,
    /// Client reads and writes.
    Request = 1,
    /// Hints, Merkle tree exchange and range transfer. Lowest priority, rate-limited.
    Bulk = 2,
}

/// Reason why a call got no response. Unless the variant says otherwise, the peer may or may not have
/// processed the call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// No response arrived before the timeout.
    #[error("timed out waiting for a response")]
    Timeout,
    /// No connection to the peer, and nothing was sent.
    #[error("cannot reach the peer: {0}")]
    Unreachable(String),
    /// The connection broke after the call was sent.
    #[error("the connection was lost")]
    Broken,
    /// Too many calls or bytes in flight to that peer; nothing was sent.
    #[error("too many calls in flight to the peer")]
    Overloaded,
    /// Larger than `limits::MESSAGE_BYTES_MAX`; nothing was sent.
    #[error("message of {bytes} bytes exceeds the size limit")]
    TooLarge {
        /// Size of the message, in bytes.
        bytes: usize,
    },
}

/// Incoming call from a peer.
#[derive(Debug, Clone)]
pub struct Incoming {
    /// Node name from the peer's certificate (its SAN); in simulation, the peer's configured name.
    pub peer_name: Arc<str>,
    /// Source address of the call: the peer's main address, or on [`Lane::Request`] that of any of its
    /// workers.
    pub peer_addr: SocketAddr,
    /// Lane on which the call arrived.
    pub lane: Lane,
    /// Time that the caller will wait for the response; work beyond it is wasted.
    pub timeout: Duration,
    /// Encoded request message.
    pub body: Bytes,
}

/// Handler of incoming calls. Its futures need not be cancel-safe: once polled, each runs to completion
/// unless the node stops.
pub trait Handler: Send + Sync {
    /// Processes one incoming request and returns the encoded response.
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes>;
}

/// Request-response messaging between nodes.
pub trait Transport: Send + Sync {
    /// Sends a request and waits up to `timeout` for the response. Connects on first use and backs off from
    /// unreachable peers. Dropping the future discards the response but does not cancel the call.
    ///
    /// # Errors
    ///
    /// Fails if the message is too large, too many calls are in flight, the peer is unreachable, the
    /// connection is lost, or the timeout expires.
    fn call(
        &self,
        to: SocketAddr,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// Like [`Transport::call`], but uses only an established connection whose peer is the node `name`, so
    /// that the call neither waits for a handshake nor reaches another node that has taken the address. The
    /// default suits transports that have no connections and whose addresses never change owner.
    ///
    /// # Errors
    ///
    /// Returns `body`, unsent, if there is no such connection.
    fn call_connected(
        &self,
        to: SocketAddr,
        _name: &str,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> Result<BoxFuture<'static, Result<Bytes, TransportError>>, Bytes> {
        Ok(self.call(to, lane, body, timeout))
    }

    /// Records whether the node `name` is in another data centre, in which case the requests and responses that are
    /// sent to it may be compressed. The two nodes need not agree. The default ignores it.
    fn set_remote(&self, _name: &str, _is_remote: bool) {}

    /// Registers the handler for incoming calls. Calls that arrive earlier are rejected.
    fn listen(&self, handler: Arc<dyn Handler>);

    /// Returns the address at which peers reach this node.
    fn local_addr(&self) -> SocketAddr;

    /// Closes all connections; subsequent calls fail.
    fn close(&self);
}
