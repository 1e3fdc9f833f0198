//! The native protocol's codec: runs many requests concurrently and writes responses as they become ready.

use super::NativeServices;
use super::in_flight::{InFlightRequest, InFlightRequests};
use super::order::Access;
use super::reply::{ResponseEnvelope, failure};
use super::session::{NativeSession, RequestOutcome};
use crate::codec::{Codec, ConnectionState, PartialRequest, RECEIVE_BUDGET_EXHAUSTED, RequestStart};
use crate::driver::ConnectionDriver;
use crate::output::UNSENT_BUDGET_EXHAUSTED;
use crate::receive_budget::{ReceiveBudget, ReceiveShare};
use crate::stream::ClientStream;
use bytes::{Buf, BytesMut};
use dunlin_native::frame::{self, HEADER_BYTES};
use dunlin_native::response::{NativeErrorKind, NativeEvent};
use dunlin_native::{FrameFormat, NativeFrame, NativeFrameError, NativeResponse};
use dunlin_query::ClientServices;
use dunlin_query::connected::ConnectedClient;
use dunlin_types::ErrorCode;
use dunlin_types::runtime::{BoxFuture, Tagged};
use futures::FutureExt;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum number of in-flight requests per connection; drivers send thousands over one. Further requests are
/// rejected rather than left unread, because heartbeats arrive among them.
const IN_FLIGHT_MAX: usize = 8192;
/// Interval at which a connection without requests frees its buffers.
const SHRINK_INTERVAL: Duration = Duration::from_secs(10);
/// Initial read size. It doubles, up to `READ_BYTES_MAX`, while reads fill the buffer.
const READ_BYTES_MIN: usize = 1 << 10;
const READ_BYTES_MAX: usize = 32 << 10;
/// Bytes of a frame that a connection may buffer without drawing on its port's memory budget for partly
/// received requests.
const FREE_BYTES: usize = 64 << 10;

/// Serves a connection in memory until the peer closes it, for the simulator.
///
/// # Errors
///
/// Fails on an I/O error, or if the peer stalls or stays idle past its timeout.
#[cfg(any(test, feature = "testing"))]
pub async fn serve_in_memory(
    stream: tokio::io::DuplexStream,
    services: Arc<ClientServices>,
    native: Arc<NativeServices>,
    receiving: Arc<ReceiveBudget>,
) -> std::io::Result<()> {
    NativeConnection::new(stream, services, native, receiving).run(std::future::pending()).await.map(drop)
}

/// A client connection that speaks the native protocol.
pub(crate) type NativeConnection<S> = ConnectionDriver<S, NativeCodec>;

impl<S: ClientStream> NativeConnection<S> {
    /// Creates the state for a newly accepted connection.
    pub fn new(
        stream: S,
        services: Arc<ClientServices>,
        native: Arc<NativeServices>,
        receiving: Arc<ReceiveBudget>,
    ) -> NativeConnection<S> {
        let codec = NativeCodec {
            session: NativeSession::new(Arc::clone(&services), Arc::clone(&native)),
            native,
            input: NativeInput::new(receiving),
            planning: None,
            in_flight: InFlightRequests::new(services.settings.pipeline_in_parallel),
            events: None,
            shrink_timer: services.runtime().sleep(SHRINK_INTERVAL),
        };
        ConnectionDriver::with_codec(stream, services, codec)
    }
}

/// The native protocol's part of a connection.
pub(crate) struct NativeCodec {
    session: NativeSession,
    native: Arc<NativeServices>,
    input: NativeInput,
    /// The pending parsing and planning of a large statement, or read of the schema, tagged with its stream id. No
    /// later request is accepted until it ends.
    planning: Option<Tagged<i16, RequestOutcome>>,
    in_flight: InFlightRequests,
    events: Option<mpsc::Receiver<NativeEvent>>,
    shrink_timer: BoxFuture<'static, ()>,
}

impl Codec for NativeCodec {
    const STARTS_PER_YIELD: u32 = 64;
    const IS_INTERACTIVE: bool = false;

    fn client(&self) -> &Arc<ConnectedClient> {
        self.session.client()
    }

    fn read_buffer(&mut self) -> &mut BytesMut {
        self.input.read_buffer()
    }

    fn on_read(&mut self) {
        self.input.on_read();
    }

    fn poll_eviction(&mut self, context: &Context<'_>) -> Poll<()> {
        let is_evicted = self.input.share.as_ref().is_some_and(|share| share.poll_evicted(context));
        if is_evicted { Poll::Ready(()) } else { Poll::Pending }
    }

    fn partial_request(&self) -> Option<PartialRequest> {
        (!self.input.is_empty()).then_some(PartialRequest::Continuous)
    }

    fn may_start(&self, state: &ConnectionState) -> bool {
        // A statement's keys are unknown until it is planned, so no later request may start yet.
        self.planning.is_none() && state.has_input() && state.has_output_capacity()
    }

    async fn start_request(&mut self, state: &mut ConnectionState) -> RequestStart {
        let bytes_max = self.session.max_request_bytes();
        match self.input.take(&mut self.session.format, bytes_max) {
            Ok(Some(NativeInputItem::Frame(frame))) => self.handle_frame(state, frame),
            Ok(Some(NativeInputItem::OutOfMemory(stream))) => {
                self.reject(state, stream, RECEIVE_BUDGET_EXHAUSTED)
            }
            Ok(None) if state.reading => state.starved = true,
            Ok(None) => state.close(),
            Err(error) => self.close_with_error(state, error),
        }
        RequestStart::Continue
    }

    fn poll_requests(&mut self, state: &mut ConnectionState, context: &mut Context<'_>) -> Poll<()> {
        let mut progress = Poll::Pending;
        while let Some(planning) = &mut self.planning
            && let Poll::Ready((stream, outcome)) = planning.poll_unpin(context)
        {
            self.planning = None;
            self.dispatch(state, stream, outcome);
            progress = Poll::Ready(());
        }
        // Queued requests wait while the client is not reading, because their responses would only pile up.
        if state.has_output_capacity() && self.in_flight.can_advance() {
            self.in_flight.advance(state.services.runtime().mono());
        }
        while let Poll::Ready(Some((stream, response))) = self.in_flight.poll_next(context) {
            self.put(state, stream, &response);
            // A long queue of requests that complete immediately must not delay other connections.
            state.must_yield |= self.in_flight.can_advance();
            progress = Poll::Ready(());
            // The driver yields, and then polls again.
            if self.session.client().pacer.is_due() {
                break;
            }
        }
        while let Some(events) = &mut self.events
            && let Poll::Ready(Some(event)) = events.poll_recv(context)
        {
            self.put_event(state, event);
            progress = Poll::Ready(());
        }
        // Use the absence of requests rather than silence as the criterion, because heartbeats continue on
        // idle connections.
        while self.in_flight.is_empty() && self.shrink_timer.poll_unpin(context).is_ready() {
            self.input.shrink();
            self.in_flight.shrink();
            state.output.shrink();
            self.shrink_timer = state.services.runtime().sleep(SHRINK_INTERVAL);
        }
        progress
    }

    fn has_queued_work(&self) -> bool {
        self.in_flight.can_advance()
    }

    fn is_idle(&self) -> bool {
        self.planning.is_none() && self.in_flight.is_empty()
    }

    fn yield_now(&self, state: &ConnectionState) -> impl Future<Output = ()> + Send {
        state.services.runtime().yield_now()
    }

    fn on_drain(&mut self, state: &mut ConnectionState) {
        state.close();
    }

    fn poll_discard(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while ready!(self.in_flight.poll_next(context)).is_some() {}
        Poll::Ready(())
    }
}

impl NativeCodec {
    fn handle_frame(&mut self, state: &mut ConnectionState, frame: NativeFrame) {
        debug_assert!(self.planning.is_none(), "invariant V14: the keys of an earlier statement are unknown");
        let stream = frame.stream;
        state.timeouts.end_request();
        let outcome = self.session.handle_frame(frame);
        self.dispatch(state, stream, outcome);
        if self.events.is_none() && self.session.listens() {
            self.events = Some(self.native.listeners.listen());
        }
    }

    fn dispatch(&mut self, state: &mut ConnectionState, stream: i16, outcome: RequestOutcome) {
        match outcome {
            RequestOutcome::Done(response) => {
                self.put(state, stream, &response);
                if self.session.is_login_revoked() {
                    state.close();
                }
            }
            RequestOutcome::Running(response) => {
                self.submit(state, Tagged { tag: (stream, Access::default()), future: response }, 0);
            }
            RequestOutcome::Planning(planning) => {
                self.planning = Some(Tagged { tag: stream, future: planning })
            }
            RequestOutcome::Data { response, access, bytes } => {
                self.submit(state, Tagged { tag: (stream, access), future: response }, bytes);
            }
        }
    }

    /// Starts, queues or rejects a request. `bytes` is the memory charged if it has to be queued.
    fn submit(&mut self, state: &mut ConnectionState, request: InFlightRequest, bytes: usize) {
        let (stream, ref access) = request.tag;
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            self.reject(state, stream, "too many requests are in flight on this connection");
        } else if !self.in_flight.has_to_wait(access) {
            self.in_flight.begin(request);
        } else if let Some(held) = self.native.waiting.reserve(bytes) {
            let settings = &state.services.settings;
            let timeout = if access.is_read() { &settings.read_timeout } else { &settings.write_timeout };
            self.in_flight.queue(request, state.services.runtime().mono().after(timeout.get()), held);
        } else {
            self.reject(
                state,
                stream,
                "node overloaded: memory for queued statements is exhausted; retry later",
            );
        }
    }

    fn put(&self, state: &mut ConnectionState, stream: i16, response: &ResponseEnvelope) {
        // A write's response is never replaced: it has been applied, and `OVERLOADED` makes drivers resend.
        if let NativeResponse::Rows(rows) = &response.message
            && !response.is_write
            && !state.output.reserve(rows.cells.len())
        {
            return self.reject(state, stream, UNSENT_BUDGET_EXHAUSTED);
        }
        state.output.put(|out| response.message.put(out, stream, &response.extras, self.session.format));
    }

    fn put_event(&self, state: &mut ConnectionState, event: NativeEvent) {
        if self.session.is_login_revoked() {
            state.close();
        } else if self.session.wants(&event) {
            // Events belong to no request and use stream id -1.
            self.put(state, -1, &NativeResponse::Event(event).into());
        }
    }

    /// Responds with `OVERLOADED`. Use it only for requests that changed nothing, because drivers resend
    /// them.
    fn reject(&self, state: &mut ConnectionState, stream: i16, why: &str) {
        state.services.backend.record_rejection(ErrorCode::Overloaded);
        self.put(state, stream, &failure(NativeErrorKind::Overloaded, why));
    }

    /// Sends a framing error to the client and closes the connection, since no further frame can be read.
    fn close_with_error(&self, state: &mut ConnectionState, error: NativeFrameError) {
        let kind = match error {
            NativeFrameError::TooLong { .. } => NativeErrorKind::Invalid,
            _ => NativeErrorKind::Protocol,
        };
        self.put(state, error.stream(), &failure(kind, error.to_string()));
        state.close();
    }
}

/// Input buffer of a native connection, split into frames. Memory is allocated only for bytes received, never
/// for the length that a header declares.
struct NativeInput {
    buffer: BytesMut,
    read_bytes: usize,
    receiving: Arc<ReceiveBudget>,
    /// This connection's share of the memory budget for partly received requests; present while a large frame
    /// is buffered.
    share: Option<ReceiveShare>,
    /// Remaining bytes of a rejected frame, to be discarded as they arrive.
    skipping: usize,
}

/// The next item in a native connection's input.
enum NativeInputItem {
    Frame(NativeFrame),
    /// A large frame was skipped because the memory for receiving requests is exhausted; holds its stream id.
    OutOfMemory(i16),
}

impl NativeInput {
    fn new(receiving: Arc<ReceiveBudget>) -> NativeInput {
        NativeInput {
            buffer: BytesMut::new(),
            read_bytes: READ_BYTES_MIN,
            receiving,
            share: None,
            skipping: 0,
        }
    }

    /// Returns whether no partial frame is buffered or being skipped.
    fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.skipping == 0
    }

    /// Returns the buffer with spare capacity to read into. After reading, call [`NativeInput::on_read`].
    fn read_buffer(&mut self) -> &mut BytesMut {
        if self.buffer.capacity() - self.buffer.len() < self.read_bytes / 2 {
            self.buffer.reserve(self.read_bytes);
        }
        &mut self.buffer
    }

    /// Updates the input state after the caller has read bytes into the buffer.
    fn on_read(&mut self) {
        if self.buffer.len() == self.buffer.capacity() {
            self.read_bytes = READ_BYTES_MAX.min(self.read_bytes * 2);
        }
        if let Some(share) = &self.share {
            share.mark_active();
        }
    }

    /// Returns the next frame, or `None` if it is incomplete.
    ///
    /// # Errors
    ///
    /// Fails if the frame header is invalid or declares a body longer than `bytes_max`.
    fn take(
        &mut self,
        format: &mut FrameFormat,
        bytes_max: usize,
    ) -> Result<Option<NativeInputItem>, NativeFrameError> {
        let skipped = self.skipping.min(self.buffer.len());
        self.buffer.advance(skipped);
        self.skipping -= skipped;
        if let Some(frame) = frame::take(&mut self.buffer, format, bytes_max)? {
            if self.share.take().is_some() {
                // Copy the remaining bytes, so that they do not keep the large frame's allocation alive.
                self.buffer = BytesMut::from(&self.buffer[..]);
            }
            return Ok(Some(NativeInputItem::Frame(frame)));
        }
        let held = self.buffer.len();
        let Some(&[_, _, high, low, _, length @ ..]) = self.buffer.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        if held <= FREE_BYTES || self.share.get_or_insert_with(|| self.receiving.share()).grow(held) {
            return Ok(None);
        }
        debug_assert_eq!(self.skipping, 0, "a header is read only after the rejected frame has been skipped");
        // The header gives the frame's length, so the rest can be skipped and the connection stays usable.
        self.skipping = HEADER_BYTES + u32::from_be_bytes(length) as usize - held;
        (self.buffer, self.share) = (BytesMut::new(), None);
        Ok(Some(NativeInputItem::OutOfMemory(i16::from_be_bytes([high, low]))))
    }

    /// Frees memory that an idle connection does not need.
    fn shrink(&mut self) {
        if self.is_empty() {
            (self.buffer, self.read_bytes) = (BytesMut::new(), READ_BYTES_MIN);
        }
    }
}
