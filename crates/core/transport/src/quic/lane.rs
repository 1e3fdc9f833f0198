//! The task that serves the long-lived stream of one lane of an incoming connection.
//!
//! It passes the frames of each read to the handler as one batch, completes the calls that have to wait, and sends all
//! responses that are ready in one write. It stops reading while it has too many unfinished calls or unsent
//! responses, and QUIC flow control propagates that backpressure to the peer.

use super::calls::CALLS_MAX;
use super::frame::{
    self, FrameBatch, FrameReader, LANE_BODY_MAX, LANE_FRAME_MAX, MalformedFrame, ResponseStatus,
};
use super::peer::{close_malformed, reserve_read_space};
use super::send::{send_response, write_batch};
use super::state::TransportShared;
use super::stats::TransportCounters;
use super::traffic::PeerTraffic;
use crate::batch::{BatchedCall, CallBatch, CallId, CallResponses, Caller, Lane};
use bytes::Bytes;
use dunlin_types::runtime::{BoxFuture, Tagged};
use futures::future::{Fuse, FusedFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use quinn::{Connection, RecvStream, SendStream};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

/// Maximum number of calls in a batch, after which the task yields to others: about half a millisecond of work.
const BATCH_CALLS_MAX: usize = 48;
/// Time after which a batch ends early. A call that reads a large record takes milliseconds.
const BATCH_TIME_MAX: Duration = Duration::from_millis(5);
/// Number of calls between two readings of the clock.
const CALLS_PER_CLOCK: usize = 4;
/// Maximum size of the unsent responses on one stream, in bytes.
const UNSENT_BYTES_MAX: usize = 8 << 20;

/// Incoming connection, shared by the tasks that serve its streams. Unfinished calls do not reference it, so
/// they keep neither the connection nor the socket open.
pub(super) struct InboundSession {
    pub shared: Arc<TransportShared>,
    pub connection: Connection,
    pub peer_name: Arc<str>,
    pub peer_addr: SocketAddr,
    pub traffic: Arc<PeerTraffic>,
}

impl InboundSession {
    pub fn caller(&self, lane: Lane) -> Caller {
        Caller { peer_name: self.peer_name.clone(), peer_addr: self.peer_addr, lane }
    }
}

/// The calls and responses of one stream. To the handler, it is the current batch.
struct InboundLane {
    session: Arc<InboundSession>,
    caller: Caller,
    reader: FrameReader,
    batch: LaneBatchState,
    /// Futures of later responses, each tagged with its number of calls. Spawning a task for each would cost more than a
    /// write.
    unfinished: FuturesUnordered<Tagged<usize, CallResponses>>,
    /// Sum of those tags.
    unfinished_calls: usize,
    unsent: FrameBatch,
}

#[derive(Default)]
struct LaneBatchState {
    calls: usize,
    /// First reading of the clock.
    started: Option<Instant>,
    /// Whether the batch has ended before the complete frames did.
    is_cut: bool,
    error: Option<MalformedFrame>,
}

/// Serves the calls on a lane's stream until the stream closes.
pub(super) async fn serve_lane(
    session: Arc<InboundSession>,
    lane: Lane,
    send: SendStream,
    receive: RecvStream,
) {
    let _ = send.set_priority(frame::priority(lane));
    let mut inbound = InboundLane {
        caller: session.caller(lane),
        session,
        reader: FrameReader::default(),
        batch: LaneBatchState::default(),
        unfinished: FuturesUnordered::new(),
        unfinished_calls: 0,
        unsent: FrameBatch::default(),
    };
    inbound.run(send, receive).await;

    // Handlers are not cancel-safe, so run the remaining calls to completion without the connection.
    let mut unfinished = std::mem::take(&mut inbound.unfinished);
    drop(inbound);
    while unfinished.next().await.is_some() {}
}

impl InboundLane {
    /// Reads, completes and writes until the stream fails or a frame is malformed.
    async fn run(&mut self, send: SendStream, mut receive: RecvStream) {
        let InboundSession { shared, traffic, .. } = &*Arc::clone(&self.session);
        let write = |mut send: SendStream, mut frames: FrameBatch| async move {
            write_batch(&mut send, traffic, &mut frames, &shared.counters).await.map(|()| (send, frames))
        };
        // A write is not cancel-safe. It owns the stream and a buffer, and returns them when it ends.
        let mut idle = Some((send, FrameBatch::default()));
        let mut writing = pin!(Fuse::terminated());

        loop {
            let may_read = self.unfinished_calls < CALLS_MAX && self.unsent.bytes.len() < UNSENT_BYTES_MAX;
            let may_write = idle.is_some() && self.unsent.frames > 0;
            tokio::select! {
                biased;
                Some((calls, responses)) = self.unfinished.next(), if self.unfinished_calls > 0 => {
                    self.unfinished_calls -= calls;
                    for (id, body) in responses {
                        self.respond(id, body);
                    }
                }
                // Only once no further response is ready, so that they share the write.
                () = std::future::ready(()), if may_write => {
                    let (send, empty) = idle.take().expect("no write is in progress");
                    writing.set(write(send, std::mem::replace(&mut self.unsent, empty)).fuse());
                }
                written = &mut writing, if !writing.is_terminated() => match written {
                    Ok(parts) => idle = Some(parts),
                    Err(_) => return,
                },
                has_frames = next_frames(&mut receive, &mut self.reader, self.batch.is_cut), if may_read => {
                    if !has_frames {
                        return;
                    }
                    if let Err(error) = self.serve_batch() {
                        return close_malformed(&self.session.connection, &error);
                    }
                }
                // Otherwise a full lane would not see that its connection has closed.
                _ = self.session.connection.closed(), if !may_read => return,
            }
        }
    }

    /// Passes the complete frames to the handler, up to the limits of a batch.
    fn serve_batch(&mut self) -> Result<(), MalformedFrame> {
        self.batch = LaneBatchState::default();
        if let Some(handler) = self.session.shared.handler.get().cloned() {
            handler.handle_batch(self);
            TransportCounters::add(&self.session.shared.counters.handled, self.batch.calls as u64);
        } else {
            while let Some(call) = self.next_call() {
                self.unsent.push(&frame::response_head(call.id, ResponseStatus::Rejected, 0), &[]);
            }
        }
        self.batch.error.map_or(Ok(()), Err)
    }

    /// Sends a response that is too large for the lane's stream. It counts as an unfinished call until then.
    fn respond_on_own_stream(&mut self, id: CallId, body: Bytes) {
        let session = Arc::clone(&self.session);
        let lane = self.caller.lane;
        let sending = self.session.shared.runtime.spawn(async move {
            let stream = session.connection.open_uni().await.ok()?;
            send_response(stream, &session.traffic, lane, id, ResponseStatus::Handled, body).await.ok()
        });
        self.add_unfinished(1, Box::pin(sending.map(|_| CallResponses::new())));
    }

    fn add_unfinished(&mut self, calls: usize, future: BoxFuture<'static, CallResponses>) {
        debug_assert!(calls > 0, "futures are polled only while calls are unfinished");
        self.unfinished_calls += calls;
        self.unfinished.push(Tagged { tag: calls, future });
    }
}

/// Waits until `reader` may have further frames. Returns `false` if the stream has ended. Cancel-safe.
async fn next_frames(receive: &mut RecvStream, reader: &mut FrameReader, has_frames: bool) -> bool {
    // The buffered frames are handled before more are read, so that the buffer cannot grow without bound.
    if has_frames {
        tokio::task::yield_now().await;
        return true;
    }
    reserve_read_space(&mut reader.received);
    matches!(receive.read_buf(&mut reader.received).await, Ok(1..))
}

impl LaneBatchState {
    fn is_full(&mut self) -> bool {
        if !(self.calls + 1).is_multiple_of(CALLS_PER_CLOCK) {
            return self.calls >= BATCH_CALLS_MAX;
        }
        let now = Instant::now();
        now - *self.started.get_or_insert(now) > BATCH_TIME_MAX
    }
}

impl CallBatch for InboundLane {
    fn caller(&self) -> &Caller {
        &self.caller
    }

    fn next_call(&mut self) -> Option<BatchedCall> {
        self.batch.is_cut = self.batch.is_cut || self.batch.is_full();
        if self.batch.is_cut || self.batch.error.is_some() {
            return None;
        }

        let frame = self.reader.next_frame(LANE_FRAME_MAX).transpose()?;
        let call = frame.and_then(frame::parse_request).inspect_err(|error| self.batch.error = Some(*error));
        self.batch.calls += usize::from(call.is_ok());
        call.ok()
    }

    fn respond(&mut self, id: CallId, body: Bytes) {
        if body.len() > LANE_BODY_MAX {
            return self.respond_on_own_stream(id, body);
        }
        self.unsent.push(&frame::response_head(id, ResponseStatus::Handled, body.len()), &body);
    }

    fn respond_later(&mut self, calls: usize, responses: BoxFuture<'static, CallResponses>) {
        TransportCounters::add(&self.session.shared.counters.handled_later, calls as u64);
        self.add_unfinished(calls, responses);
    }
}
