//! Task spawning for the transport. Its tasks share a thread with the rest of the node, so every poll is
//! instrumented.

use super::socket::Socket;
use dunlin_types::runtime::{TaskObserver, instrumented};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use std::fmt;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Hooks that are notified of every poll of the transport's tasks, for instrumentation.
#[derive(Clone)]
pub struct TransportObservers {
    /// Observer of the QUIC library's tasks, which send and receive packets.
    pub packets: Arc<dyn TaskObserver>,
    /// Observer of the tasks that carry calls and responses and run the handler.
    pub calls: Arc<dyn TaskObserver>,
}

/// Uses no-op observers.
impl Default for TransportObservers {
    fn default() -> Self {
        TransportObservers { packets: Arc::new(()), calls: Arc::new(()) }
    }
}

impl fmt::Debug for TransportObservers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TransportObservers")
    }
}

/// Spawner of instrumented tasks on the transport's tokio runtime.
#[derive(Clone, Debug)]
pub(super) struct TransportSpawner {
    pub(super) runtime: Handle,
    pub(super) observers: TransportObservers,
}

impl TransportSpawner {
    pub(super) fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send,
    {
        self.runtime.spawn(instrumented(self.observers.calls.clone(), future))
    }
}

/// Runtime interface for quinn: tokio with instrumented tasks.
impl Runtime for TransportSpawner {
    fn new_timer(&self, at: std::time::Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.runtime.spawn(instrumented(self.observers.packets.clone(), future));
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> std::io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Socket::new(socket)?))
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}
