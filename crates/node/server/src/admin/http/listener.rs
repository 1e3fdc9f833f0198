//! The socket of an HTTP port: accepts connections, with or without TLS, and bounds their number.

use super::guard::AdminCaller;
use anyhow::Context;
use axum::{Extension, Router};
use dunlin_frontend::SharedAcceptor;
use dunlin_node::config::Size;
use dunlin_types::runtime::{TaskObserver, instrumented};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Time after which a connection that sends no request is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// Time allowed for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of a connection's buffers, and so the maximum size of a request line with its headers. It may have a key, of
/// which each byte is escaped.
const BUFFER_BYTES: usize = 256 << 10;
/// Bytes of `node.memory` for which a port accepts one connection.
const MEMORY_PER_CONNECTION: usize = 2 << 20;

/// An open HTTP port.
pub(crate) struct HttpListener {
    /// The bound address.
    pub(crate) address: SocketAddr,
    socket: TcpListener,
    tls: Option<SharedAcceptor>,
}

impl HttpListener {
    /// Opens the port at `address`, which is the value of the setting `key`.
    ///
    /// # Errors
    ///
    /// Fails if the address is not an IP address with a port, or cannot be bound.
    pub(crate) fn bind(
        key: &str,
        address: &str,
        tls: Option<SharedAcceptor>,
    ) -> anyhow::Result<HttpListener> {
        let address = dunlin_node::settings::literal(key, address)?;
        let socket = std::net::TcpListener::bind(address)
            .with_context(|| format!("cannot listen on {key} {address}"))?;
        socket.set_nonblocking(true)?;
        Ok(HttpListener { address: socket.local_addr()?, socket: TcpListener::from_std(socket)?, tls })
    }

    /// Serves `routes` until the future is dropped. Connection tasks are reported to `watch`. Connections beyond the
    /// port's share of the file descriptors, or of the node's `memory`, are closed immediately.
    pub(crate) async fn serve(self, routes: Router, memory: Size, watch: Arc<dyn TaskObserver>) {
        let connections_max = dunlin_frontend::descriptors::admin_connections_max()
            .min(memory.to_usize() / MEMORY_PER_CONNECTION);
        let mut connections = JoinSet::new();
        let mut is_full = false;

        loop {
            let accepted = self.socket.accept().await;
            // Reap finished connections so that they do not count against the limit.
            while connections.try_join_next().is_some() {}
            let Ok((stream, peer)) = accepted else {
                // Out of file descriptors, or the peer disconnected. Back off to avoid spinning.
                sleep(Duration::from_millis(100)).await;
                continue;
            };

            if connections.len() >= connections_max {
                // Warn once per episode, not for every closed connection.
                if !std::mem::replace(&mut is_full, true) {
                    let what = "HTTP port: connection limit reached; closing new connections";
                    tracing::warn!(address = %self.address, connections_max, "{what}");
                }
                continue;
            }
            is_full = false;

            let own = stream.local_addr().map(|own| own.ip());
            let caller =
                AdminCaller { is_local: peer.ip().is_loopback() || own.is_ok_and(|own| own == peer.ip()) };
            let routes = routes.clone().layer(Extension(caller)).layer(Extension(peer));
            connections
                .spawn(instrumented(watch.clone(), serve_connection(stream, self.tls.clone(), routes)));
        }
    }
}

/// Serves one connection. Its errors concern only the peer, so they are ignored.
async fn serve_connection(stream: TcpStream, tls: Option<SharedAcceptor>, routes: Router) {
    let Some(tls) = tls.map(|tls| tls.read().clone()) else { return serve_requests(stream, routes).await };
    // A response is several TLS records, of which the last must not wait for an acknowledgement.
    let _ = stream.set_nodelay(true);
    if let Ok(Ok(stream)) = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
        serve_requests(stream, routes).await;
    }
}

async fn serve_requests(stream: impl AsyncRead + AsyncWrite + Unpin, routes: Router) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(BUFFER_BYTES);
    let _ = http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes)).await;
}
