//! Server side of an in-memory test connection.

use crate::stream::ClientStream;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};

pub(crate) struct TestPipe {
    stream: DuplexStream,
    /// Number of times the peer's bytes were acknowledged.
    pub acknowledged: Arc<AtomicUsize>,
    /// Makes flushes stay pending, as they do with TLS while the peer is not reading.
    pub stalls_flush: bool,
    /// Whether the peer has reset the connection.
    pub is_reset: Arc<AtomicBool>,
}

impl TestPipe {
    /// Returns the client and server ends of a new connection.
    pub fn open() -> (DuplexStream, TestPipe) {
        let (ours, stream) = tokio::io::duplex(4096);
        (
            ours,
            TestPipe { stream, acknowledged: Arc::default(), stalls_flush: false, is_reset: Arc::default() },
        )
    }
}

impl ClientStream for TestPipe {
    fn acknowledge(&self) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
    }

    fn is_reset(&self) -> bool {
        self.is_reset.load(Ordering::Relaxed)
    }
}

impl AsyncRead for TestPipe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, to)
    }
}

impl AsyncWrite for TestPipe {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        from: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, from)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        if self.stalls_flush { Poll::Pending } else { Pin::new(&mut self.stream).poll_flush(context) }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
