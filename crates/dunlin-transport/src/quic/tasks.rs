//! Where the transport's tasks run: with others on one thread, so each of their steps is watched.

use super::QuicError;
use super::socket::Socket;
use dunlin_types::runtime::{TaskWatch, watched};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use std::fmt;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Who is told of the transport's tasks.
#[derive(Clone)]
pub struct Watches {
    /// Of those that make and read packets.
    pub packets: Arc<dyn TaskWatch>,
    /// Of those that carry calls and answers, and do what peers ask for.
    pub calls: Arc<dyn TaskWatch>,
}

/// Nobody.
impl Default for Watches {
    fn default() -> Self {
        Watches { packets: Arc::new(()), calls: Arc::new(()) }
    }
}

impl fmt::Debug for Watches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Watches")
    }
}

/// See the module's comment.
#[derive(Clone, Debug)]
pub(super) struct Tasks {
    runtime: Handle,
    watches: Watches,
}

impl Tasks {
    /// On the caller's tokio runtime.
    pub(super) fn here(watches: Watches) -> Result<Tasks, QuicError> {
        let runtime = Handle::try_current().map_err(|_| QuicError::NoRuntime)?;
        Ok(Tasks { runtime, watches })
    }

    pub(super) fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send,
    {
        self.runtime.spawn(watched(self.watches.calls.clone(), future))
    }
}

/// What the QUIC library asks for: tokio's, watched.
impl Runtime for Tasks {
    fn new_timer(&self, at: std::time::Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.runtime.spawn(watched(self.watches.packets.clone(), future));
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> std::io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Socket::new(socket)?))
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}
