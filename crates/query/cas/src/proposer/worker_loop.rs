//! The task that runs all proposers of a worker.
//!
//! One poll advances every proposer that is ready, so their requests share frames, and their votes a write and an fsync
//! of the commit log (invariant E4). Nothing waits for further proposers.

use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

/// Time after which a poll of the task advances no further proposer (invariant E1).
const STEP_TIME_MAX: Duration = Duration::from_micros(500);

/// Runs the proposers of one worker in one task, which exists while there are any.
pub(super) struct ProposerLoop {
    runtime: SharedRuntime,
    state: Mutex<LoopState>,
    /// Monotonic time at which the current poll must end; zero until it has advanced a proposer.
    step_end: AtomicU64,
}

#[derive(Default)]
struct LoopState {
    /// Proposers that the task has not taken yet.
    added: Vec<LoopMember>,
    is_running: bool,
    /// Waker of the task, unless it has been woken for `added`.
    waker: Option<Waker>,
}

/// A proposer in a loop.
struct LoopMember {
    proposer: BoxFuture<'static, ()>,
    of: Arc<ProposerLoop>,
    /// The yield that the proposer waits for because it was ready when a step had ended.
    yielding: Option<BoxFuture<'static, ()>>,
}

impl ProposerLoop {
    pub fn new(runtime: SharedRuntime) -> Arc<ProposerLoop> {
        Arc::new(ProposerLoop { runtime, state: Mutex::default(), step_end: AtomicU64::new(0) })
    }

    /// Runs a proposer to its end.
    pub fn add(self: &Arc<Self>, proposer: BoxFuture<'static, ()>) {
        let mut state = self.state.lock();
        state.added.push(LoopMember { proposer, of: Arc::clone(self), yielding: None });
        let was_running = std::mem::replace(&mut state.is_running, true);
        let waker = state.waker.take();
        drop(state);

        if !was_running {
            let this = Arc::clone(self);
            let mut running = FuturesUnordered::new();
            let task = poll_fn(move |context| this.poll(&mut running, context));
            drop(self.runtime.spawn("paxos-proposer", Box::pin(task)));
        } else if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn poll(&self, running: &mut FuturesUnordered<LoopMember>, context: &mut Context<'_>) -> Poll<()> {
        running.extend(self.state.lock().added.drain(..));
        self.step_end.store(0, Ordering::Relaxed);
        while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}

        let mut state = self.state.lock();
        if !state.added.is_empty() {
            context.waker().wake_by_ref();
        } else if running.is_empty() {
            state.is_running = false;
            state.waker = None;
            return Poll::Ready(());
        } else {
            state.waker = Some(context.waker().clone());
        }
        Poll::Pending
    }

    /// Returns whether the current poll may advance another proposer. It may always advance the first.
    fn has_time(&self) -> bool {
        let now = self.runtime.mono();
        let end = self.step_end.load(Ordering::Relaxed);
        if end == 0 {
            self.step_end.store(now.after(STEP_TIME_MAX).0, Ordering::Relaxed);
        }
        end == 0 || now.0 < end
    }
}

impl Future for LoopMember {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            if let Some(yielding) = &mut self.yielding {
                ready!(yielding.as_mut().poll(context));
                self.yielding = None;
            }
            if self.of.has_time() {
                return self.proposer.as_mut().poll(context);
            }
            self.yielding = Some(self.of.runtime.yield_now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::runtime::{Clock, Rng, Runtime, TaskControl, TaskHandle};
    use dunlin_types::{Micros, MonoTime};

    #[derive(Default)]
    struct ManualRuntime {
        now_us: AtomicU64,
        tasks: Mutex<Vec<BoxFuture<'static, ()>>>,
        /// Wakers of the futures that have yielded.
        yields: Arc<Mutex<Vec<Waker>>>,
    }

    struct Unused;

    impl TaskControl for Unused {
        fn abort(&self) {}

        fn is_finished(&self) -> bool {
            false
        }
    }

    impl Clock for ManualRuntime {
        fn mono(&self) -> MonoTime {
            MonoTime(self.now_us.load(Ordering::Relaxed) * 1000)
        }

        fn wall(&self) -> Micros {
            Micros(0)
        }
    }

    impl Rng for ManualRuntime {
        fn random(&self) -> u64 {
            0
        }
    }

    impl Runtime for ManualRuntime {
        fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
            unreachable!()
        }

        fn spawn(&self, _: &'static str, future: BoxFuture<'static, ()>) -> TaskHandle {
            self.tasks.lock().push(future);
            Box::new(Unused)
        }

        fn yield_now(&self) -> BoxFuture<'static, ()> {
            let yields = Arc::clone(&self.yields);
            let mut waker_is_kept = false;
            Box::pin(poll_fn(move |context| {
                if std::mem::replace(&mut waker_is_kept, true) {
                    return Poll::Ready(());
                }
                yields.lock().push(context.waker().clone());
                Poll::Pending
            }))
        }

        fn abort_process(&self, _: &str) {}
    }

    #[test]
    fn one_task_advances_proposers_until_its_step_is_over() {
        let runtime = Arc::new(ManualRuntime::default());
        let proposers = ProposerLoop::new(runtime.clone());
        // The second series shows that an ended task is replaced.
        for (work_us, polls) in [(200, vec![600, 1200, 1400]), (10, vec![70])] {
            runtime.now_us.store(0, Ordering::Relaxed);
            for _ in 0..7 {
                let runtime = Arc::clone(&runtime);
                proposers.add(Box::pin(async move {
                    runtime.now_us.fetch_add(work_us, Ordering::Relaxed);
                }));
            }
            let mut task = runtime.tasks.lock().pop().unwrap();
            assert!(runtime.tasks.lock().is_empty());
            for (number, worked_us) in (1..).zip(&polls) {
                let has_ended = task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
                assert_eq!(
                    (runtime.now_us.load(Ordering::Relaxed), has_ended),
                    (*worked_us, number == polls.len())
                );
                let yields = std::mem::take(&mut *runtime.yields.lock());
                assert_eq!(yields.is_empty(), has_ended, "the remaining proposers wait for the worker's I/O");
                yields.into_iter().for_each(Waker::wake);
            }
        }
    }
}
