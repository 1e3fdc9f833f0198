//! The text protocol's codec: takes statements from the input and writes their replies in order.
//!
//! A single pending statement is executed inline in the connection's task.
//! Pipelined statements on different keys run concurrently, still in this task. A statement that changes the
//! session, the schema or many keys waits until all earlier statements have been replied to.

use super::input::{InputFrame, TextInput};
use super::pipeline::Pipeline;
use super::reply::{WRITE_TIME_FIELD, error_reply};
use super::session::TextSession;
use crate::codec::{BACKLOG_BYTES, Codec, ConnectionState, InputRoom, PartialRequest};
use crate::driver::ConnectionDriver;
use crate::output::UNSENT_BUDGET_EXHAUSTED;
use crate::receive_budget::ReceiveBudget;
use crate::stream::ClientStream;
use crate::timeouts::ExpiredTimeout;
use bytes::BytesMut;
use dunlin_cql::{Body, CqlReply};
use dunlin_query::{LONG_BYTES, PlannedStatement, QueryError};
use dunlin_types::ErrorCode;
use dunlin_types::runtime::{boxed, boxed_in_place, reschedule};
use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// Serves a connection in memory until the peer closes it, for the simulator.
///
/// # Errors
///
/// Fails on an I/O error, or if the peer stalls or stays idle past its timeout.
#[cfg(any(test, feature = "testing"))]
pub async fn serve_in_memory(
    stream: tokio::io::DuplexStream,
    services: Arc<dunlin_query::ClientServices>,
    receiving: Arc<ReceiveBudget>,
) -> io::Result<()> {
    TextConnection::new(stream, TextSession::new(services), receiving).run(std::future::pending()).await
}

/// A client connection that speaks the text protocol.
pub(crate) type TextConnection<S> = ConnectionDriver<S, TextCodec>;

impl<S: ClientStream> TextConnection<S> {
    /// Creates the state for a newly accepted connection.
    pub fn new(stream: S, session: TextSession, receiving: Arc<ReceiveBudget>) -> TextConnection<S> {
        let state =
            ConnectionState::new(Arc::clone(&session.entrance.services), Arc::clone(session.client()));
        let codec = TextCodec {
            session,
            input: TextInput::new(state.services.settings.statement_bytes, receiving),
            pipeline: Pipeline::default(),
            blocked: None,
            is_exclusive: false,
            draining: false,
        };
        ConnectionDriver::with_codec(stream, state, codec)
    }
}

/// The text protocol's part of a connection.
pub(crate) struct TextCodec {
    session: TextSession,
    input: TextInput,
    pipeline: Pipeline,
    /// A parsed statement that must wait for earlier statements to finish.
    blocked: Option<Box<PlannedStatement>>,
    /// The pipeline has a statement that must run alone.
    is_exclusive: bool,
    /// The node is stopping.
    draining: bool,
}

impl Codec for TextCodec {
    const STARTS_PER_YIELD: u32 = 16;
    const IS_INTERACTIVE: bool = true;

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
        self.input.partial()
    }

    fn may_start(&self, state: &ConnectionState) -> bool {
        let settings = &state.services.settings;
        (self.blocked.is_some() || state.has_input())
            && state.output.unsent() + self.pipeline.held_bytes() < BACKLOG_BYTES
            && self.pipeline.len() < settings.pipeline
            && self.pipeline.running() < settings.pipeline_in_parallel
    }

    async fn start_request(&mut self, state: &mut ConnectionState) -> ControlFlow<()> {
        let prepared = match self.blocked.take() {
            Some(prepared) => Some(prepared),
            None => self.take_statement(state).await,
        };
        let Some(prepared) = prepared else { return ControlFlow::Continue(()) };

        // Earlier replies are flushed before a statement runs inline, because it may take a long time.
        let alone = self.pipeline.is_empty() && state.output.is_flushed();
        // A long read never runs inline, where the driver could not notice a disconnect.
        let at_once = alone && self.input.is_empty() && !prepared.is_unbounded();
        self.is_exclusive &= !self.pipeline.is_empty();
        let touched = if at_once { None } else { prepared.touched() };

        let is_concurrent = prepared.is_concurrent();
        if is_concurrent && at_once {
            // Invariant E5: the common case runs in this task, without a future on the heap.
            let reply = self.session.start(prepared).await;
            admit_and_put(state, reply);
        } else if is_concurrent && !self.is_exclusive && !self.pipeline.conflicts(touched) {
            let reply = boxed_in_place(
                #[inline(always)]
                || self.session.start(prepared),
            );
            self.pipeline.push_running(touched, reply);
        } else if !is_concurrent && alone && prepared.is_unbounded() {
            self.is_exclusive = true;
            self.pipeline.push_running(None, Box::pin(self.session.start(prepared)));
        } else if !is_concurrent && alone {
            let reply = boxed(self.session.run(prepared)).await;
            admit_and_put(state, reply);
            if self.session.is_ended() {
                (state.closing, state.linger) = (true, state.reading);
            }
        } else {
            // Invariant V14: no later statement is taken from the input until this one has started.
            self.blocked = Some(prepared);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    fn poll_requests(&mut self, state: &mut ConnectionState, context: &mut Context<'_>) -> Poll<()> {
        let mut progress = self.pipeline.poll(context, |reply, waiting| admit(state, reply, waiting));
        while state.has_output_capacity()
            && let Some(reply) = self.pipeline.take_reply()
        {
            put(state, &reply);
            progress = Poll::Ready(());
        }
        progress
    }

    fn has_queued_work(&self) -> bool {
        self.pipeline.has_reply()
    }

    fn held_bytes(&self) -> usize {
        self.pipeline.held_bytes()
    }

    fn is_idle(&self) -> bool {
        self.pipeline.is_empty() && self.blocked.is_none()
    }

    fn yield_now(&self, _: &ConnectionState) -> impl Future<Output = ()> + Send {
        // Yields are frequent, so they neither allocate nor wait for the runtime to poll its sockets.
        reschedule()
    }

    fn on_drain(&mut self, state: &mut ConnectionState) {
        // Complete statements that are already in the input are still executed.
        self.draining = true;
        state.linger = !self.pipeline.is_empty() || !state.output.is_flushed();
    }

    fn on_timeout(&mut self, state: &mut ConnectionState, timeout: ExpiredTimeout) -> io::Result<()> {
        let settings = &state.services.settings;
        let message = match timeout {
            ExpiredTimeout::SendStall | ExpiredTimeout::Idle => return Err(io::ErrorKind::TimedOut.into()),
            ExpiredTimeout::Receive => format!(
                "timed out: the statement was not fully received within {} s (client.receive_timeout_s)",
                settings.receive_timeout.as_secs()
            ),
            ExpiredTimeout::ReceiveStall => format!(
                "timed out: no more data of a large statement was received for {} s",
                settings.stall_timeout.as_secs()
            ),
        };
        self.reject(state, QueryError::not_applied(ErrorCode::Invalid, message));
        state.close();
        Ok(())
    }

    fn poll_discard(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while self.pipeline.running() > 0 {
            ready!(self.pipeline.poll(context, |_, _| CqlReply::ok()));
        }
        Poll::Ready(())
    }
}

impl TextCodec {
    /// Takes and parses the next statement from the input. An invalid or rejected statement gets its error
    /// reply here.
    async fn take_statement(&mut self, state: &mut ConnectionState) -> Option<Box<PlannedStatement>> {
        let Some(frame) = self.input.take() else {
            state.starved = true;
            if !state.reading {
                self.end_input(state);
            }
            return None;
        };

        state.timeouts.end_request();
        match frame {
            InputFrame::Statement(length) => {
                let prepared = match self.input.text(length) {
                    Ok(text) if text.len() < LONG_BYTES => {
                        self.session.prepare_small(text, &self.input.literals)
                    }
                    Ok(text) => boxed(prepare_large(&self.session, text, &mut self.pipeline, state)).await,
                    Err(error) => Err(counted(state, error.into())),
                };
                self.input.consume(length);
                return prepared.map_err(|error| self.reply_with(state, error)).ok();
            }
            InputFrame::Rejected(why) => self.reject(state, self.input.error(why)),
            InputFrame::Lost(why) => {
                self.reject(state, self.input.error(why));
                state.close();
            }
            InputFrame::Foreign(foreign) => {
                state.output.put(|out| out.extend_from_slice(&foreign.error_response()));
                let peer = state.client.peer.get().map(tracing::field::display);
                tracing::debug!(peer, protocol = foreign.name(), "client uses an unsupported protocol");
                state.close();
            }
        }
        None
    }

    /// Starts closing after the last complete statement, and reports an unfinished one unless draining.
    fn end_input(&mut self, state: &mut ConnectionState) {
        debug_assert!(
            self.blocked.is_none(),
            "invariant V14: the input is not read past a blocked statement"
        );
        state.closing = true;
        if let Some(error) = self.input.finish().filter(|_| !self.draining) {
            self.reject(state, error);
        }
    }

    /// Counts and answers input that is no statement.
    fn reject(&mut self, state: &mut ConnectionState, error: QueryError) {
        let error = counted(state, error);
        self.reply_with(state, error);
    }

    /// Queues the reply to a statement that was not executed, preserving reply order.
    fn reply_with(&mut self, state: &mut ConnectionState, error: QueryError) {
        let reply = error_reply(error);
        if self.pipeline.is_empty() {
            put(state, &reply);
        } else {
            self.pipeline.push_done(reply);
        }
    }
}

/// Parses and plans a large statement on another thread. Earlier statements go on meanwhile, because other
/// connections may be waiting for the memory of their records (invariant E7).
async fn prepare_large(
    session: &TextSession,
    text: &str,
    pipeline: &mut Pipeline,
    state: &mut ConnectionState,
) -> Result<Box<PlannedStatement>, QueryError> {
    let mut planning = pin!(session.prepare_large(text));
    poll_fn(|context| {
        let planned = planning.as_mut().poll(context);
        if planned.is_pending() {
            // The replies stay in the pipeline until the driver polls it.
            let _ = pipeline.poll(context, |reply, waiting| admit(state, reply, waiting));
        }
        planned
    })
    .await
}

/// Reserves memory for a reply that is queued behind `waiting` bytes of other unsent replies. Returns the
/// reply, or an error reply instead if its rows do not fit in the budget for unsent responses.
pub(super) fn admit(state: &mut ConnectionState, reply: CqlReply, waiting: usize) -> CqlReply {
    let bytes = reply.approximate_size();
    let max = state.services.settings.unsent_bytes;
    // The reply to an applied write is never replaced, because these errors say that nothing was applied.
    let is_replaceable = matches!(reply.body, Body::Rows { .. }) && reply.field(WRITE_TIME_FIELD).is_none();
    if !is_replaceable || state.output.reserve(waiting + bytes) {
        return reply;
    }
    let error = if bytes > max {
        let message =
            format!("response too large: {bytes} bytes, the limit is {max}; select less data per statement");
        QueryError::not_applied(ErrorCode::TooLarge, message)
    } else {
        QueryError::overloaded(UNSENT_BUDGET_EXHAUSTED, Duration::from_secs(1))
    };
    error_reply(counted(state, error))
}

/// Adds an error of the connection to the metrics.
fn counted(state: &ConnectionState, error: QueryError) -> QueryError {
    state.services.backend.record_rejection(error.code);
    error
}

fn put(state: &mut ConnectionState, reply: &CqlReply) {
    state.output.put(|out| {
        out.reserve(reply.approximate_size());
        reply.encode(out);
    });
}

fn admit_and_put(state: &mut ConnectionState, reply: CqlReply) {
    let reply = admit(state, reply, 0);
    put(state, &reply);
}
