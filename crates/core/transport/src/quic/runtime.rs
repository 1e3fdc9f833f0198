//! The transport's tasks and UDP socket, on tokio. The tasks share a thread with the rest of the node, so every poll
//! is instrumented.

use dunlin_types::runtime::{TaskObserver, instrumented};
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};
use std::fmt;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Maximum UDP payload of a packet, which MTU discovery reaches with jumbo frames and on loopback. quinn hands ten
/// packets to the kernel at once, and together they must fit the 65,507 bytes of one datagram.
pub(super) const PACKET_BYTES_MAX: u16 = 6500;

/// Hooks that are notified of every poll of the transport's tasks, for instrumentation.
#[derive(Clone)]
pub struct TransportObservers {
    /// Observer of the QUIC library's tasks, which send and receive packets.
    pub packets: Arc<dyn TaskObserver>,
    /// Observer of the tasks that carry calls and responses and run the handler.
    pub calls: Arc<dyn TaskObserver>,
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

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Socket::new(socket)?))
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

/// UDP socket that registers for writability only while its send buffer is full.
///
/// quinn's default socket is always registered for writability, so the kernel reports an event after every sent
/// packet, and it reads until `WouldBlock`. On a lightly loaded node, each of these costs one extra system
/// call per packet.
#[derive(Debug)]
struct Socket {
    io: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// Set when a send failed because the buffer was full. The sender polls for writability next.
    is_full: AtomicBool,
}

impl Socket {
    /// Registers the socket with the current tokio runtime.
    fn new(socket: UdpSocket) -> io::Result<Socket> {
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Socket { io: watch(socket, Interest::READABLE)?, state, is_full: false.into() })
    }
}

#[allow(deprecated, reason = "unsound only for file descriptors that are not owned; this one is owned")]
fn watch(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritabilityPoller { socket: self, watched: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // `send` reports only `WouldBlock`, so any error means that the buffer is full.
        let sent = self.state.send(self.io.get_ref().into(), transmit);
        sent.inspect_err(|_| self.is_full.store(true, Ordering::Relaxed))
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut readable = ready!(self.io.poll_read_ready(context))?;
            match self.state.recv(self.io.get_ref().into(), buffers, meta) {
                Ok(count) => {
                    // A partial batch means that the queue is drained; the next packet raises a new event.
                    if count < buffers.len() {
                        readable.clear_ready();
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => readable.clear_ready(),
                // The error concerns a single packet; returning it would shut down the endpoint.
                Err(_) => {}
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        // quinn sizes its buffers for so many packets of the maximum size, but the kernel joins at most 64 KiB.
        self.state.gro_segments().min((64usize << 10).div_ceil(usize::from(PACKET_BYTES_MAX)))
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Poller with which one connection waits until the socket is writable.
#[derive(Debug)]
struct WritabilityPoller {
    socket: Arc<Socket>,
    /// Duplicate of the socket, registered for writability only while the send buffer is full.
    watched: Option<AsyncFd<UdpSocket>>,
}

impl UdpPoller for WritabilityPoller {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.watched.is_none() && self.socket.is_full.swap(false, Ordering::Relaxed) {
            let again = self.socket.io.get_ref().try_clone();
            self.watched = again.and_then(|again| watch(again, Interest::WRITABLE)).ok();
            if self.watched.is_none() {
                // Out of file descriptors: yield and retry the send.
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        if let Some(watched) = &self.watched {
            ready!(watched.poll_write_ready(context))?.retain_ready();
            self.watched = None;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::Waker;

    fn socket() -> Arc<Socket> {
        Arc::new(Socket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap())
    }

    /// Receives one batch of up to two one-byte packets.
    async fn receive(socket: &Socket) -> Vec<u8> {
        let (mut first, mut second, mut meta) = ([0], [0], [RecvMeta::default(); 2]);
        let mut buffers = [IoSliceMut::new(&mut first), IoSliceMut::new(&mut second)];
        let count = poll_fn(|context| socket.poll_recv(context, &mut buffers, &mut meta)).await.unwrap();
        buffers[..count].iter().map(|buffer| buffer[0]).collect()
    }

    #[tokio::test]
    async fn all_queued_packets_are_received() {
        let (sender, receiver) = (socket(), socket());
        let destination = receiver.local_addr().unwrap();
        for count in [1, 2, 5, 4, 1] {
            for n in 0..count {
                let packet =
                    Transmit { destination, ecn: None, contents: &[n], segment_size: None, src_ip: None };
                sender.try_send(&packet).unwrap();
            }
            let mut received = Vec::new();
            while received.len() < count.into() {
                received.extend(receive(&receiver).await);
            }
            assert_eq!(received, (0..count).collect::<Vec<u8>>());
        }
    }

    #[tokio::test]
    async fn writability_is_polled_only_after_a_full_send_buffer() {
        let socket = socket();
        let mut poller = Arc::clone(&socket).create_io_poller();
        let mut noop_context = Context::from_waker(Waker::noop());
        for _ in 0..2 {
            assert!(poller.as_mut().poll_writable(&mut noop_context).is_ready());
            socket.is_full.store(true, Ordering::Relaxed);
            assert!(poller.as_mut().poll_writable(&mut noop_context).is_pending());
            poll_fn(|context| poller.as_mut().poll_writable(context)).await.unwrap();
        }
    }
}
