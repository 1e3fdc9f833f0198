//! What has come over a connection, cut into frames. Memory is taken for bytes that came, never for what a header claims.

use crate::client::receiving::{Receiving, Share};
use bytes::{Buf, BytesMut};
use dunlin_native::frame::{self, HEADER_BYTES};
use dunlin_native::{Frame, FrameError};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Room for a read at first; it doubles while reads fill it.
const READ_BYTES_MIN: usize = 1 << 10;
const READ_BYTES_MAX: usize = 32 << 10;
/// What a connection may hold of a frame without asking.
const FREE_BYTES: usize = 64 << 10;

pub(super) struct Input {
    buffer: BytesMut,
    read_bytes: usize,
    receiving: Arc<Receiving>,
    /// While the buffer holds a long frame.
    share: Option<Share>,
    /// Bytes that still come of a frame that was refused.
    skipping: usize,
}

/// What came next.
pub(super) enum Taken {
    Frame(Frame),
    /// The node has no memory for the long frame of this stream: it is skipped.
    NoRoom(i16),
}

impl Input {
    pub fn new(receiving: Arc<Receiving>) -> Input {
        Input { buffer: BytesMut::new(), read_bytes: READ_BYTES_MIN, receiving, share: None, skipping: 0 }
    }

    /// Whether no frame has begun.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.skipping == 0
    }

    /// Reads once: how many bytes came, 0 at the end of the stream.
    pub fn poll_read(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let buffer = &mut self.buffer;
        if buffer.capacity() - buffer.len() < self.read_bytes / 2 {
            buffer.reserve(self.read_bytes);
        }
        let bytes = ready!(pin!(stream.read_buf(buffer)).poll(context))?;
        if buffer.len() == buffer.capacity() {
            self.read_bytes = READ_BYTES_MAX.min(self.read_bytes * 2);
        }
        if let Some(share) = &self.share {
            share.heard();
        }
        Poll::Ready(Ok(bytes))
    }

    /// Whether an unfinished frame had to make room for others; if not, the task is woken when it has.
    pub fn is_evicted(&self, context: &Context<'_>) -> bool {
        self.share.as_ref().is_some_and(|share| share.is_gone(context))
    }

    /// The next frame, whose body has at most so many bytes; `None` until more has come.
    pub fn take(&mut self, bytes_max: usize) -> Result<Option<Taken>, FrameError> {
        let skipped = self.skipping.min(self.buffer.len());
        self.buffer.advance(skipped);
        self.skipping -= skipped;
        if let Some(frame) = frame::take(&mut self.buffer, bytes_max)? {
            if self.share.take().is_some() {
                // What follows must not keep the long frame's memory.
                self.buffer = BytesMut::from(&self.buffer[..]);
            }
            return Ok(Some(Taken::Frame(frame)));
        }
        let held = self.buffer.len();
        let Some(&[_, _, high, low, _, length @ ..]) = self.buffer.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        if held <= FREE_BYTES || self.share.get_or_insert_with(|| self.receiving.share()).grow(held) {
            return Ok(None);
        }
        self.skipping = HEADER_BYTES + u32::from_be_bytes(length) as usize - held;
        (self.buffer, self.share) = (BytesMut::new(), None);
        Ok(Some(Taken::NoRoom(i16::from_be_bytes([high, low]))))
    }

    /// Gives back what an idle connection does not need.
    pub fn shrink(&mut self) {
        if self.is_empty() {
            (self.buffer, self.read_bytes) = (BytesMut::new(), READ_BYTES_MIN);
        }
    }
}
