//! A stream that applies the timeouts of client connections to hyper's reads and writes, and counts their bytes.

use crate::timeouts::{ConnectionTimeouts, PeerAction};
use dunlin_query::ClientServices;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Fails a read or write with [`io::ErrorKind::TimedOut`] when the peer has kept it waiting for too long. The caller
/// must not read while it is executing a request.
pub(super) struct TimedStream<'a, S> {
    stream: &'a mut S,
    services: &'a ClientServices,
    timeouts: ConnectionTimeouts,
    /// Whether bytes have arrived since the last response.
    is_receiving: bool,
    /// Whether output is waiting for the peer, which then need not send anything.
    is_blocked: bool,
}

impl<'a, S> TimedStream<'a, S> {
    pub fn new(stream: &'a mut S, services: &'a ClientServices) -> TimedStream<'a, S> {
        let timeouts = ConnectionTimeouts::default();
        TimedStream { stream, services, timeouts, is_receiving: false, is_blocked: false }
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
        let before = buffer.filled().len();
        match Pin::new(&mut *self.stream).poll_read(context, buffer)? {
            Poll::Ready(()) => {
                let bytes = buffer.filled().len() - before;
                self.services.stats.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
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
