//! The caller's side of a call that has not ended.

use bytes::Bytes;
use dunlin_types::runtime::{BoxFuture, boxed};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// Reason why a call got no response. Unless the variant says otherwise, the peer may or may not have
/// processed the call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// No response arrived before the timeout.
    #[error("timed out waiting for a response")]
    Timeout,
    /// No connection to the peer, and nothing was sent.
    #[error("cannot reach the peer: {0}")]
    Unreachable(String),
    /// The connection broke after the call was sent.
    #[error("the connection was lost")]
    Broken,
    /// Too many calls or bytes in flight to that peer; nothing was sent.
    #[error("too many calls in flight to the peer")]
    Overloaded,
    /// Larger than `limits::MESSAGE_BYTES_MAX`; nothing was sent.
    #[error("message of {bytes} bytes exceeds the size limit")]
    TooLarge {
        /// Size of the message, in bytes.
        bytes: usize,
    },
}

/// The response to a call, or the reason why there is none.
pub type CallOutcome = Result<Bytes, TransportError>;

/// Receiver of the outcomes of calls for which no task waits.
pub trait CallObserver: Send + Sync {
    /// Takes the outcome of the call with this tag. It runs on any thread, and must not block.
    fn call_ended(&self, tag: u32, outcome: CallOutcome);
}

/// A table that keeps the outcome of each call in a slot, until the caller takes or abandons it.
pub trait ResponseSlots: Send + Sync {
    /// Frees the slot of a call that has ended, and returns its outcome. Otherwise has its end wake the task.
    fn poll_outcome(&self, id: u64, context: &mut Context<'_>) -> Poll<CallOutcome>;

    /// Has the slot freed as soon as its call has ended, and the outcome then given to the observer, if there is one.
    fn abandon(&self, id: u64, observer: Option<TaggedObserver>);
}

/// An observer, with the tag by which it knows a call.
pub type TaggedObserver = (Arc<dyn CallObserver>, u32);

/// Future of the outcome of a call. Dropping it discards the response, but does not cancel the call.
pub struct PendingResponse(Source);

enum Source {
    /// A slot, which needs no allocation of its own.
    Slot {
        slots: Arc<dyn ResponseSlots>,
        id: u64,
        is_taken: bool,
    },
    Future(BoxFuture<'static, CallOutcome>),
}

impl PendingResponse {
    /// Returns the response that a future yields.
    pub fn new(outcome: impl Future<Output = CallOutcome> + Send + 'static) -> PendingResponse {
        PendingResponse(Source::Future(boxed(outcome)))
    }

    /// Returns the response to a call that has failed at once.
    pub fn failed(error: TransportError) -> PendingResponse {
        PendingResponse::new(std::future::ready(Err(error)))
    }

    /// Has the outcome given to `observer` with `tag`, so that no task needs to wait for it.
    ///
    /// # Errors
    ///
    /// Returns the response if it is a future, which ends only by being polled.
    #[inline]
    pub fn pass_to(mut self, observer: Arc<dyn CallObserver>, tag: u32) -> Result<(), PendingResponse> {
        let Source::Slot { slots, id, is_taken } = &mut self.0 else { return Err(self) };
        *is_taken = true;
        slots.abandon(*id, Some((observer, tag)));
        Ok(())
    }

    /// Returns the response that a transport keeps in the slot `id`.
    #[inline]
    pub fn in_slot(slots: Arc<dyn ResponseSlots>, id: u64) -> PendingResponse {
        PendingResponse(Source::Slot { slots, id, is_taken: false })
    }
}

impl Future for PendingResponse {
    type Output = CallOutcome;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<CallOutcome> {
        match &mut self.get_mut().0 {
            Source::Slot { slots, id, is_taken } => {
                let outcome = ready!(slots.poll_outcome(*id, context));
                *is_taken = true;
                Poll::Ready(outcome)
            }
            Source::Future(outcome) => outcome.as_mut().poll(context),
        }
    }
}

impl Drop for PendingResponse {
    #[inline]
    fn drop(&mut self) {
        if let Source::Slot { slots, id, is_taken: false } = &self.0 {
            slots.abandon(*id, None);
        }
    }
}
