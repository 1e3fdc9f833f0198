//! Stragglers: replica calls still outstanding after their request has met its consistency level and
//! returned.

use crate::hints::HintStore;
use crate::quorum::calls::{Call, outcome_of_response};
use crate::quorum::fanout::Fanout;
use crate::shared_task::SharedTask;
use dunlin_peers::core::ReplicationCore;
use dunlin_transport::{CallObserver, CallOutcome};
use dunlin_types::ReplicaOutcome;
use dunlin_types::runtime::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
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
    task: Arc<SharedTask>,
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
        BackgroundCalls { task: SharedTask::new("write-stragglers", core.runtime.clone()), core, hints }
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

    /// Runs a future in the background.
    pub fn add(&self, call: BoxFuture<'static, ()>) {
        self.task.add(call);
    }
}
