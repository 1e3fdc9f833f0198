//! Network partitions among the nodes of `dunlin local`.
//!
//! The launcher tells each node which peers it cannot reach, and the node then sends them no calls. The only way to
//! tell it is its standard input, and any other node uses its transport directly.

use bytes::Bytes;
use dunlin_transport::{Handler, Lane, PendingResponse, Transport, TransportError};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::io::{self, BufRead, Read};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Maximum length of a line of the input, in bytes.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// The peers that this node cannot reach, with their internode addresses. Clones share the list.
#[derive(Clone, Default)]
pub(super) struct BlockedPeers(Arc<RwLock<BTreeMap<String, SocketAddr>>>);

impl BlockedPeers {
    /// Replaces the list by the next line of `input`, a JSON object such as `{"n3": "127.0.0.3:7000"}`.
    ///
    /// # Errors
    ///
    /// Fails if the input has ended or cannot be read, or the line is not such an object.
    pub(super) fn update_from(&self, input: impl BufRead) -> io::Result<()> {
        let mut line = String::new();
        Read::take(input, LINE_BYTES_MAX).read_line(&mut line)?;
        let peers: BTreeMap<String, SocketAddr> = serde_json::from_str(&line)?;

        if *self.0.read() != peers {
            tracing::info!(unreachable = ?peers.keys(), "`dunlin local` changed the network partition");
            *self.0.write() = peers;
        }
        Ok(())
    }

    /// Returns a transport on which new calls to these peers fail. Calls in flight are not affected.
    pub(super) fn apply_to(&self, inner: Arc<dyn Transport>) -> Arc<dyn Transport> {
        Arc::new(PartitionedTransport { inner, blocked: self.clone() })
    }
}

struct PartitionedTransport {
    inner: Arc<dyn Transport>,
    blocked: BlockedPeers,
}

impl Transport for PartitionedTransport {
    fn call(&self, to: SocketAddr, lane: Lane, body: Bytes, timeout: Duration) -> PendingResponse {
        if self.blocked.0.read().values().any(|address| *address == to) {
            let reason = "`dunlin local isolate` has partitioned the network".to_owned();
            return PendingResponse::failed(TransportError::Unreachable(reason));
        }
        self.inner.call(to, lane, body, timeout)
    }

    fn call_connected(
        &self,
        to: SocketAddr,
        name: &str,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> Result<PendingResponse, Bytes> {
        // The address may be that of a worker, which the launcher does not know.
        if self.blocked.0.read().contains_key(name) {
            return Err(body);
        }
        self.inner.call_connected(to, name, lane, body, timeout)
    }

    fn set_remote(&self, name: &str, is_remote: bool) {
        self.inner.set_remote(name, is_remote);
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
