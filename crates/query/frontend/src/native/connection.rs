//! The native protocol's codec: runs many requests concurrently and writes responses as they become ready.

use super::in_flight::{InFlightRequest, InFlightRequests};
use super::input::{NativeInput, NativeInputItem};
use super::order::AccessedKeys;
use super::outcome::RequestOutcome;
use super::reply::{ResponseEnvelope, failure};
use super::session::NativeSession;
use super::turn::ConnectionTurn;
use crate::codec::{
    Codec, ConnectionState, InputRoom, PartialRequest, RECEIVE_BUDGET_EXHAUSTED, WAITING_BUDGET_EXHAUSTED,
};
use crate::driver::ConnectionDriver;
use crate::output::UNSENT_BUDGET_EXHAUSTED;
use crate::receive_budget::ReceiveBudget;
use crate::stream::ClientStream;
use bytes::BytesMut;
use dunlin_native::response::{NativeErrorKind, NativeEvent};
use dunlin_native::{FrameFormat, NativeFrameError, NativeResponse};
use dunlin_types::ErrorCode;
use dunlin_types::runtime::{BoxFuture, Tagged};
use futures::FutureExt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum number of in-flight requests per connection; drivers send thousands over one. Further requests are
/// rejected rather than left unread, because heartbeats arrive among them.
const IN_FLIGHT_MAX: usize = 8192;
/// Interval at which a connection without requests frees its buffers.
const SHRINK_INTERVAL: Duration = Duration::from_secs(10);

/// Serves a connection in memory until the peer closes it, for the simulator.
///
/// # Errors
///
/// Fails on an I/O error, or if the peer stalls or stays idle past its timeout.
#[cfg(any(test, feature = "testing"))]
pub async fn serve_in_memory(
    stream: tokio::io::DuplexStream,
    services: Arc<dunlin_query::ClientServices>,
    native: Arc<super::NativeServices>,
    receiving: Arc<ReceiveBudget>,
) -> std::io::Result<()> {
    NativeConnection::new(stream, NativeSession::new(services, native), receiving)
        .run(std::future::pending())
        .await
}

/// A client connection that speaks the native protocol.
pub(crate) type NativeConnection<S> = ConnectionDriver<S, NativeCodec>;

impl<S: ClientStream> NativeConnection<S> {
    /// Creates the state for a newly accepted connection.
    pub fn new(stream: S, session: NativeSession, receiving: Arc<ReceiveBudget>) -> NativeConnection<S> {
        let services = &session.entrance.services;
        let state = ConnectionState::new(Arc::clone(services), Arc::clone(&session.entrance.client));
        let codec = NativeCodec {
            input: NativeInput::new(receiving),
            turn: None,
            planning: None,
            in_flight: InFlightRequests::new(services.settings.pipeline_in_parallel),
            events: None,
            shrink_timer: services.runtime().sleep(SHRINK_INTERVAL),
            session,
        };
        ConnectionDriver::with_codec(stream, state, codec)
    }
}

/// The native protocol's part of a connection.
pub(crate) struct NativeCodec {
    session: NativeSession,
    input: NativeInput,
    /// Present from the first request that is taken until the running ones are polled.
    turn: Option<ConnectionTurn>,
    /// The pending parsing and planning of a large statement, read of the schema or login, tagged with its stream id. No
    /// later request is accepted until it ends.
    planning: Option<Tagged<i16, RequestOutcome>>,
    in_flight: InFlightRequests,
    events: Option<mpsc::Receiver<NativeEvent>>,
    shrink_timer: BoxFuture<'static, ()>,
}

impl Codec for NativeCodec {
    const STARTS_PER_YIELD: u32 = 64;
    const IS_INTERACTIVE: bool = false;

    fn read_buffer(&mut self) -> &mut BytesMut {
        self.input.read_buffer()
    }

    fn on_read(&mut self) {
        self.input.on_read();
    }

    fn input_room(&mut self, context: &mut Context<'_>) -> InputRoom {
        self.input.room(context)
    }

    fn partial_request(&self) -> Option<PartialRequest> {
        (!self.input.is_empty()).then_some(PartialRequest::Continuous)
    }

    fn may_start(&self, state: &ConnectionState) -> bool {
        // A statement's keys are unknown until it is planned, so no later request may start yet.
        self.planning.is_none() && state.has_input() && state.has_output_capacity()
    }

    async fn start_request(&mut self, state: &mut ConnectionState) -> ControlFlow<()> {
        let turn = self.turn.get_or_insert_with(|| ConnectionTurn::begin(&state.services));
        let bytes_max = self.session.max_request_bytes(turn);
        match self.input.take(&mut self.session.format, bytes_max) {
            Ok(Some(NativeInputItem::Frame(frame))) => {
                debug_assert!(
                    self.planning.is_none(),
                    "invariant V14: the keys of an earlier statement are unknown"
                );
                let stream = frame.stream;
                let outcome = self.session.handle_frame(turn, frame);
                self.accept(state, stream, outcome);
            }
            Ok(Some(NativeInputItem::OutOfMemory(stream))) => {
                self.reject(state, stream, RECEIVE_BUDGET_EXHAUSTED)
            }
            Ok(None) if state.reading => state.starved = true,
            Ok(None) => state.close(),
            Err(error) => self.close_with_error(state, error),
        }
        ControlFlow::Continue(())
    }

    fn poll_requests(&mut self, state: &mut ConnectionState, context: &mut Context<'_>) -> Poll<()> {
        self.turn = None;
        let mut progress = Poll::Pending;
        while let Some(planning) = &mut self.planning
            && let Poll::Ready((stream, outcome)) = planning.poll_unpin(context)
        {
            self.planning = None;
            self.dispatch(state, stream, outcome);
            progress = Poll::Ready(());
        }
        if self.planning.is_none() {
            self.input.release_taken();
        }

        // Queued requests wait while the client is not reading, because their responses would only pile up.
        if state.has_output_capacity() && self.in_flight.can_advance() {
            self.in_flight.advance(state.services.runtime().mono());
        }
        let responded = self.in_flight.poll(context, |stream, response| {
            put(state, self.session.format, stream, response);
            // The driver yields, and then polls again.
            if state.client.pacer.is_due() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        if responded.is_ready() {
            // A long queue of requests that complete immediately must not delay other connections.
            state.must_yield |= self.in_flight.can_advance();
            progress = Poll::Ready(());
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
        // It may be first in the queue for memory.
        self.planning = None;
        let _ = self.in_flight.poll(context, |_, _| ControlFlow::Continue(()));
        if self.in_flight.is_running() { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl NativeCodec {
    /// Dispatches the outcome of a new request, and applies its changes of the session to the connection.
    fn accept(&mut self, state: &mut ConnectionState, stream: i16, outcome: RequestOutcome) {
        state.timeouts.end_request();
        self.dispatch(state, stream, outcome);
        // The response to `STARTUP` is the last frame outside a segment.
        if !self.input.has_segments()
            && let Some(format) = self.session.segment_format()
        {
            self.input.use_segments(format);
            state.output.use_segments(format);
        }
        if self.events.is_none() && self.session.listens() {
            self.events = Some(self.session.native.listeners.listen());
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
                self.submit(state, InFlightRequest { stream, access: AccessedKeys::default(), response }, 0);
            }
            RequestOutcome::Planning(planning) => {
                self.planning = Some(Tagged { tag: stream, future: planning })
            }
            RequestOutcome::Close => state.close(),
            RequestOutcome::Data { response, access, bytes } => {
                self.submit(state, InFlightRequest { stream, access, response }, bytes);
            }
        }
    }

    /// Starts, queues or rejects a request. `bytes` is the memory charged if it has to be queued.
    fn submit(&mut self, state: &mut ConnectionState, request: InFlightRequest, bytes: usize) {
        let InFlightRequest { stream, ref access, .. } = request;
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            self.reject(state, stream, "too many requests are in flight on this connection");
        } else if !self.in_flight.has_to_wait(access) {
            self.in_flight.begin(request);
        } else if let Some(held) = self.session.native.waiting.reserve(bytes) {
            let settings = &state.services.settings;
            let timeout = if access.is_read() { &settings.read_timeout } else { &settings.write_timeout };
            self.in_flight.queue(request, state.services.runtime().mono().after(timeout.get()), held);
        } else {
            self.reject(state, stream, WAITING_BUDGET_EXHAUSTED);
        }
    }

    fn put(&self, state: &mut ConnectionState, stream: i16, response: &ResponseEnvelope) {
        put(state, self.session.format, stream, response);
    }

    fn put_event(&self, state: &mut ConnectionState, event: NativeEvent) {
        if self.session.is_login_revoked() {
            state.close();
        } else if self.session.wants(&event) {
            // Events belong to no request and use stream id -1.
            self.put(state, -1, &NativeResponse::Event(event).into());
        }
    }

    fn reject(&self, state: &mut ConnectionState, stream: i16, why: &str) {
        reject(state, self.session.format, stream, why);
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

fn put(state: &mut ConnectionState, format: FrameFormat, stream: i16, response: &ResponseEnvelope) {
    // A write's response is never replaced: it has been applied, and `OVERLOADED` makes drivers resend.
    if let NativeResponse::Rows(rows) = &response.message
        && !response.is_write
        && !state.output.reserve(rows.cells.len())
    {
        return reject(state, format, stream, UNSENT_BUDGET_EXHAUSTED);
    }
    state.output.put_frame(response.message.needs_separate_segment(), |out| {
        response.message.put(out, stream, &response.extras, format);
    });
}

/// Responds with `OVERLOADED`. Use it only for requests that changed nothing, because drivers resend them.
fn reject(state: &mut ConnectionState, format: FrameFormat, stream: i16, why: &str) {
    state.services.backend.record_rejection(ErrorCode::Overloaded);
    put(state, format, stream, &failure(NativeErrorKind::Overloaded, why));
}
