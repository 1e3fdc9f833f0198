//! What is left of requests that were answered: calls to replicas that were not needed for the level.

use dunlin_types::runtime::{BoxFuture, Runtime};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Brings such calls to their end, all in one task: most writes leave one, and a task for each costs more than the call. The
/// transport bounds how many there are, and for how long.
#[derive(Default)]
pub(crate) struct Rest(Mutex<State>);

#[derive(Default)]
struct State {
    /// What the task has not seen yet.
    added: Vec<BoxFuture<'static, ()>>,
    /// There is a task; it ends when it has nothing to do.
    is_running: bool,
    /// The task's, until it is woken.
    waker: Option<Waker>,
}

impl Rest {
    /// Runs a future beside the caller.
    pub(super) fn add(self: &Arc<Self>, runtime: &dyn Runtime, rest: BoxFuture<'static, ()>) {
        let mut state = self.0.lock();
        state.added.push(rest);
        let (was_running, waker) = (std::mem::replace(&mut state.is_running, true), state.waker.take());
        drop(state);
        if !was_running {
            let (this, mut running) = (Arc::clone(self), FuturesUnordered::new());
            drop(
                runtime
                    .spawn("write-rest", Box::pin(poll_fn(move |context| this.poll(&mut running, context)))),
            );
        } else if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn poll(
        &self,
        running: &mut FuturesUnordered<BoxFuture<'static, ()>>,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        running.extend(self.0.lock().added.drain(..));
        while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
        let mut state = self.0.lock();
        if !state.added.is_empty() {
            context.waker().wake_by_ref();
        } else if running.is_empty() {
            (state.is_running, state.waker) = (false, None);
            return Poll::Ready(());
        } else {
            state.waker = Some(context.waker().clone());
        }
        Poll::Pending
    }
}
