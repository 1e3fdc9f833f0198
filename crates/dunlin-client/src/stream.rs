//! Byte stream of a connection: plain TCP or TLS, and a probe of which one a port serves.

use crate::address::NodeAddress;
use crate::tls::{self, ClientTls};
use std::fmt::Debug;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

/// The stream of a connection, with or without TLS.
pub(crate) type MaybeTlsStream = Box<dyn NodeStream>;

/// A byte stream over a TCP socket.
pub(crate) trait NodeStream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    fn socket(&self) -> &TcpStream;
}

impl NodeStream for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

impl NodeStream for TlsStream<TcpStream> {
    fn socket(&self) -> &TcpStream {
        self.get_ref().0
    }
}

impl dyn NodeStream {
    /// Returns whether the peer has neither sent data nor closed the connection, without blocking. May
    /// consume a byte, which is harmless because no reply is expected.
    pub(crate) fn is_quiet(&mut self) -> bool {
        let mut byte = [0];
        let mut context = Context::from_waker(Waker::noop());
        Pin::new(self).poll_read(&mut context, &mut ReadBuf::new(&mut byte)).is_pending()
    }

    /// Returns the peer's socket address, if available.
    pub(crate) fn peer_addr(&self) -> Option<SocketAddr> {
        self.socket().peer_addr().ok()
    }

    /// Makes dropping the stream reset the connection, if the socket allows it.
    pub(crate) fn reset_on_drop(&self) {
        // If this fails, the peer sees an orderly close instead.
        let _ = self.socket().set_zero_linger();
    }
}

/// Maximum wait for a TLS handshake, and for a silent peer before it is probed for TLS. A wrong kind of port
/// is thus reported quickly, regardless of the client's timeout.
pub(crate) const HANDSHAKE_MAX: Duration = Duration::from_secs(3);

/// Probes whether the address serves TLS. Returns false if the probe times out.
pub(crate) async fn speaks_tls(node: &NodeAddress) -> bool {
    let Some(tls) = ClientTls::probe_only() else { return false };
    let Ok(name) = tls.name_for("dunlin") else { return false };
    let attempt = async {
        let stream = TcpStream::connect((node.host(), node.port())).await?;
        tls.connector().connect(name, stream).await
    };
    match timeout(HANDSHAKE_MAX / 3, attempt).await {
        Err(_) => false,
        Ok(Ok(_)) => true,
        Ok(Err(error)) => tls::indicates_tls_peer(&error),
    }
}
