//! The UDP socket under the endpoint, with fewer system calls than the library's own.
//!
//! That one is watched for room to write all the time, so the system reports back after every packet that was sent, and it is
//! read until it says that nothing is left. Each costs a call for every packet of a node that is not busy.

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// See the module's comment.
#[derive(Debug)]
pub(super) struct Socket {
    io: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// A packet found no room. Its sender asks for room next.
    is_full: AtomicBool,
}

impl Socket {
    /// On the caller's tokio runtime.
    pub(super) fn new(socket: UdpSocket) -> io::Result<Socket> {
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Socket { io: watch(socket, Interest::READABLE)?, state, is_full: false.into() })
    }
}

#[allow(deprecated, reason = "it is unsound for descriptors that are not owned; this one is")]
fn watch(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Room { socket: self, watched: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // Of all errors only the lack of room comes back.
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
                    // Those were all. The next one that comes is reported anew.
                    if count < buffers.len() {
                        readable.clear_ready();
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => readable.clear_ready(),
                // It is about one packet, and would end the endpoint.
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
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// One connection's wait for room to send.
#[derive(Debug)]
struct Room {
    socket: Arc<Socket>,
    /// The socket once more, for as long as there is no room.
    watched: Option<AsyncFd<UdpSocket>>,
}

impl UdpPoller for Room {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.watched.is_none() && self.socket.is_full.swap(false, Ordering::Relaxed) {
            let again = self.socket.io.get_ref().try_clone();
            self.watched = again.and_then(|again| watch(again, Interest::WRITABLE)).ok();
            if self.watched.is_none() {
                // No descriptor is left: it is tried again when others have had their turn.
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

    /// With room for two.
    async fn receive(socket: &Socket) -> Vec<u8> {
        let (mut first, mut second, mut meta) = ([0], [0], [RecvMeta::default(); 2]);
        let mut buffers = [IoSliceMut::new(&mut first), IoSliceMut::new(&mut second)];
        let count = poll_fn(|context| socket.poll_recv(context, &mut buffers, &mut meta)).await.unwrap();
        buffers[..count].iter().map(|buffer| buffer[0]).collect()
    }

    #[tokio::test]
    async fn no_packet_stays_behind_however_many_wait() {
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
    async fn the_system_is_asked_for_room_only_after_a_packet_found_none() {
        let socket = socket();
        let mut room = Arc::clone(&socket).create_io_poller();
        let mut nobody = Context::from_waker(Waker::noop());
        for _ in 0..2 {
            assert!(room.as_mut().poll_writable(&mut nobody).is_ready());
            socket.is_full.store(true, Ordering::Relaxed);
            assert!(room.as_mut().poll_writable(&mut nobody).is_pending());
            poll_fn(|context| room.as_mut().poll_writable(context)).await.unwrap();
        }
    }
}
