//! Stream operations that client connections need beyond reading and writing.

use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

/// Time for which the server keeps reading a connection that it is closing, so that the peer receives the
/// last response.
pub(crate) const LINGER: Duration = Duration::from_secs(2);
/// Maximum number of bytes read and discarded while closing a connection.
const LINGER_BYTES: usize = 64 << 20;

/// A byte stream that serves a client.
pub(crate) trait ClientStream: AsyncRead + AsyncWrite + Unpin + Send {
    /// Sends a TCP ACK for received data immediately.
    ///
    /// The kernel normally sends the ACK with the next response, or after about 40 ms if there is none, and a
    /// peer that sends small segments waits for it before sending more. Call this when a read produces no
    /// response, such as the newline after a statement or a partial statement.
    fn acknowledge(&self);

    /// Returns whether the connection was reset or lost, even if there is unread input. A peer that has only closed
    /// its sending side does not count. This may be a system call.
    fn is_reset(&self) -> bool;
}

impl ClientStream for TcpStream {
    fn acknowledge(&self) {
        #[cfg(target_os = "linux")]
        // Only an optimisation, so errors are ignored.
        let _ = self.set_quickack(true);
    }

    fn is_reset(&self) -> bool {
        self.peer_addr().is_err()
    }
}

impl ClientStream for DuplexStream {
    fn acknowledge(&self) {}

    fn is_reset(&self) -> bool {
        false
    }
}

/// Boxed, because otherwise every future that the stream passes through would embed the large TLS state.
impl ClientStream for Box<TlsStream<TcpStream>> {
    fn acknowledge(&self) {
        self.get_ref().0.acknowledge();
    }

    fn is_reset(&self) -> bool {
        self.get_ref().0.is_reset()
    }
}

/// Shuts down the write side. If the peer may still be sending (`linger`), reads and discards its bytes until
/// it closes its side: closing with unread data would reset the connection and could lose the last response.
/// The caller must apply a timeout.
pub(crate) async fn close_gracefully(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    linger: bool,
) -> io::Result<()> {
    stream.shutdown().await?;
    let mut scratch = [0; 4096];
    let mut left = LINGER_BYTES;
    while linger && left > 0 {
        match stream.read(&mut scratch).await? {
            0 => break,
            n => left = left.saturating_sub(n),
        }
    }
    Ok(())
}
