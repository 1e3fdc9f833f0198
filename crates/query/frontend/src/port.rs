//! The socket of a client port, which an operator can close and reopen.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;

/// TCP listen backlog: connections that the kernel queues until they are accepted.
const BACKLOG: u32 = 1024;

/// A client port, open or closed. Closing it drains the connections that it accepted.
pub struct ClientPort {
    pub(crate) address: SocketAddr,
    pub(crate) open: watch::Sender<Option<Arc<ListeningSocket>>>,
}

/// The socket of a port from one opening to the next closing.
pub(crate) struct ListeningSocket {
    pub(crate) socket: TcpListener,
    /// Never sends: the connections that subscribe to it drain when it is dropped.
    pub(crate) closed: watch::Sender<bool>,
}

impl ClientPort {
    /// Opens a port. If `address` has port 0, the port that the system chooses is kept for reopening.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<ClientPort> {
        let open = listen(address)?;
        Ok(ClientPort { address: open.socket.local_addr()?, open: watch::Sender::new(Some(open)) })
    }

    /// Returns whether the port accepts connections.
    pub fn is_open(&self) -> bool {
        self.open.borrow().is_some()
    }

    /// Opens or closes the port. Must be called on the listener's worker.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be bound again.
    pub fn set_open(&self, is_open: bool) -> io::Result<()> {
        if is_open != self.is_open() {
            self.open.send_replace(is_open.then(|| listen(self.address)).transpose()?);
        }
        Ok(())
    }
}

fn listen(address: SocketAddr) -> io::Result<Arc<ListeningSocket>> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Lets a restarted node bind the port while its earlier connections are still in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    // Accepted sockets inherit keepalive, so a peer that vanishes silently is eventually detected.
    socket.set_keepalive(true)?;
    socket.bind(address)?;
    Ok(Arc::new(ListeningSocket { socket: socket.listen(BACKLOG)?, closed: watch::Sender::new(false) }))
}
