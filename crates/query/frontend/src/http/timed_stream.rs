//! A stream that applies the timeouts and the memory budget of client connections to hyper's reads and writes, and
//! counts their bytes.

use super::session::HttpSession;
use crate::receive_budget::ReceiveShare;
use crate::timeouts::{ConnectionTimeouts, PeerAction};
use dunlin_query::ClientServices;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// Size of hyper's buffers, and so the maximum size of a request line with its headers.
pub(super) const BUFFER_BYTES: usize = 128 << 10;
/// Maximum size of a read. hyper enlarges its buffer whenever a read fills it, and keeps it while the connection is idle.
const READ_BYTES_MAX: u64 = (8 << 10) - 1;

/// Fails a read or write with [`io::ErrorKind::TimedOut`] when the peer has kept it waiting for too long. The caller
/// must not read while it is executing a request.
pub(super) struct TimedStream<'a, S> {
    stream: &'a mut S,
    services: &'a ClientServices,
    /// See [`HttpSession::unparsed_bytes`].
    unparsed_bytes: &'a AtomicUsize,
    /// The memory of a long request line and headers, until their response.
    head: ReceiveShare,
    timeouts: ConnectionTimeouts,
    /// Whether bytes have arrived since the last response.
    is_receiving: bool,
    /// Whether output is waiting for the peer, which then need not send anything.
    is_blocked: bool,
}

impl<'a, S> TimedStream<'a, S> {
    pub fn new(stream: &'a mut S, session: &'a HttpSession, head: ReceiveShare) -> TimedStream<'a, S> {
        let timeouts = ConnectionTimeouts::default();
        TimedStream {
            stream,
            services: &session.entrance.services,
            unparsed_bytes: &session.unparsed_bytes,
            head,
            timeouts,
            is_receiving: false,
            is_blocked: false,
        }
    }

    fn wait_for<T>(&mut self, action: PeerAction, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        self.timeouts.poll(self.services, action, context).map(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Returns the result of an output operation, unless it has been pending for too long.
    fn sent<T>(&mut self, polled: Poll<io::Result<T>>, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        self.is_blocked = polled.is_pending();
        if self.is_blocked {
            return self.wait_for(PeerAction::Read, context);
        }
        self.timeouts.restart_send();
        polled
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TimedStream<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let unparsed = self.unparsed_bytes.load(Ordering::Relaxed);
        if !ready!(self.head.poll_room(context, unparsed, Some(BUFFER_BYTES))) {
            return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
        }

        let before = buffer.filled().len();
        match Pin::new(&mut (&mut *self.stream).take(READ_BYTES_MAX)).poll_read(context, buffer)? {
            Poll::Ready(()) => {
                let bytes = buffer.filled().len() - before;
                self.services.stats.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
                self.unparsed_bytes.store(unparsed + bytes, Ordering::Relaxed);
                self.head.keep();
                self.is_receiving = true;
                self.timeouts.restart_silence();
                Poll::Ready(Ok(()))
            }
            Poll::Pending if self.is_blocked => Poll::Pending,
            Poll::Pending if self.is_receiving => {
                self.wait_for(PeerAction::FinishRequest { may_pause: false }, context)
            }
            Poll::Pending => self.wait_for(PeerAction::StartRequest, context),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TimedStream<'_, S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut *self.stream).poll_write_vectored(context, slices);
        if let Poll::Ready(Ok(bytes)) = polled {
            self.services.stats.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
            self.head.release();
            self.is_receiving = false;
            self.timeouts.end_request();
            self.timeouts.restart_silence();
        }
        self.sent(polled, context)
    }

    /// Makes hyper keep each body, and with it the reservation of its memory, instead of copying it.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut *self.stream).poll_flush(context);
        self.sent(polled, context)
    }

    /// Only flushes: the owner of the stream closes it.
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(context)
    }
}
