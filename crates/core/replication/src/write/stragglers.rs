//! Stragglers: replica calls still outstanding after their request has met its consistency level and
//! returned.

use crate::core::ReplicationCore;
use crate::hints::HintStore;
use crate::quorum::calls::Call;
use crate::quorum::fanout::Fanout;
use dunlin_types::ReplicaOutcome;
use dunlin_types::runtime::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Drives straggler calls to completion in one shared task. Most writes leave a straggler, and a task for
/// each would cost more than the call. The transport bounds their number and duration.
#[repr(align(128))]
pub struct BackgroundCalls {
    /// The core of the worker that makes the calls.
    pub core: Arc<ReplicationCore>,
    /// Store for the hints of calls that fail. A call reaches it through this worker's object, so that workers
    /// update no common reference count.
    pub hints: Arc<HintStore>,
    state: Mutex<BackgroundCallsState>,
}

#[derive(Default)]
struct BackgroundCallsState {
    /// Newly added calls that the background task has not polled yet.
    added: Vec<BoxFuture<'static, ()>>,
    /// Whether the background task is running. It exits when it has no calls left.
    is_running: bool,
    /// Waker of the background task; taken when a new call wakes it.
    waker: Option<Waker>,
}

impl BackgroundCalls {
    pub(crate) fn new(core: Arc<ReplicationCore>, hints: Arc<HintStore>) -> BackgroundCalls {
        BackgroundCalls { core, hints, state: Mutex::default() }
    }

    /// Lets the outstanding calls of a fanout finish in the background. `on_end` gets the index and outcome of each
    /// replica.
    pub fn finish<C>(
        self: &Arc<Self>,
        fanout: &mut Fanout<'_, C>,
        mut on_end: impl FnMut(&BackgroundCalls, usize, ReplicaOutcome) + Send + 'static,
    ) where
        C: Call<Local: Send, Reply: Send> + 'static,
    {
        if fanout.calls.is_empty() {
            return;
        }

        let mut calls = std::mem::take(&mut fanout.calls);
        let worker = Arc::clone(self);
        self.add(Box::pin(async move {
            let runtime = &worker.core.runtime;
            if runtime.buggify("spread_linger_delay") {
                runtime.sleep(Duration::from_micros(runtime.below(20_000))).await;
            }
            while let Some(ended) = calls.next().await {
                on_end(&worker, ended.tag, ended.outcome());
            }
        }));
    }

    /// Runs a future in the background, spawning the shared task if necessary.
    pub fn add(self: &Arc<Self>, call: BoxFuture<'static, ()>) {
        let mut state = self.state.lock();
        state.added.push(call);
        let was_running = std::mem::replace(&mut state.is_running, true);
        let waker = state.waker.take();
        drop(state);

        if !was_running {
            let this = Arc::clone(self);
            let mut running = FuturesUnordered::new();
            drop(self.core.runtime.spawn(
                "write-stragglers",
                Box::pin(poll_fn(move |context| this.poll(&mut running, context))),
            ));
        } else if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn poll(
        &self,
        running: &mut FuturesUnordered<BoxFuture<'static, ()>>,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        running.extend(self.state.lock().added.drain(..));
        while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}

        let mut state = self.state.lock();
        debug_assert!(state.is_running, "invariant E5: one task completes the calls of a worker");
        // Futures may have been added while the lock was released for polling.
        if !state.added.is_empty() {
            context.waker().wake_by_ref();
        } else if running.is_empty() {
            // Cleared under the lock, so that a concurrent `add` spawns a new task instead of waking this
            // one.
            state.is_running = false;
            state.waker = None;
            return Poll::Ready(());
        } else {
            state.waker = Some(context.waker().clone());
        }
        Poll::Pending
    }
}
