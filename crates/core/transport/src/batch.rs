//! The receiver's side of the calls that have arrived together.
//!
//! A handler takes all calls of one read from the network at once. What does not depend on the call is then done once:
//! the checks of the sender, the reading of clocks, and the wait for the commit log. Each call keeps its own timeout and
//! response, so none waits for a slower one of its batch.

use bytes::Bytes;
use dunlin_types::runtime::BoxFuture;
use smallvec::SmallVec;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Traffic class of a message. Lanes do not block one another. The discriminants are sent in QUIC streams.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Lane {
    /// Heartbeats, membership, ring changes and schema. Highest priority.
    Gossip = 0,
    /// Client reads and writes.
    Request = 1,
    /// Hints, Merkle tree exchange and range transfer. Lowest priority, rate-limited.
    Bulk = 2,
}

/// Incoming call from a peer.
#[derive(Debug, Clone)]
pub struct Incoming {
    /// Node name from the peer's certificate (its SAN); in simulation, the peer's configured name.
    pub peer_name: Arc<str>,
    /// Source address of the call: the peer's main address, or on [`Lane::Request`] that of any of its
    /// workers.
    pub peer_addr: SocketAddr,
    /// Lane on which the call arrived.
    pub lane: Lane,
    /// Time that the caller will wait for the response; work beyond it is wasted.
    pub timeout: Duration,
    /// Encoded request message.
    pub body: Bytes,
}

/// The origin that the calls of one batch share. The fields are those of an [`Incoming`] call.
#[derive(Debug, Clone)]
#[allow(missing_docs, reason = "documented in `Incoming`")]
pub struct Caller {
    pub peer_name: Arc<str>,
    pub peer_addr: SocketAddr,
    pub lane: Lane,
}

/// Number that relates a response to its call.
pub type CallId = u64;

/// One call of a batch. The last two fields are those of an [`Incoming`] call.
#[derive(Debug)]
#[allow(missing_docs, reason = "documented in `Incoming`")]
pub struct BatchedCall {
    pub id: CallId,
    pub timeout: Duration,
    pub body: Bytes,
}

/// Encoded responses, each with the id of its call.
pub type CallResponses = SmallVec<(CallId, Bytes), 1>;

/// Calls that have arrived together from one peer on one lane. The handler must take them all, and respond once to each.
pub trait CallBatch {
    /// Returns the peer and the lane.
    fn caller(&self) -> &Caller;

    /// Takes the next call, in the order of arrival. Returns `None` at the end of the batch, which may come early
    /// if the handler has taken long.
    fn next_call(&mut self) -> Option<BatchedCall>;

    /// Responds to a call.
    fn respond(&mut self, id: CallId, body: Bytes);

    /// Responds to `calls` calls when the future completes. It runs to completion unless the node stops, and is first
    /// polled after the handler has returned.
    fn respond_later(&mut self, calls: usize, responses: BoxFuture<'static, CallResponses>);

    /// Like [`CallBatch::respond_later`] for one call, but first polls the future now. Calls therefore start in the order
    /// of their arrival.
    fn start(&mut self, mut response: BoxFuture<'static, CallResponses>) {
        // The future is polled again with a real waker, so no wake-up is lost.
        match response.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(responses) => {
                for (id, body) in responses {
                    self.respond(id, body);
                }
            }
            Poll::Pending => self.respond_later(1, response),
        }
    }
}

impl Caller {
    /// Returns a call of this caller's batch as a call of its own.
    pub fn incoming(&self, call: BatchedCall) -> Incoming {
        let Caller { peer_name, peer_addr, lane } = self.clone();
        Incoming { peer_name, peer_addr, lane, timeout: call.timeout, body: call.body }
    }
}

impl Incoming {
    /// Returns the call as one of a batch, with this id.
    pub fn into_batched(self, id: CallId) -> (Caller, BatchedCall) {
        let Incoming { peer_name, peer_addr, lane, timeout, body } = self;
        (Caller { peer_name, peer_addr, lane }, BatchedCall { id, timeout, body })
    }
}

/// A batch of one call.
struct SingleCall {
    caller: Caller,
    call: Option<BatchedCall>,
    response: Option<BoxFuture<'static, CallResponses>>,
}

impl CallBatch for SingleCall {
    fn caller(&self) -> &Caller {
        &self.caller
    }

    fn next_call(&mut self) -> Option<BatchedCall> {
        self.call.take()
    }

    fn respond(&mut self, id: CallId, body: Bytes) {
        self.respond_later(1, Box::pin(std::future::ready([(id, body)].into())));
    }

    fn respond_later(&mut self, _calls: usize, responses: BoxFuture<'static, CallResponses>) {
        assert!(self.response.replace(responses).is_none(), "a call gets one response");
    }
}

/// Has `handle_batch` serve a call as a batch of one, and returns the response.
pub async fn serve_as_batch(incoming: Incoming, handle_batch: impl FnOnce(&mut dyn CallBatch)) -> Bytes {
    let (caller, call) = incoming.into_batched(0);
    let mut batch = SingleCall { caller, call: Some(call), response: None };
    handle_batch(&mut batch);
    let mut responses = batch.response.expect("a handler responds to every call").await;
    responses.pop().expect("a handler responds to every call").1
}

/// Has `handle` serve each call of a batch by itself.
pub fn serve_each<F>(batch: &mut dyn CallBatch, mut handle: impl FnMut(Incoming) -> F)
where
    F: Future<Output = Bytes> + Send + 'static,
{
    while let Some(call) = batch.next_call() {
        let id = call.id;
        let response = handle(batch.caller().incoming(call));
        batch.start(Box::pin(async move { [(id, response.await)].into() }));
    }
}
