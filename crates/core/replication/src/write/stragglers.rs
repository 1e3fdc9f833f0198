//! Stragglers: replica calls still outstanding after their request has met its consistency level and
//! returned.

use crate::core::ReplicationCore;
use crate::hints::HintStore;
use crate::quorum::calls::{Call, outcome_of_response};
use crate::quorum::fanout::Fanout;
use dunlin_transport::{CallObserver, CallOutcome};
use dunlin_types::ReplicaOutcome;
use dunlin_types::runtime::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Completes the calls that outlive their requests, as those of most writes do. The transport reports the end of a call
/// that has a slot there, and one shared task drives the others. The transport bounds their number and duration.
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

/// The state of a request that is kept until its last call has ended.
struct Stragglers<F> {
    worker: Arc<BackgroundCalls>,
    outcome_of: fn(CallOutcome) -> ReplicaOutcome,
    on_end: Mutex<F>,
}

impl<F: FnMut(&BackgroundCalls, usize, ReplicaOutcome)> Stragglers<F> {
    fn end(&self, index: usize, outcome: ReplicaOutcome) {
        (self.on_end.lock())(&self.worker, index, outcome);
    }
}

impl<F: FnMut(&BackgroundCalls, usize, ReplicaOutcome) + Send> CallObserver for Stragglers<F> {
    fn call_ended(&self, tag: u32, outcome: CallOutcome) {
        self.end(tag as usize, (self.outcome_of)(outcome));
    }
}

impl BackgroundCalls {
    pub(crate) fn new(core: Arc<ReplicationCore>, hints: Arc<HintStore>) -> BackgroundCalls {
        BackgroundCalls { core, hints, state: Mutex::default() }
    }

    /// Lets the outstanding calls of a fanout finish in the background. `on_end` gets the index and outcome of each
    /// replica, and must not block.
    pub fn finish<C>(
        self: &Arc<Self>,
        fanout: &mut Fanout<'_, C>,
        on_end: impl FnMut(&BackgroundCalls, usize, ReplicaOutcome) + Send + 'static,
    ) where
        C: Call<Local: Send, Reply: Send> + 'static,
    {
        if fanout.calls.is_empty() {
            return;
        }

        let worker = Arc::clone(self);
        let rest =
            Arc::new(Stragglers { worker, outcome_of: outcome_of_response::<C>, on_end: Mutex::new(on_end) });
        while let Some(call) = fanout.calls.pop() {
            let Err(call) = call.pass_to(rest.clone()) else { continue };
            let rest = Arc::clone(&rest);
            self.add(Box::pin(async move {
                let runtime = &rest.worker.core.runtime;
                if runtime.buggify("spread_linger_delay") {
                    runtime.sleep(Duration::from_micros(runtime.below(20_000))).await;
                }
                let ended = call.await;
                rest.end(ended.tag, ended.outcome());
            }));
        }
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
