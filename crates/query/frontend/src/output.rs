//! Output buffer of a connection in either protocol, charged to the node's budget for unsent responses.
//!
//! A read whose rows do not fit in the budget is rejected: it changed nothing, so the client may retry it.
//! All other responses are small and always sent.

use dunlin_native::segment::{SegmentEncoder, SegmentFormat};
use dunlin_query::limits::budget::{Budget, BudgetReservation};
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::AsyncWrite;

/// Responses share a chunk, and therefore a socket write, until the chunk reaches this size.
const CHUNK_BYTES: usize = 64 << 10;

/// Error message for a read whose response does not fit in the budget for unsent responses.
pub(crate) const UNSENT_BUDGET_EXHAUSTED: &str =
    "node overloaded: memory for unsent responses is exhausted; retry later";

/// Buffer of unsent responses. It is split into chunks so that memory is freed as it is sent, even if the
/// peer never catches up.
pub(crate) struct OutputBuffer {
    chunks: VecDeque<Vec<u8>>,
    /// Bytes of the first chunk that are already sent.
    sent: usize,
    unsent: usize,
    /// The stream may still buffer written bytes, as TLS does.
    needs_flush: bool,
    /// Bytes that need no reservation, so that slow readers of large values cannot block small reads.
    free_bytes: usize,
    reservation: BudgetReservation,
    /// Present once a native connection has switched to segments. Only the last chunk has an unfinished one.
    segments: Option<SegmentEncoder>,
}

impl OutputBuffer {
    /// Creates an empty buffer that draws on `budget` beyond `free_bytes`.
    pub fn new(budget: &Arc<Budget>, free_bytes: usize) -> OutputBuffer {
        OutputBuffer {
            chunks: VecDeque::new(),
            sent: 0,
            unsent: 0,
            needs_flush: false,
            free_bytes,
            reservation: BudgetReservation::empty(budget),
            segments: None,
        }
    }

    /// Wraps all later responses in segments. Those that are appended between two sends share one.
    pub fn use_segments(&mut self, format: SegmentFormat) {
        self.segments = Some(SegmentEncoder::new(format));
    }

    /// Returns the number of unsent bytes.
    pub fn unsent(&self) -> usize {
        self.unsent
    }

    /// Returns whether all bytes have been written and flushed.
    pub fn is_flushed(&self) -> bool {
        self.unsent == 0 && !self.needs_flush
    }

    /// Reserves node-wide memory for `bytes` of responses in addition to those in the buffer. Returns false
    /// if the budget for unsent responses is exhausted.
    pub fn reserve(&mut self, bytes: usize) -> bool {
        self.reservation.resize(self.charge(bytes))
    }

    /// Resizes this connection's memory reservation to what is left to send: the buffer, plus `waiting` bytes
    /// of responses not yet in it.
    pub fn adjust_reservation(&mut self, waiting: usize) {
        self.reservation.resize_saturating(self.charge(waiting));
    }

    fn charge(&self, waiting: usize) -> usize {
        // The first chunk is in memory until all of it is sent.
        (self.sent + self.unsent + waiting).saturating_sub(self.free_bytes)
    }

    /// Appends the bytes that `write` produces.
    pub fn put(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.put_frame(false, write);
    }

    /// Like [`OutputBuffer::put`], with the choice that [`SegmentEncoder::put`] offers.
    pub fn put_frame(&mut self, is_separate: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let chunk = match self.chunks.back_mut() {
            Some(last) if last.len() < CHUNK_BYTES => last,
            _ => self.chunks.push_back_mut(Vec::new()),
        };
        let before = chunk.len();
        if let Some(segments) = &mut self.segments {
            segments.put(chunk, is_separate, write);
            if chunk.len() >= CHUNK_BYTES {
                segments.finish(chunk);
            }
        } else {
            write(chunk);
        }
        // Compressing a segment can make the chunk shorter than it was.
        self.unsent = self.unsent + chunk.len() - before;
        // A compressed response leaves behind the capacity of its uncompressed form, which the budget does
        // not count.
        chunk.shrink_to(2 * chunk.len().max(CHUNK_BYTES));
    }

    /// Writes as much as the stream accepts now and returns the byte count. If bytes remain, the task is
    /// woken when the stream is writable.
    ///
    /// # Errors
    ///
    /// Fails if writing to or flushing the stream fails.
    pub fn send(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> io::Result<usize> {
        if let (Some(segments), Some(chunk)) = (&mut self.segments, self.chunks.back_mut()) {
            let unfinished = chunk.len();
            segments.finish(chunk);
            self.unsent = self.unsent + chunk.len() - unfinished;
        }

        let before = self.unsent;
        while self.unsent > 0
            && let Some(chunk) = self.chunks.front_mut()
            && let Poll::Ready(bytes) = Pin::new(&mut *stream).poll_write(context, &chunk[self.sent..])?
        {
            if bytes == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }

            self.sent += bytes;
            self.unsent -= bytes;
            self.needs_flush = true;
            if self.sent == chunk.len() {
                self.sent = 0;
                if chunk.len() < CHUNK_BYTES && chunk.capacity() <= self.free_bytes {
                    // Only the last chunk can be partly filled; reuse its allocation.
                    chunk.clear();
                } else {
                    self.chunks.pop_front();
                }
            }
        }
        debug_assert_eq!(self.sent + self.unsent, self.chunks.iter().map(Vec::len).sum::<usize>());

        // A TLS stream may still buffer what it has accepted.
        if self.unsent == 0 && self.needs_flush {
            self.needs_flush = Pin::new(stream).poll_flush(context)?.is_pending();
        }
        Ok(before - self.unsent)
    }

    /// Frees the buffer's memory if nothing is unsent.
    pub fn shrink(&mut self) {
        if self.unsent == 0 {
            self.chunks = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::task::Waker;
    use tokio::io::AsyncReadExt;

    #[test]
    fn response_that_shrinks_during_encoding_keeps_no_spare_capacity() {
        let mut output = OutputBuffer::new(&Arc::new(Budget::new(0)), CHUNK_BYTES);
        output.put(|out| {
            out.resize(16 * CHUNK_BYTES, 0);
            out.truncate(10);
        });
        assert!(output.chunks[0].capacity() <= 2 * CHUNK_BYTES);
    }

    #[test]
    fn segments_are_complete_across_chunks_and_partial_writes() {
        for format in [SegmentFormat::Plain, SegmentFormat::Lz4] {
            let (mut ours, mut theirs) = tokio::io::duplex(5000);
            let mut output = OutputBuffer::new(&Arc::new(Budget::new(0)), CHUNK_BYTES);
            output.use_segments(format);
            let (mut input, mut frames) = (bytes::BytesMut::new(), bytes::BytesMut::new());
            let mut expected = Vec::new();
            for round in 0..=255 {
                let frame = vec![round; if round == 50 { 200_000 } else { 3000 }];
                if round < 100 {
                    output.put(|out| out.extend_from_slice(&frame));
                    expected.extend_from_slice(&frame);
                }
                if !(10..60).contains(&round) {
                    output.send(&mut ours, &mut Context::from_waker(Waker::noop())).unwrap();
                    input.reserve(5000);
                    drop(theirs.read_buf(&mut input).now_or_never());
                }
            }
            while format.take(&mut input, &mut frames).unwrap() {}
            assert!(output.is_flushed() && input.is_empty() && frames == expected, "{format:?}");
        }
    }

    #[test]
    fn sent_bytes_are_freed_even_if_peer_never_catches_up() {
        let (mut ours, mut theirs) = tokio::io::duplex(5000);
        let (mut output, mut read) = (OutputBuffer::new(&Arc::new(Budget::new(0)), CHUNK_BYTES), [0; 5000]);
        output.put(|out| out.extend([0; 5000]));
        for round in 1..=255 {
            output.put(|out| out.extend([round; 5000]));
            assert_eq!(output.send(&mut ours, &mut Context::from_waker(Waker::noop())).unwrap(), 5000);
            theirs.read_exact(&mut read).now_or_never().unwrap().unwrap();
            assert_eq!(read, [round - 1; 5000]);
            assert!(output.chunks.iter().map(Vec::len).sum::<usize>() < 2 * CHUNK_BYTES);
        }
    }
}
