//! The [`Transport`] trait: delivery of whole messages, as bytes, between nodes by address and lane.
//!
//! A call is delivered at most once, either completely or not at all. An error does not in general reveal
//! whether it was delivered. Calls are not ordered relative to each other.

use crate::batch::{CallBatch, Incoming, Lane, serve_each};
use crate::response::PendingResponse;
use bytes::Bytes;
use dunlin_types::runtime::BoxFuture;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Handler of incoming calls. Its futures need not be cancel-safe: once polled, each runs to completion
/// unless the node stops.
pub trait Handler: Send + Sync {
    /// Processes one incoming request and returns the encoded response.
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes>;

    /// Processes the requests that have arrived together. By default, each is handled by itself.
    fn handle_batch(self: Arc<Self>, batch: &mut dyn CallBatch) {
        serve_each(batch, |incoming| Arc::clone(&self).handle(incoming));
    }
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
    fn call(&self, to: SocketAddr, lane: Lane, body: Bytes, timeout: Duration) -> PendingResponse;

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
    ) -> Result<PendingResponse, Bytes> {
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
