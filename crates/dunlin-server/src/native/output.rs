//! Answers that a connection has yet to send.

use crate::client::budget::Held;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::AsyncWrite;

/// Answers share a chunk, and so a write, until it has so many bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// In chunks, so that memory is given back as it is sent, also to a peer that never catches up.
#[derive(Default)]
pub(super) struct Output {
    chunks: VecDeque<Chunk>,
    /// Of the first chunk.
    sent: usize,
    unsent: usize,
    /// The stream may hold what it took, as TLS does.
    needs_flush: bool,
}

#[derive(Default)]
struct Chunk {
    bytes: Vec<u8>,
    held: Vec<Held>,
}

impl Output {
    /// Bytes that wait.
    pub fn unsent(&self) -> usize {
        self.unsent
    }

    /// Whether everything has left the stream.
    pub fn is_done(&self) -> bool {
        self.unsent == 0 && !self.needs_flush
    }

    /// Adds what `write` appends; `held` is kept until that is sent.
    pub fn put(&mut self, held: Option<Held>, write: impl FnOnce(&mut Vec<u8>)) {
        let mut chunk = self.chunks.pop_back_if(|last| last.bytes.len() < CHUNK_BYTES).unwrap_or_default();
        let before = chunk.bytes.len();
        write(&mut chunk.bytes);
        self.unsent += chunk.bytes.len() - before;
        chunk.held.extend(held);
        self.chunks.push_back(chunk);
    }

    /// Sends what the stream takes now, and says how many bytes that was. If any are left the task is woken for them.
    pub fn send(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> io::Result<usize> {
        let before = self.unsent;
        while self.unsent > 0
            && let Some(chunk) = self.chunks.front_mut()
            && let Poll::Ready(bytes) =
                Pin::new(&mut *stream).poll_write(context, &chunk.bytes[self.sent..])?
        {
            if bytes == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.sent += bytes;
            self.unsent -= bytes;
            self.needs_flush = true;
            if self.sent == chunk.bytes.len() {
                self.sent = 0;
                if chunk.bytes.len() < CHUNK_BYTES {
                    // Only the last one is not full: it serves again.
                    chunk.bytes.clear();
                    chunk.held.clear();
                } else {
                    self.chunks.pop_front();
                }
            }
        }
        if self.unsent == 0 && self.needs_flush {
            self.needs_flush = Pin::new(stream).poll_flush(context)?.is_pending();
        }
        Ok(before - self.unsent)
    }

    /// Gives back what an idle connection does not need.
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
    fn what_was_sent_is_not_kept_for_a_peer_that_never_catches_up() {
        let (mut ours, mut theirs) = tokio::io::duplex(5000);
        let (mut output, mut read) = (Output::default(), [0; 5000]);
        output.put(None, |out| out.extend([0; 5000]));
        for round in 1..=255 {
            output.put(None, |out| out.extend([round; 5000]));
            assert_eq!(output.send(&mut ours, &mut Context::from_waker(Waker::noop())).unwrap(), 5000);
            theirs.read_exact(&mut read).now_or_never().unwrap().unwrap();
            assert_eq!(read, [round - 1; 5000]);
            assert!(output.chunks.iter().map(|chunk| chunk.bytes.len()).sum::<usize>() < 2 * CHUNK_BYTES);
        }
    }
}
