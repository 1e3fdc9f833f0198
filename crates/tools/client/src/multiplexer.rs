//! A connection shared by many callers: statements are pipelined, and replies are matched to callers in
//! order.
//!
//! A cancelled caller keeps its position in the queue. Its reply is read and discarded, so no caller receives
//! another's reply. Only the connection's own task reads and writes, so dropping a caller's future cannot
//! leave a partial statement or reply. If the oldest statement times out, the connection is closed, because
//! all others wait behind it.

use crate::connection::{Connection, MaybeTlsStream};
use crate::error::timed_out;
use crate::reply::{ErrorReply, StatementReply, outcome};
use bytes::Bytes;
use dunlin_cql::text::reply::ReplyReader;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

/// Statements are coalesced up to this many bytes per write. A larger statement is written without copying.
const COALESCE_BYTES: usize = 64 << 10;

/// A statement submitted to a shared connection. If it is dropped without a reply, it was never sent.
pub(crate) struct SubmittedStatement {
    /// One complete statement.
    pub text: Bytes,
    /// Maximum time that the statement may wait for its reply once it is the oldest on the connection; the
    /// connection is then closed.
    pub stall_timeout: Duration,
    /// Channel that delivers the reply or connection error to the caller.
    pub response: oneshot::Sender<ReplyOutcome>,
    /// In-flight permit, released when the reply arrives even if the caller was cancelled.
    pub _permit: OwnedSemaphorePermit,
}

impl SubmittedStatement {
    fn complete(self, outcome: ReplyOutcome) {
        // The caller may have been cancelled.
        let _ = self.response.send(outcome);
    }
}

/// Result of a statement that was sent: its reply, the node's error reply, or the loss of the connection.
pub(crate) type ReplyOutcome = io::Result<Result<StatementReply, ErrorReply>>;

/// Handle to a shared connection. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    requests: mpsc::Sender<SubmittedStatement>,
    task: JoinHandle<()>,
}

impl Drop for SharedConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl SharedConnection {
    /// Spawns the task that shares an idle connection among at most `in_flight_max` concurrent statements.
    pub(crate) fn share(connection: Connection, in_flight_max: usize) -> SharedConnection {
        let (requests, queued) = mpsc::channel(in_flight_max);
        let (stream, reader) = connection.into_parts();
        SharedConnection { requests, task: tokio::spawn(drive(stream, reader, queued)) }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    /// Queues a statement if the connection is open. The caller's permit guarantees that the queue has
    /// capacity.
    pub(crate) fn send(&self, request: SubmittedStatement) {
        // A statement that cannot be queued is dropped, which tells its caller that it was not sent.
        let _ = self.requests.try_send(request);
    }
}

/// Drives the connection until it fails or is closed, then notifies all waiting callers.
async fn drive(stream: MaybeTlsStream, reader: ReplyReader, queued: mpsc::Receiver<SubmittedStatement>) {
    let pending = PendingReplies::default();
    let (read, write) = tokio::io::split(stream);
    let Err(lost) = tokio::select! {
        biased;
        // Polled first, so that replies that have arrived are delivered before a write error fails the rest.
        ended = receive(read, reader, &pending) => ended,
        ended = send(write, queued, &pending) => ended,
    };
    pending.fail_all(&lost);
}

async fn send(
    mut stream: WriteHalf<MaybeTlsStream>,
    mut queued: mpsc::Receiver<SubmittedStatement>,
    pending: &PendingReplies,
) -> io::Result<Infallible> {
    let mut coalesced = Vec::new();
    loop {
        let mut next = Some(queued.recv().await.ok_or_else(client_closed)?);
        while let Some(request) = next {
            // Skip statements whose callers were already cancelled.
            if !request.response.is_closed() {
                // Register the caller before writing, so that the reply always finds it.
                let text = pending.push(request);
                if text.len() > COALESCE_BYTES {
                    write_both(&mut stream, &mut coalesced, &text).await?;
                } else {
                    coalesced.extend_from_slice(&text);
                }
            }
            // Only statements that are already queued are added, so coalescing never waits for more.
            next = if coalesced.len() < COALESCE_BYTES { queued.try_recv().ok() } else { None };
        }

        write_both(&mut stream, &mut coalesced, &[]).await?;
    }
}

async fn write_both(
    stream: &mut WriteHalf<MaybeTlsStream>,
    coalesced: &mut Vec<u8>,
    long: &[u8],
) -> io::Result<()> {
    stream.write_all(coalesced).await?;
    coalesced.clear();
    stream.write_all(long).await?;
    stream.flush().await
}

async fn receive(
    mut stream: ReadHalf<MaybeTlsStream>,
    mut reader: ReplyReader,
    pending: &PendingReplies,
) -> io::Result<Infallible> {
    loop {
        while let Some(reply) = reader.take_reply().map_err(protocol_error)? {
            let unexpected = || protocol_error("received a reply although no statement is pending");
            pending.pop().ok_or_else(unexpected)?.complete(Ok(outcome(reply)));
        }
        let more = stream.read_buf(reader.buffer_mut());
        let read = match pending.overdue_at() {
            Some(at) => timeout_at(at, more).await.map_err(|_| timed_out())?,
            None => tokio::select! {
                biased;
                read = more => read,
                () = pending.added.notified() => continue,
            },
        };
        if read? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the node closed the connection"));
        }
    }
}

fn protocol_error(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("protocol error: {what}"))
}

/// Statements that were sent and await their replies, oldest first.
#[derive(Default)]
struct PendingReplies {
    /// Each statement with the time at which it was sent or, if later, became the oldest one.
    waiting: Mutex<VecDeque<(SubmittedStatement, Instant)>>,
    /// Notified when a statement is added, so that an idle reader starts its timeout.
    added: Notify,
}

impl PendingReplies {
    /// Adds a statement, and takes its text.
    fn push(&self, mut request: SubmittedStatement) -> Bytes {
        let text = std::mem::take(&mut request.text);
        self.waiting.lock().push_back((request, Instant::now()));
        // `notify_one` stores a permit, so the wakeup is not lost if the reader is not waiting yet.
        self.added.notify_one();
        text
    }

    fn pop(&self) -> Option<SubmittedStatement> {
        let mut waiting = self.waiting.lock();
        let (oldest, _) = waiting.pop_front()?;
        if let Some((_, since)) = waiting.front_mut() {
            // Replies arrive in order, so time spent behind earlier statements does not count as a stall.
            *since = Instant::now();
        }
        Some(oldest)
    }

    /// Returns when the oldest statement times out, or `None` if none is pending.
    fn overdue_at(&self) -> Option<Instant> {
        self.waiting.lock().front().map(|(oldest, since)| *since + oldest.stall_timeout)
    }

    fn fail_all(&self, lost: &io::Error) {
        let all = std::mem::take(&mut *self.waiting.lock());
        for (waiting, _) in all {
            waiting.complete(Err(io::Error::new(lost.kind(), lost.to_string())));
        }
    }
}

impl Drop for PendingReplies {
    /// Fails the pending statements even if the task was aborted, so that their callers know that they were
    /// sent.
    fn drop(&mut self) {
        self.fail_all(&client_closed());
    }
}

fn client_closed() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the client was closed")
}
