//! Accepting side of the transport: incoming connections, their calls and the responses.
//!
//! A call's future is first polled inline by the reader. Most responses are ready at that point and are sent
//! in one write with the others from the same read. The remaining calls complete in the same task,
//! concurrently with reading. A reader pauses while its stream has too many outstanding calls or unsent
//! responses, and QUIC flow control propagates that backpressure to the peer.

use super::dial::{Cause, ConnectionFailure, chain};
use super::frame::{
    self, FrameBatch, FrameReader, LANE_BODY_MAX, LANE_FRAME_MAX, RequestFrame, ResponseStatus,
};
use super::log_limiter::PeerLogLimiter;
use super::peer::{close_malformed, read_dedicated, reserve_read_space};
use super::send::{write_batch, write_only_frame};
use super::state::TransportShared;
use super::stats::TransportCounters;
use super::traffic::PeerTraffic;
use super::{calls, cert_rotation};
use crate::interface::{Incoming, Lane};
use crate::tls::{PeerRole, peer_name};
use bytes::Bytes;
use dunlin_types::runtime::{BoxFuture, Tagged};
use futures::future::{Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use quinn::{Connection, RecvStream, SendStream};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// Maximum number of concurrent handshakes. One costs as much CPU as a thousand requests.
const HANDSHAKES_MAX: usize = 32;
/// Timeout for an incoming handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of open connections; further incoming ones are rejected.
const CONNECTIONS_MAX: usize = 4096;
/// Maximum number of calls started before yielding to other tasks: about half a millisecond of work.
const FRAMES_PER_YIELD: usize = 48;
/// Time after which no further call starts before a yield. A call that reads a large record takes milliseconds.
const TIME_PER_YIELD: Duration = Duration::from_millis(5);
/// Number of calls between two readings of the clock.
const FRAMES_PER_CLOCK: usize = 4;
/// Maximum size of the unsent responses on one stream, in bytes.
const UNSENT_BYTES_MAX: usize = 8 << 20;

/// Accepts incoming connections until the endpoint is closed.
pub(super) async fn accept_loop(shared: Arc<TransportShared>) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let log_limiter = Arc::new(PeerLogLimiter::default());
    while let Some(incoming) = shared.endpoint.accept().await {
        let permit = handshakes.clone().try_acquire_owned().ok();
        let Some(permit) = permit.filter(|_| shared.endpoint.open_connections() < CONNECTIONS_MAX) else {
            TransportCounters::add(&shared.counters.rejected, 1);
            incoming.refuse();
            continue;
        };

        shared.runtime.spawn(accept_connection(shared.clone(), incoming, permit, log_limiter.clone()));
    }
}

/// Completes a peer's handshake, for which it holds `permit`, and serves the connection until it closes.
async fn accept_connection(
    shared: Arc<TransportShared>,
    incoming: quinn::Incoming,
    permit: OwnedSemaphorePermit,
    log_limiter: Arc<PeerLogLimiter>,
) {
    let from = incoming.remote_address();
    // Built per handshake, to use the current certificates and to record why this peer's was
    // rejected.
    let tls = shared.tls.lock().clone();
    let (config, verifier) = match tls.server_config() {
        Ok((crypto, verifier)) => {
            let mut config = shared.server_config.clone();
            config.crypto = Arc::new(crypto);
            (Arc::new(config), verifier)
        }
        Err(error) => return tracing::error!(%error, "this node's certificate cannot be used"),
    };

    let handshake = async { incoming.accept_with(config)?.await };
    let result = timeout_at(Instant::now() + HANDSHAKE_TIMEOUT, handshake).await;
    // The limit is on handshakes, so release the slot before serving the connection.
    drop(permit);

    match result {
        Ok(Ok(connection)) => {
            log_limiter.reset(from);
            if let Some(failure) = serve(shared.clone(), connection).await {
                TransportCounters::add(&shared.counters.rejected, 1);
                failure.log(from, &log_limiter);
            }
        }
        Ok(Err(error)) => {
            let failure = ConnectionFailure::from_handshake(&error, &verifier, &tls);
            if failure.cause == Cause::Other {
                let reason = failure.reason;
                return tracing::debug!(peer = %from, reason, "a peer did not complete its handshake");
            }
            TransportCounters::add(&shared.counters.rejected, 1);
            failure.log(from, &log_limiter);
        }
        Err(_) => tracing::debug!(peer = %from, "a peer's handshake timed out"),
    }
}

/// Incoming connection, shared by the tasks that serve its streams. Unfinished calls do not reference it, so
/// they keep neither the connection nor the socket open.
struct InboundSession {
    shared: Arc<TransportShared>,
    connection: Connection,
    peer_name: Arc<str>,
    peer_addr: SocketAddr,
    traffic: Arc<PeerTraffic>,
}

/// Serves a peer until its connection closes. Returns the reason if this node closed it.
async fn serve(shared: Arc<TransportShared>, connection: Connection) -> Option<ConnectionFailure> {
    // The handshake rejects certificates without a name, so this always succeeds.
    let peer_name = peer_name(&chain(&connection))?;
    TransportCounters::add(&shared.counters.accepted, 1);
    let peer_addr = connection.remote_address();
    let traffic = shared.traffic_of(&peer_name);
    let _tracked = traffic.track(&connection);
    let session =
        Arc::new(InboundSession { shared: shared.clone(), connection, peer_name, peer_addr, traffic });

    // The transport parameters limit the number of concurrent streams; their tasks exit when the connection
    // closes.
    let streams = async {
        while let Ok((send, receive)) = session.connection.accept_bi().await {
            shared.runtime.spawn(serve_stream(session.clone(), send, receive));
        }
    };
    let trusted = || shared.tls.lock().clone();
    tokio::select! {
        biased;
        () = streams => None,
        failure = cert_rotation::close_when_untrusted(&session.connection, PeerRole::Dialling, trusted) => Some(failure),
    }
}

async fn serve_stream(session: Arc<InboundSession>, send: SendStream, mut receive: RecvStream) {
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

/// Serves the calls on a lane's stream until the stream closes.
async fn serve_lane(session: Arc<InboundSession>, lane: Lane, send: SendStream, mut receive: RecvStream) {
    let _ = send.set_priority(frame::priority(lane));
    let outbox = Arc::new(ResponseQueue::default());
    let writer = session.shared.runtime.spawn(write_loop(
        session.shared.clone(),
        session.traffic.clone(),
        outbox.clone(),
        send,
    ));

    let mut reader = FrameReader::default();
    let mut unfinished = FuturesUnordered::new();
    let mut has_frames = false;
    loop {
        let more = async {
            // Also applies to buffered frames, of which one compressed read can hold thousands.
            outbox.wait_for_capacity().await;
            // Handle the buffered frames before reading more, so that the buffer cannot grow without bound.
            if has_frames {
                tokio::task::yield_now().await;
                return true;
            }
            reserve_read_space(&mut reader.received);
            matches!(receive.read_buf(&mut reader.received).await, Ok(1..))
        };
        tokio::select! {
            biased;
            Some((id, body)) = unfinished.next() => {
                outbox.call_finished();
                session.respond(lane, &outbox, id, body);
                continue;
            }
            more = more => if !more {
                break;
            }
        }

        match session.handle_frames(lane, &outbox, &mut reader, &unfinished) {
            Ok(drained) => has_frames = !drained,
            Err(error) => {
                close_malformed(&session.connection, &error);
                break;
            }
        }
    }

    outbox.close();
    writer.abort();
    // Handlers are not cancel-safe, so run the remaining calls to completion without the connection.
    drop((session, receive));
    while unfinished.next().await.is_some() {}
}

/// Future of an incoming call whose response is not ready yet, tagged with the call id. It is polled by the
/// stream's reader, because spawning a task per call would cost more than a write.
type UnfinishedCall = Tagged<u64, Bytes>;

impl InboundSession {
    /// Passes up to `FRAMES_PER_YIELD` complete request frames to the handler, and returns whether the reader
    /// has none left.
    fn handle_frames(
        self: &Arc<Self>,
        lane: Lane,
        outbox: &Arc<ResponseQueue>,
        reader: &mut FrameReader,
        unfinished: &FuturesUnordered<UnfinishedCall>,
    ) -> Result<bool, frame::MalformedFrame> {
        let mut started = None;
        for count in 1..=FRAMES_PER_YIELD {
            if count.is_multiple_of(FRAMES_PER_CLOCK) {
                let now = Instant::now();
                if now - *started.get_or_insert(now) > TIME_PER_YIELD {
                    break;
                }
            }

            let Some(content) = reader.next_frame(LANE_FRAME_MAX)? else { return Ok(true) };
            let request = frame::parse_request(content)?;
            let id = request.id;
            let Some(mut response) = self.start(lane, request) else {
                outbox.append(id, ResponseStatus::Rejected, &[]);
                continue;
            };

            // A call that is ready at once is answered here, without the cost of queueing its future.
            match response.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(body) => self.respond(lane, outbox, id, body),
                Poll::Pending => {
                    // The future is polled again before the next read, so the no-op waker cannot lose a
                    // wake-up.
                    TransportCounters::add(&self.shared.counters.handled_later, 1);
                    outbox.call_started();
                    unfinished.push(Tagged { tag: id, future: response });
                }
            }
        }
        Ok(false)
    }

    /// Passes a request to the handler and returns its future, or `None` if no handler is registered.
    fn start(&self, lane: Lane, request: RequestFrame) -> Option<BoxFuture<'static, Bytes>> {
        let handler = self.shared.handler.get()?.clone();
        TransportCounters::add(&self.shared.counters.handled, 1);
        Some(handler.handle(Incoming {
            peer_name: self.peer_name.clone(),
            peer_addr: self.peer_addr,
            lane,
            timeout: request.timeout,
            body: request.body,
        }))
    }

    fn respond(self: &Arc<Self>, lane: Lane, outbox: &Arc<ResponseQueue>, id: u64, body: Bytes) {
        if body.len() <= LANE_BODY_MAX {
            outbox.append(id, ResponseStatus::Handled, &body);
            return;
        }
        // Count a large response as an unfinished call until it is sent, to apply backpressure to the reader.
        outbox.call_started();
        let session = self.clone();
        let outbox = outbox.clone();
        self.shared.runtime.spawn(async move {
            if let Ok(stream) = session.connection.open_uni().await {
                let _ =
                    send_response(stream, &session.traffic, lane, id, ResponseStatus::Handled, body).await;
            }
            outbox.call_finished();
        });
    }
}

/// Serves the single call on a dedicated stream and responds on the same stream.
async fn serve_large(session: Arc<InboundSession>, lane: Lane, send: SendStream, mut receive: RecvStream) {
    let Some(content) = read_dedicated(&mut receive).await else { return };
    match frame::only_frame(content).and_then(frame::parse_request) {
        Ok(request) => {
            let id = request.id;
            let response = session.start(lane, request);
            let traffic = session.traffic.clone();
            // A slow handler must not keep the connection open.
            drop(session);

            let (status, body) = match response {
                None => (ResponseStatus::Rejected, Bytes::new()),
                Some(response) => match select(response, pin!(send.stopped())).await {
                    Either::Left((body, _)) => (ResponseStatus::Handled, body),
                    Either::Right((_, response)) => {
                        // The caller stopped waiting. Run the call to completion without the connection.
                        drop(send);
                        response.await;
                        return;
                    }
                },
            };
            let _ = send_response(send, &traffic, lane, id, status, body).await;
        }
        Err(error) => close_malformed(&session.connection, &error),
    }
}

async fn send_response(
    mut stream: SendStream,
    traffic: &PeerTraffic,
    lane: Lane,
    id: u64,
    status: ResponseStatus,
    body: Bytes,
) -> Result<(), quinn::WriteError> {
    let _ = stream.set_priority(traffic.next_priority(lane));
    let head = frame::response_head(id, status, body.len());
    write_only_frame(&mut stream, traffic, &head, body).await
}

/// Queue of responses for one lane's stream, waiting for its writer.
#[derive(Default)]
struct ResponseQueue {
    state: Mutex<ResponseQueueState>,
    /// Wakes the task that writes the queued responses to the stream.
    wake: Notify,
    /// Wakes the task that reads requests, when the response queue has capacity again.
    capacity_freed: Notify,
}

#[derive(Default)]
struct ResponseQueueState {
    unsent: FrameBatch,
    /// Number of calls whose responses are still outstanding.
    unfinished: usize,
    closed: bool,
}

impl ResponseQueueState {
    fn is_full(&self) -> bool {
        self.unfinished >= calls::CALLS_MAX || self.unsent.bytes.len() >= UNSENT_BYTES_MAX
    }
}

impl ResponseQueue {
    fn append(&self, id: u64, status: ResponseStatus, body: &[u8]) {
        let mut state = self.state.lock();
        if !state.closed && state.unsent.push(&frame::response_head(id, status, body.len()), body) {
            self.wake.notify_one();
        }
    }

    /// Exchanges the queued frames for an empty batch.
    fn swap_unsent(&self, batch: &mut FrameBatch) {
        let mut state = self.state.lock();
        if state.is_full() {
            self.capacity_freed.notify_one();
        }
        std::mem::swap(&mut state.unsent, batch);
    }

    fn call_started(&self) {
        self.state.lock().unfinished += 1;
    }

    fn call_finished(&self) {
        let mut state = self.state.lock();
        let was_full = state.is_full();
        state.unfinished -= 1;
        if was_full {
            self.capacity_freed.notify_one();
        }
    }

    fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.unsent = FrameBatch::default();
        self.capacity_freed.notify_one();
    }

    async fn wait_for_capacity(&self) {
        // `notify_one` stores a permit, so a wake-up between the check and the wait is not lost. The permit
        // may be stale, hence the loop.
        while self.state.lock().is_full() {
            self.capacity_freed.notified().await;
        }
    }
}

/// Sends a lane's queued responses, batching all that are waiting into one write.
async fn write_loop(
    shared: Arc<TransportShared>,
    traffic: Arc<PeerTraffic>,
    outbox: Arc<ResponseQueue>,
    mut stream: SendStream,
) {
    let mut batch = FrameBatch::default();
    loop {
        outbox.swap_unsent(&mut batch);
        if batch.frames == 0 {
            outbox.wake.notified().await;
            // As on the request path: if several frames are queued, yield so that more can join the batch.
            if outbox.state.lock().unsent.frames > 1 {
                tokio::task::yield_now().await;
            }
        } else if write_batch(&mut stream, &traffic, &mut batch, &shared.counters).await.is_err() {
            // A reader that waits for capacity would otherwise never see that the connection has closed.
            return outbox.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closing_a_full_queue_wakes_the_reader() {
        let outbox = ResponseQueue::default();
        outbox.state.lock().unsent.bytes.resize(UNSENT_BYTES_MAX, 0);
        let mut context = Context::from_waker(Waker::noop());
        let mut reader = pin!(outbox.wait_for_capacity());
        assert!(reader.as_mut().poll(&mut context).is_pending());
        outbox.close();
        assert!(reader.as_mut().poll(&mut context).is_ready());
    }
}
