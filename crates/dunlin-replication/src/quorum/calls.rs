//! Outstanding replica calls of one request.

use smallvec::SmallVec;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};

/// Small set of futures that are awaited together. Every wake-up polls all of them: with only one future per
/// replica, that is cheaper than tracking which one is ready.
pub struct ReplicaCalls<F>(SmallVec<[F; 3]>);

impl<F: Future + Unpin> ReplicaCalls<F> {
    /// Creates an empty set.
    pub fn new() -> ReplicaCalls<F> {
        ReplicaCalls(SmallVec::new())
    }

    /// Adds a call.
    pub fn push(&mut self, call: F) {
        self.0.push(call);
    }

    /// Returns whether no call is outstanding.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits for the next call to complete; returns `None` if no call is outstanding. Cancel-safe.
    pub async fn next(&mut self) -> Option<F::Output> {
        poll_fn(|context| self.poll_next(context)).await
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<F::Output>> {
        if self.0.is_empty() {
            return Poll::Ready(None);
        }
        for at in 0..self.0.len() {
            if let Poll::Ready(response) = Pin::new(&mut self.0[at]).poll(context) {
                self.0.remove(at);
                return Poll::Ready(Some(response));
            }
        }
        Poll::Pending
    }
}

impl<F> Default for ReplicaCalls<F> {
    fn default() -> Self {
        ReplicaCalls(SmallVec::new())
    }
}

impl<F> Extend<F> for ReplicaCalls<F> {
    fn extend<I: IntoIterator<Item = F>>(&mut self, calls: I) {
        self.0.extend(calls);
    }
}

impl<F> FromIterator<F> for ReplicaCalls<F> {
    fn from_iter<I: IntoIterator<Item = F>>(calls: I) -> ReplicaCalls<F> {
        ReplicaCalls(calls.into_iter().collect())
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
        let mut calls: ReplicaCalls<_> = receivers.into_iter().collect();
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
