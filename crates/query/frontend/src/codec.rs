//! The interface between the connection driver and a client protocol.

use crate::output::OutputBuffer;
use crate::timeouts::{ConnectionTimeouts, ExpiredTimeout};
use bytes::BytesMut;
use dunlin_query::ClientServices;
use dunlin_query::tracking::connected::ConnectedClient;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Unsent response bytes at which a connection stops starting requests.
pub(crate) const BACKLOG_BYTES: usize = 256 << 10;

/// Error message for a request that was skipped because the memory for receiving large statements is
/// exhausted.
pub(crate) const RECEIVE_BUDGET_EXHAUSTED: &str =
    "out of receive memory: too many large statements are being received at once";

/// Error message for a request of the native protocol that would have to wait, but has no memory for that.
pub(crate) const WAITING_BUDGET_EXHAUSTED: &str =
    "node overloaded: memory for queued statements is exhausted; retry later";

/// The state of a connection that its driver and its codec share.
pub(crate) struct ConnectionState {
    pub services: Arc<ClientServices>,
    pub client: Arc<ConnectedClient>,
    pub output: OutputBuffer,
    pub timeouts: ConnectionTimeouts,
    /// Whether the input buffer held no complete request at the last check.
    pub starved: bool,
    /// More input may arrive: the peer has not closed its side, and the node is not draining.
    pub reading: bool,
    /// No more requests are taken from the input.
    pub closing: bool,
    /// Whether the peer may still be sending when the connection closes, so that its input must be drained
    /// first.
    pub linger: bool,
    /// The task must yield to other connections before it starts more work. They share its worker.
    pub must_yield: bool,
}

impl ConnectionState {
    pub fn new(services: Arc<ClientServices>, client: Arc<ConnectedClient>) -> ConnectionState {
        ConnectionState {
            output: OutputBuffer::new(&services.unsent_budget, services.settings.connection_bytes),
            services,
            client,
            timeouts: ConnectionTimeouts::default(),
            starved: true,
            reading: true,
            closing: false,
            linger: false,
            must_yield: false,
        }
    }

    /// Returns whether the unsent output is below the backlog limit.
    pub fn has_output_capacity(&self) -> bool {
        self.output.unsent() < BACKLOG_BYTES
    }

    /// Returns whether the input may have a request to take.
    pub fn has_input(&self) -> bool {
        !self.closing && !self.starved
    }

    /// Stops taking requests; the connection closes once the accepted ones have their responses. The peer may
    /// still be sending.
    pub fn close(&mut self) {
        (self.closing, self.linger) = (true, true);
    }
}

/// The kind of request of which only a part has been received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PartialRequest {
    /// A request that a person may be typing: its bytes may pause, and its timeout runs only while no other
    /// request is in flight.
    Interactive,
    /// A request whose bytes must keep arriving.
    Continuous,
}

/// The answer to whether a connection may read more input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InputRoom {
    /// It may.
    Free,
    /// It must wait for memory.
    Awaited,
    /// The buffered input must be checked again first.
    Changed,
    /// It has no memory, and cannot skip the request.
    Exhausted,
}

/// A client protocol: splits input into requests, orders and runs them, and encodes their responses.
///
/// The driver owns the stream and calls these methods from a single task.
pub(crate) trait Codec: Send {
    /// Number of calls of [`Codec::start_request`] after which the task yields to other connections.
    const STARTS_PER_YIELD: u32;
    /// Whether people type this protocol by hand. Input that produces no response then gets an immediate TCP
    /// ACK, and any progress on the connection restarts the stall and idle timeouts.
    const IS_INTERACTIVE: bool;

    /// Returns the input buffer, with spare capacity to read into.
    fn read_buffer(&mut self) -> &mut BytesMut;

    /// Called after the driver has read bytes into the codec's input buffer.
    fn on_read(&mut self);

    /// Reserves the memory of a partly received request. Called before each attempt to read; the task is woken when the
    /// answer changes.
    fn input_room(&mut self, context: &mut Context<'_>) -> InputRoom;

    /// Returns the kind of the request that is partly received, if there is one.
    fn partial_request(&self) -> Option<PartialRequest>;

    /// Returns whether there may be a request to start and the connection's limits allow it.
    fn may_start(&self, state: &ConnectionState) -> bool;

    /// Takes the next request and starts, queues or rejects it. Sets `state.starved` if there is none. The
    /// stream is not polled until this completes. Breaks if the next request must wait until earlier ones make progress.
    fn start_request(&mut self, state: &mut ConnectionState) -> impl Future<Output = ControlFlow<()>> + Send;

    /// Polls the requests in flight and appends the responses that are due to the output. Ready if anything
    /// progressed. Between [`Codec::start_request`] and the next read or wait, the driver always calls this.
    fn poll_requests(&mut self, state: &mut ConnectionState, context: &mut Context<'_>) -> Poll<()>;

    /// Returns whether [`Codec::poll_requests`] may have work for which nothing will wake the task.
    fn has_queued_work(&self) -> bool;

    /// Returns the size of the responses that are complete but not in the output yet.
    fn held_bytes(&self) -> usize {
        0
    }

    /// Returns whether the responses to all accepted requests are in the output.
    fn is_idle(&self) -> bool;

    /// Yields to other tasks.
    fn yield_now(&self, state: &ConnectionState) -> impl Future<Output = ()> + Send;

    /// Called when the node starts draining for shutdown, after which no more input is read.
    fn on_drain(&mut self, state: &mut ConnectionState);

    /// Called when the peer exceeds a timeout: either starts closing the connection gracefully, or fails.
    ///
    /// # Errors
    ///
    /// Fails if the connection must be dropped without a response.
    fn on_timeout(&mut self, _state: &mut ConnectionState, _timeout: ExpiredTimeout) -> io::Result<()> {
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Runs the started requests to completion and discards their responses.
    fn poll_discard(&mut self, context: &mut Context<'_>) -> Poll<()>;
}
