//! The TLS configuration of a port, which can be replaced while the port is open.

use parking_lot::RwLock;
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;

/// A TLS acceptor that all its clones share.
#[derive(Clone)]
pub struct SharedAcceptor(Arc<RwLock<TlsAcceptor>>);

impl SharedAcceptor {
    /// Wraps the first acceptor of a port.
    pub fn new(acceptor: TlsAcceptor) -> SharedAcceptor {
        SharedAcceptor(Arc::new(RwLock::new(acceptor)))
    }

    /// Returns the acceptor for a new connection.
    pub fn current(&self) -> TlsAcceptor {
        self.0.read().clone()
    }

    /// Replaces the acceptor. Open connections are not affected.
    pub fn replace(&self, acceptor: TlsAcceptor) {
        *self.0.write() = acceptor;
    }
}
