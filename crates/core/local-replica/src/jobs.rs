//! Bounded queue of jobs that wait for the disk and therefore run off the workers (invariant E2).

use super::Mutex;
#[cfg(any(test, feature = "testing"))]
use super::atomic::{AtomicUsize, Ordering};
use super::notifier::ThreadNotifier;
use dunlin_peers::store::StoreError;
use dunlin_storage::{Engine, EngineError};
use dunlin_types::runtime::BoxFuture;
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// Maximum number of jobs in a queue.
const JOBS_MAX: usize = 64;

/// A blocking job that runs against the storage engine.
pub type EngineJob = Box<dyn FnOnce(&Engine) -> Result<(), EngineError> + Send>;

type QueuedJob = (EngineJob, oneshot::Sender<Result<(), StoreError>>);

/// Queue of jobs that run one at a time, in the order in which they were added.
#[derive(Default)]
pub(super) struct JobQueue {
    queue: Mutex<VecDeque<QueuedJob>>,
    /// Number of calls of [`JobQueue::run_next_in_turn`] whose job has not finished.
    #[cfg(any(test, feature = "testing"))]
    turns: AtomicUsize,
    /// Notified when a job is added.
    pub(super) notifier: ThreadNotifier,
}

impl JobQueue {
    /// Adds a job, which runs even if the returned future is dropped.
    pub(super) fn add(&self, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut queue = self.queue.lock();
            if queue.len() >= JOBS_MAX {
                return Box::pin(std::future::ready(Err(StoreError::Overloaded)));
            }
            queue.push_back((job, sender));
        }
        self.notifier.notify();
        Box::pin(async move { receiver.await.unwrap_or(Err(StoreError::Overloaded)) })
    }

    /// Runs the next queued job. Returns `false` if the queue is empty.
    pub(super) fn run_next(&self, engine: &Engine) -> bool {
        let Some((job, sender)) = self.queue.lock().pop_front() else { return false };
        // The caller may have stopped waiting for the result.
        let _ = sender.send(job(engine).map_err(StoreError::from));
        true
    }

    /// Fails the queued jobs without running them.
    pub(super) fn reject_all(&self) {
        for (_, sender) in self.queue.lock().drain(..) {
            let _ = sender.send(Err(StoreError::Stopping));
        }
    }
}

#[cfg(any(test, feature = "testing"))]
impl JobQueue {
    /// Like [`JobQueue::run_next`], for a queue without a thread of its own. If another caller is running a
    /// job, leaves the next one to it and returns.
    pub(super) fn run_next_in_turn(&self, engine: &Engine) {
        let mut is_my_turn = self.turns.fetch_add(1, Ordering::AcqRel) == 0;
        while is_my_turn {
            self.run_next(engine);
            is_my_turn = self.turns.fetch_sub(1, Ordering::AcqRel) > 1;
        }
    }
}
