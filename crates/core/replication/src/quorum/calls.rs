//! Calls to replicas: how a request is executed on this node or sent to another, and how it can end.

use super::errors::outcome_of;
use bytes::Bytes;
use dunlin_peers::core::{ReplicationCore, decode_response};
use dunlin_peers::message::{ReplicaRejection, ReplicaResponse};
use dunlin_peers::store::StoreError;
use dunlin_peers::view::View;
use dunlin_transport::{CallObserver, CallOutcome, Lane, PendingResponse, TransportError};
use dunlin_types::{HostId, MonoTime, ReplicaOutcome};
use smallvec::SmallVec;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// A kind of request that a coordinator sends to replicas.
pub trait Call {
    /// Result of a replica that succeeds.
    type Reply;
    /// Execution on this node. It is stored unboxed, so a call that needs no waiting allocates nothing.
    type Local: Future<Output = CallResult<Self::Reply>> + Unpin;

    /// Measurements that the responses add to the health of their senders.
    const MEASURES: Measures = Measures::Nothing;

    /// Encodes the request for other nodes, with the ring layouts of `view`.
    fn encode(&self, view: &View) -> Bytes;

    /// Returns the reply in a response; `None` if the response is of another kind or malformed.
    fn decode(response: ReplicaResponse) -> Option<Self::Reply>;

    /// Returns whether the request is idempotent and carries records, so that it goes to another data centre through
    /// a relay.
    fn is_relayed(&self) -> bool {
        false
    }

    /// Starts the request on this node. Returns `None` if the caller does that itself.
    fn local(&self, _core: &Arc<ReplicationCore>) -> Option<Self::Local> {
        None
    }

    /// Returns the size of the records in a reply, if the request is a step of a scan or of an index query.
    fn record_bytes(_reply: &Self::Reply) -> usize {
        0
    }

    /// Returns the reply of a replica without data, if the request is a read that may count it for a witness: a replica
    /// outside the ring layout that serves reads.
    fn empty_reply() -> Option<Self::Reply> {
        None
    }

    /// Returns the outcome that errors report for a replica with this reply.
    fn outcome(_reply: &Self::Reply) -> ReplicaOutcome {
        ReplicaOutcome::Ok
    }
}

/// Measurements that the responses to a [`Call`] add to the [health](dunlin_peers::view::peer::PeerHealth) of their senders.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Measures {
    /// Nothing, which saves reading the clock.
    Nothing,
    /// The peer's latency, and that it is up.
    Latency,
}

/// Reason why a replica returned no reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplicaError {
    /// The replica rejected the request.
    Rejected(ReplicaRejection),
    /// There was no valid response.
    Failed(ReplicaOutcome),
}

/// Result of a call to one replica.
pub type CallResult<T> = Result<T, ReplicaError>;

impl ReplicaError {
    /// Returns the outcome that errors report for the replica.
    pub fn outcome(&self) -> ReplicaOutcome {
        match self {
            ReplicaError::Rejected(rejection) => outcome_of(rejection),
            ReplicaError::Failed(outcome) => *outcome,
        }
    }
}

impl From<StoreError> for ReplicaError {
    fn from(error: StoreError) -> ReplicaError {
        ReplicaError::Failed(outcome_of(&error.into()))
    }
}

/// A call that has not ended. It needs no allocation.
pub(crate) struct OutstandingCall<C: Call> {
    /// Number by which the caller knows the call.
    tag: u32,
    started: MonoTime,
    has_waited: bool,
    execution: Execution<C::Local>,
}

/// The work of a call: `L` on this node, or the wait for another node's encoded response.
pub(super) enum Execution<L> {
    Local(L),
    Remote(PendingResponse),
}

impl<L> Execution<L> {
    /// Sends an encoded request to another node.
    pub fn remote(core: &ReplicationCore, view: &View, host: HostId, body: Bytes, timeout: Duration) -> Self {
        Execution::Remote(match view.peers.get(&host) {
            Some(peer) => core.transport.call(peer.address, Lane::Request, body, timeout),
            None => PendingResponse::failed(TransportError::Unreachable("not a member".into())),
        })
    }
}

/// A call that has ended.
pub(crate) struct EndedCall<C: Call> {
    pub tag: usize,
    pub result: CallResult<C::Reply>,
    /// Start of the call; `None` if this node executed it without waiting.
    started: Option<MonoTime>,
    /// For a call to another node, whether a response arrived.
    has_responded: Option<bool>,
}

impl<C: Call> OutstandingCall<C> {
    pub(super) fn new(tag: usize, started: MonoTime, execution: Execution<C::Local>) -> OutstandingCall<C> {
        let tag = u32::try_from(tag).expect("a request makes a bounded number of calls");
        OutstandingCall { tag, started, has_waited: false, execution }
    }

    /// Returns the number by which the caller knows the call.
    #[inline]
    pub(super) fn tag(&self) -> usize {
        self.tag as usize
    }

    /// Has the transport report the end of the call to `observer`, with the call's tag.
    ///
    /// # Errors
    ///
    /// Returns the call if it ends only by being polled.
    #[inline]
    pub(crate) fn pass_to(self, observer: Arc<dyn CallObserver>) -> Result<(), OutstandingCall<C>> {
        let Execution::Remote(response) = self.execution else { return Err(self) };
        let unpassed = |response| OutstandingCall { execution: Execution::Remote(response), ..self };
        response.pass_to(observer, self.tag).map_err(unpassed)
    }
}

impl<C: Call> Future for OutstandingCall<C> {
    type Output = EndedCall<C>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<EndedCall<C>> {
        let call = self.get_mut();
        let tag = call.tag as usize;
        let has_waited = std::mem::replace(&mut call.has_waited, true);
        match &mut call.execution {
            Execution::Local(local) => Pin::new(local).poll(context).map(|result| EndedCall {
                tag,
                result,
                started: has_waited.then_some(call.started),
                has_responded: None,
            }),
            Execution::Remote(response) => Pin::new(response).poll(context).map(|response| EndedCall {
                tag,
                started: Some(call.started),
                has_responded: Some(response.is_ok()),
                result: decode_reply::<C>(response),
            }),
        }
    }
}

/// Decodes the result of a transport call as the reply to a request of kind `C`.
#[inline]
fn decode_reply<C: Call>(response: CallOutcome) -> CallResult<C::Reply> {
    match decode_response(response) {
        Ok(ReplicaResponse::Rejected(rejection)) => Err(ReplicaError::Rejected(rejection)),
        Ok(response) => C::decode(response).ok_or(ReplicaError::Failed(ReplicaOutcome::Failed)),
        Err(error) => Err(ReplicaError::Failed(error.outcome())),
    }
}

/// Returns the outcome that errors report for a replica, given the result of a transport call of kind `C`.
pub(crate) fn outcome_of_response<C: Call>(response: CallOutcome) -> ReplicaOutcome {
    outcome_of_result::<C>(&decode_reply::<C>(response))
}

#[inline]
fn outcome_of_result<C: Call>(result: &CallResult<C::Reply>) -> ReplicaOutcome {
    result.as_ref().map_or_else(ReplicaError::outcome, C::outcome)
}

impl<C: Call> EndedCall<C> {
    /// Returns the outcome that errors report for the replica.
    pub fn outcome(&self) -> ReplicaOutcome {
        outcome_of_result::<C>(&self.result)
    }

    /// Invariant L9: counts a witness that may not serve its data as empty. Returns whether it did.
    #[inline]
    pub fn empty_if_witness(&mut self, core: &ReplicationCore, is_witness: impl FnOnce() -> bool) -> bool {
        if self.result.is_err()
            && self.outcome() == ReplicaOutcome::Corrupt
            && is_witness()
            && let Some(empty) = C::empty_reply()
        {
            core.runtime.event("witness_read", 0, 0);
            self.result = Ok(empty);
            return true;
        }
        false
    }

    /// Updates the health of the called node. Returns the call's duration, if it was measured.
    pub fn measure(&self, core: &ReplicationCore, view: &View, host: HostId) -> Option<Duration> {
        match C::MEASURES {
            Measures::Nothing => None,
            Measures::Latency => {
                let started = self.started?;
                let now = core.runtime.mono();
                if let Some((has_responded, peer)) = self.has_responded.zip(view.peers.get(&host)) {
                    peer.health.record_call(now, now.since(started), has_responded);
                }
                Some(now.since(started))
            }
        }
    }
}

/// Small set of futures that are awaited together. Every wake-up polls all of them: with only one future per
/// replica, that is cheaper than tracking which one is ready.
pub struct ReplicaCalls<F>(SmallVec<F, 3>);

impl<F> Default for ReplicaCalls<F> {
    fn default() -> ReplicaCalls<F> {
        ReplicaCalls(SmallVec::new())
    }
}

impl<F: Future + Unpin> ReplicaCalls<F> {
    /// Adds a call.
    pub fn push(&mut self, call: F) {
        self.0.push(call);
    }

    /// Removes a call, if there is one.
    pub(crate) fn pop(&mut self) -> Option<F> {
        self.0.pop()
    }

    /// Returns whether no call is outstanding.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits for the next call to complete; returns `None` if no call is outstanding. Cancel-safe.
    pub async fn next(&mut self) -> Option<F::Output> {
        poll_fn(|context| self.poll_next(context)).await
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<F::Output>> {
        self.poll_with(|call| Pin::new(call).poll(context))
    }

    /// Like [`ReplicaCalls::poll_next`], but has `poll` poll each call.
    #[inline]
    pub(super) fn poll_with(
        &mut self,
        mut poll: impl FnMut(&mut F) -> Poll<F::Output>,
    ) -> Poll<Option<F::Output>> {
        if self.0.is_empty() {
            return Poll::Ready(None);
        }
        for at in 0..self.0.len() {
            if let Poll::Ready(response) = poll(&mut self.0[at]) {
                self.0.remove(at);
                return Poll::Ready(Some(response));
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::channel::oneshot;

    #[test]
    fn each_response_is_returned_once_in_arrival_order() {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..4).map(|_| oneshot::channel::<u32>()).unzip();
        let mut calls = ReplicaCalls::default();
        for receiver in receivers {
            calls.push(receiver);
        }
        let mut senders: Vec<_> = senders.into_iter().map(Some).collect();
        assert_eq!(calls.next().now_or_never(), None);
        for at in [2, 0, 3, 1] {
            senders[at].take().unwrap().send(at as u32).unwrap();
            assert_eq!(calls.next().now_or_never(), Some(Some(Ok(at as u32))));
            assert_eq!(
                calls.next().now_or_never().is_some(),
                at == 1,
                "only the last response leaves the set empty"
            );
        }
        assert!(calls.is_empty());
    }
}
