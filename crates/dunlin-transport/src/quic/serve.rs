//! The accepting side: peers' connections, their calls, and the answers.
//!
//! A call's future is polled once where it was read; most answers are ready then and go out in one
//! write with all others of that read. The rest finish beside the reading, in the same task. A reader stops reading
//! while too much of its stream is unanswered, and QUIC's flow control passes that on to the peer.

use super::complaints::Complaints;
use super::dial::{Cause, Failure};
use super::frame::{self, LANE_BODY_MAX, LANE_FRAME_MAX, OWN_STREAM_MAX, Request, Status};
use super::peer::{BUFFER_KEPT_BYTES, close_malformed, make_room};
use super::stats::Counters;
use super::{Shared, calls, standing};
use crate::seam::{Incoming, Lane};
use crate::tls::{Peer, peer_name};
use bytes::{Bytes, BytesMut};
use dunlin_types::runtime::BoxFuture;
use futures::future::{Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use quinn::{Connection, RecvStream, SendStream};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Handshakes worked on at a time: one costs as much as a thousand requests.
const HANDSHAKES_MAX: usize = 32;
/// A handshake is given up after this.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Connections of peers.
const CONNECTIONS_MAX: usize = 4096;
/// Calls begun before others have their turn: about half a millisecond's work.
const STEP_FRAMES: usize = 48;
/// Answers that wait to be sent on one stream, bytes.
const UNSENT_BYTES_MAX: usize = 8 << 20;

/// Takes connections until the endpoint is closed.
pub(super) async fn accept_loop(shared: Arc<Shared>) {
    let handshakes = Arc::new(AtomicUsize::new(0));
    let complaints = Arc::new(Complaints::default());
    while let Some(incoming) = shared.endpoint.accept().await {
        let over = handshakes.load(Ordering::Relaxed) >= HANDSHAKES_MAX
            || shared.endpoint.open_connections() >= CONNECTIONS_MAX;
        if over {
            Counters::add(&shared.counters.refused, 1);
            incoming.refuse();
            continue;
        }
        let held = Held::new(handshakes.clone());
        let (shared, complaints) = (shared.clone(), complaints.clone());
        shared.clone().runtime.spawn(async move {
            let from = incoming.remote_address();
            let tls = shared.tls.lock().clone();
            let (config, verdict) = match tls.server_config() {
                Ok((crypto, verdict)) => {
                    let mut config = shared.server_config.clone();
                    config.crypto = Arc::new(crypto);
                    (Arc::new(config), verdict)
                }
                Err(error) => return tracing::error!(%error, "this node's certificate cannot be used"),
            };
            let handshake = async { incoming.accept_with(config)?.await };
            let result = timeout_at(Instant::now() + HANDSHAKE_TIMEOUT, handshake).await;
            drop(held);
            match result {
                Ok(Ok(connection)) => {
                    complaints.settled(from);
                    if let Some(failure) = serve(shared.clone(), connection).await {
                        Counters::add(&shared.counters.refused, 1);
                        failure.log(from, &complaints);
                    }
                }
                Ok(Err(error)) => {
                    let failure = Failure::of(&error, &verdict, &tls);
                    if failure.cause == Cause::Other {
                        let reason = failure.reason;
                        return tracing::debug!(peer = %from, reason, "a peer did not finish its handshake");
                    }
                    Counters::add(&shared.counters.refused, 1);
                    failure.log(from, &complaints);
                }
                Err(_) => tracing::debug!(peer = %from, "a peer did not finish its handshake in time"),
            }
        });
    }
}

/// Counts one handshake for as long as it lives.
struct Held(Arc<AtomicUsize>);

impl Held {
    fn new(count: Arc<AtomicUsize>) -> Held {
        count.fetch_add(1, Ordering::Relaxed);
        Held(count)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A peer's connection, as its streams see it. Unfinished calls do not hold it, so that they keep
/// neither connection nor socket open.
struct Session {
    shared: Arc<Shared>,
    connection: Connection,
    peer_name: Arc<str>,
    peer_addr: SocketAddr,
}

/// Serves a peer until its connection ends; why, if this node ended it.
async fn serve(shared: Arc<Shared>, connection: Connection) -> Option<Failure> {
    // Nobody without a name was let in.
    let peer_name = peer_name(&standing::chain(&connection))?;
    Counters::add(&shared.counters.accepted, 1);
    let peer_addr = connection.remote_address();
    let session = Arc::new(Session { shared: shared.clone(), connection, peer_name, peer_addr });
    // The number of streams at a time is bounded by the transport parameters; their tasks end with
    // the connection.
    let streams = async {
        while let Ok((send, receive)) = session.connection.accept_bi().await {
            shared.runtime.spawn(serve_stream(session.clone(), send, receive));
        }
    };
    let trusted = || shared.tls.lock().clone();
    tokio::select! {
        biased;
        () = streams => None,
        failure = standing::refuse_in_time(&session.connection, Peer::Dialling, trusted) => Some(failure),
    }
}

async fn serve_stream(session: Arc<Session>, send: SendStream, mut receive: RecvStream) {
    let mut kind = [0];
    if receive.read_exact(&mut kind).await.is_err() {
        return;
    }
    match frame::parse_stream_kind(kind[0]) {
        Ok((lane, false)) => serve_lane(session, lane, send, receive).await,
        Ok((lane, true)) => serve_large(session, lane, send, receive).await,
        Err(error) => close_malformed(&session.connection, &error),
    }
}

/// Answers the calls of a lane's stream until it ends.
async fn serve_lane(session: Arc<Session>, lane: Lane, send: SendStream, mut receive: RecvStream) {
    let _ = send.set_priority(frame::priority(lane));
    let outbox = Arc::new(Outbox::default());
    let writer = session.shared.runtime.spawn(write_loop(session.shared.clone(), outbox.clone(), send));
    let mut buffer = BytesMut::new();
    let mut unfinished = FuturesUnordered::new();
    let mut has_frames = false;
    loop {
        let more = async {
            if has_frames {
                tokio::task::yield_now().await;
                return true;
            }
            make_room(&mut buffer);
            outbox.wait_for_room().await;
            matches!(receive.read_buf(&mut buffer).await, Ok(1..))
        };
        tokio::select! {
            biased;
            Some((id, body)) = unfinished.next() => {
                outbox.end();
                session.answer(lane, &outbox, id, body);
                continue;
            }
            more = more => if !more {
                break;
            }
        }
        match session.handle_frames(lane, &outbox, &mut buffer, &unfinished) {
            Ok(are_all) => has_frames = !are_all,
            Err(error) => {
                close_malformed(&session.connection, &error);
                break;
            }
        }
    }
    outbox.close();
    writer.abort();
    // Calls run on, without the connection.
    drop((session, receive));
    while unfinished.next().await.is_some() {}
}

/// A call whose answer is still to come, with its id. (A task for each would cost more than a write does.)
struct Unfinished(u64, BoxFuture<'static, Bytes>);

impl Future for Unfinished {
    type Output = (u64, Bytes);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<(u64, Bytes)> {
        self.1.as_mut().poll(context).map(|body| (self.0, body))
    }
}

impl Session {
    /// Handles whole frames, as many as fit into a step of the node's thread; whether those are all.
    fn handle_frames(
        self: &Arc<Self>,
        lane: Lane,
        outbox: &Arc<Outbox>,
        buffer: &mut BytesMut,
        unfinished: &FuturesUnordered<Unfinished>,
    ) -> Result<bool, frame::FrameError> {
        for _ in 0..STEP_FRAMES {
            let Some(content) = frame::split_frame(buffer, LANE_FRAME_MAX)? else { return Ok(true) };
            let request = frame::parse_request(content)?;
            let id = request.id;
            let Some(mut answer) = self.start(lane, request) else {
                outbox.append(id, Status::Refused, &[]);
                continue;
            };
            match answer.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(body) => self.answer(lane, outbox, id, body),
                Poll::Pending => {
                    // Polled again before the next read, so the waker that does nothing loses nothing.
                    Counters::add(&self.shared.counters.handled_later, 1);
                    outbox.begin();
                    unfinished.push(Unfinished(id, answer));
                }
            }
        }
        Ok(false)
    }

    /// The handler's future, if there is a handler.
    fn start(&self, lane: Lane, request: Request) -> Option<BoxFuture<'static, Bytes>> {
        let handler = self.shared.handler.get()?.clone();
        Counters::add(&self.shared.counters.handled, 1);
        Some(handler.handle(Incoming {
            peer_name: self.peer_name.clone(),
            peer_addr: self.peer_addr,
            lane,
            timeout: request.timeout,
            body: request.body,
        }))
    }

    fn answer(self: &Arc<Self>, lane: Lane, outbox: &Arc<Outbox>, id: u64, body: Bytes) {
        if body.len() <= LANE_BODY_MAX {
            outbox.append(id, Status::Answered, &body);
            return;
        }
        // Counted like an unfinished call until it is sent, so that the reader waits.
        outbox.begin();
        let (session, outbox) = (self.clone(), outbox.clone());
        self.shared.runtime.spawn(async move {
            Counters::add(&session.shared.counters.large_messages, 1);
            if let Ok(stream) = session.connection.open_uni().await {
                let _ = send_answer(stream, lane, id, Status::Answered, body).await;
            }
            outbox.end();
        });
    }
}

/// Answers the one call of a stream, on that stream.
async fn serve_large(session: Arc<Session>, lane: Lane, send: SendStream, mut receive: RecvStream) {
    let Ok(content) = receive.read_to_end(OWN_STREAM_MAX).await else { return };
    match frame::only_frame(content).and_then(frame::parse_request) {
        Ok(request) => {
            let id = request.id;
            let answer = session.start(lane, request);
            drop(session);
            let (status, body) = match answer {
                None => (Status::Refused, Bytes::new()),
                Some(answer) => match select(answer, pin!(send.stopped())).await {
                    Either::Left((body, _)) => (Status::Answered, body),
                    Either::Right((_, answer)) => {
                        // Nobody waits any more. The call runs on, without the connection.
                        drop(send);
                        answer.await;
                        return;
                    }
                },
            };
            let _ = send_answer(send, lane, id, status, body).await;
        }
        Err(error) => close_malformed(&session.connection, &error),
    }
}

async fn send_answer(
    mut stream: SendStream,
    lane: Lane,
    id: u64,
    status: Status,
    body: Bytes,
) -> Result<(), quinn::WriteError> {
    let _ = stream.set_priority(frame::priority(lane) - 1);
    stream.write_all(&frame::answer_head(id, status, body.len())).await?;
    stream.write_chunk(body).await?;
    let _ = stream.finish();
    Ok(())
}

/// Answers of one lane's stream that its writer has not taken yet.
#[derive(Default)]
struct Outbox {
    state: Mutex<OutboxState>,
    /// Wakes the writer.
    wake: Notify,
    /// Wakes the reader when there is room again.
    room: Notify,
}

#[derive(Default)]
struct OutboxState {
    bytes: Vec<u8>,
    frames: u64,
    /// Calls whose answers are still to come.
    unfinished: usize,
    closed: bool,
}

impl OutboxState {
    fn is_full(&self) -> bool {
        self.unfinished >= calls::CALLS_MAX || self.bytes.len() >= UNSENT_BYTES_MAX
    }
}

impl Outbox {
    fn append(&self, id: u64, status: Status, body: &[u8]) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        if state.frames == 0 {
            self.wake.notify_one();
        }
        state.frames += 1;
        state.bytes.extend_from_slice(&frame::answer_head(id, status, body.len()));
        state.bytes.extend_from_slice(body);
    }

    fn begin(&self) {
        self.state.lock().unfinished += 1;
    }

    fn end(&self) {
        let mut state = self.state.lock();
        let was_full = state.is_full();
        state.unfinished -= 1;
        if was_full {
            self.room.notify_one();
        }
    }

    fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.bytes = Vec::new();
    }

    async fn wait_for_room(&self) {
        while self.state.lock().is_full() {
            self.room.notified().await;
        }
    }
}

/// Sends a lane's answers, all that wait in one write.
async fn write_loop(shared: Arc<Shared>, outbox: Arc<Outbox>, mut stream: SendStream) {
    let mut buffer = Vec::new();
    loop {
        let frames = {
            let mut state = outbox.state.lock();
            let was_full = state.is_full();
            std::mem::swap(&mut state.bytes, &mut buffer);
            if was_full {
                outbox.room.notify_one();
            }
            std::mem::take(&mut state.frames)
        };
        if frames == 0 {
            outbox.wake.notified().await;
            // As where requests are sent.
            if outbox.state.lock().frames > 1 {
                tokio::task::yield_now().await;
            }
            continue;
        }
        Counters::add(&shared.counters.frames, frames);
        Counters::add(&shared.counters.writes, 1);
        if stream.write_all(&buffer).await.is_err() {
            return;
        }
        buffer.clear();
        buffer.shrink_to(BUFFER_KEPT_BYTES);
    }
}
