//! One task for many futures that nobody awaits, such as the proposers of a worker.
//!
//! One poll advances every future that is ready, so their requests share frames, and their writes an fsync of the commit
//! log (invariant E4). Nothing waits for further futures.

use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

/// Time after which a poll of the task advances no further future (invariant E1).
const STEP_TIME_MAX: Duration = Duration::from_micros(500);

/// Runs futures in one task, which exists while there are any. The caller bounds their number.
pub struct SharedTask {
    name: &'static str,
    runtime: SharedRuntime,
    state: Mutex<SharedTaskState>,
    /// Monotonic time at which the current poll must end; zero until it has advanced a future.
    step_end: AtomicU64,
    /// Held by the future that has waited longest for a later step. The others queue for it in order.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct SharedTaskState {
    /// Futures that the task has not taken yet.
    added: Vec<BoxFuture<'static, ()>>,
    is_running: bool,
    /// Waker of the task, unless it has been woken for `added`.
    waker: Option<Waker>,
}

/// The future of the task.
struct RunningTask {
    shared: Arc<SharedTask>,
    futures: FuturesUnordered<TaskMember>,
    has_ended: bool,
}

/// One of the futures of a task.
struct TaskMember {
    future: BoxFuture<'static, ()>,
    of: Arc<SharedTask>,
    /// The wait for its turn, because it was ready when a step had ended or while others waited.
    yielding: Option<BoxFuture<'static, ()>>,
}

impl SharedTask {
    /// Creates a task of this name, which is spawned when it gets a future.
    pub fn new(name: &'static str, runtime: SharedRuntime) -> Arc<SharedTask> {
        let turn = tokio::sync::Mutex::new(());
        Arc::new(SharedTask { name, runtime, state: Mutex::default(), step_end: AtomicU64::new(0), turn })
    }

    /// Runs a future to its end, or drops it when the runtime stops.
    pub fn add(self: &Arc<Self>, future: BoxFuture<'static, ()>) {
        let mut state = self.state.lock();
        state.added.push(future);
        let was_running = std::mem::replace(&mut state.is_running, true);
        let waker = state.waker.take();
        drop(state);

        if !was_running {
            let task =
                RunningTask { shared: Arc::clone(self), futures: FuturesUnordered::new(), has_ended: false };
            drop(self.runtime.spawn(self.name, Box::pin(task)));
        } else if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns whether the current poll may advance another future. It may always advance the first.
    fn has_time(&self) -> bool {
        let now = self.runtime.mono();
        let end = self.step_end.load(Ordering::Relaxed);
        if end == 0 {
            self.step_end.store(now.after(STEP_TIME_MAX).0, Ordering::Relaxed);
        }
        end == 0 || now.0 < end
    }
}

impl Future for RunningTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let RunningTask { shared, futures, has_ended } = self.get_mut();
        let member = |future| TaskMember { future, of: Arc::clone(shared), yielding: None };
        futures.extend(shared.state.lock().added.drain(..).map(member));
        shared.step_end.store(0, Ordering::Relaxed);
        while let Poll::Ready(Some(())) = futures.poll_next_unpin(context) {}

        let mut state = shared.state.lock();
        debug_assert!(state.is_running, "invariant E5: the futures share one task");
        if !state.added.is_empty() {
            context.waker().wake_by_ref();
        } else if futures.is_empty() {
            // Cleared under the lock, so that a concurrent `add` spawns a new task instead of waking this one.
            state.is_running = false;
            state.waker = None;
            *has_ended = true;
            return Poll::Ready(());
        } else {
            state.waker = Some(context.waker().clone());
        }
        Poll::Pending
    }
}

/// A future often refers to the owner of its task, so those that were never polled would keep each other alive.
impl Drop for RunningTask {
    fn drop(&mut self) {
        if !self.has_ended {
            // Dropped after the lock is released, because the drop of a future may add another.
            let _abandoned = std::mem::take(&mut *self.shared.state.lock());
        }
    }
}

impl Future for TaskMember {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.yielding.is_none() && !(self.of.turn.try_lock().is_ok() && self.of.has_time()) {
            let of = Arc::clone(&self.of);
            // Only one yields, because tokio resumes those that have yielded in reverse order.
            self.yielding = Some(Box::pin(async move {
                let _turn = of.turn.lock().await;
                while !of.has_time() {
                    of.runtime.yield_now().await;
                }
            }));
        }
        if let Some(yielding) = &mut self.yielding {
            ready!(yielding.as_mut().poll(context));
            self.yielding = None;
        }
        self.future.as_mut().poll(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::runtime::{Clock, Rng, Runtime, TaskControl, TaskHandle};
    use dunlin_types::{Micros, MonoTime};
    use std::future::poll_fn;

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
    fn one_task_advances_futures_until_its_step_is_over() {
        let runtime = Arc::new(ManualRuntime::default());
        let shared = SharedTask::new("test", runtime.clone());
        // The second series shows that an ended task is replaced.
        for (work_us, polls) in [(200, vec![600, 1200, 1400]), (10, vec![70])] {
            runtime.now_us.store(0, Ordering::Relaxed);
            for _ in 0..7 {
                let runtime = Arc::clone(&runtime);
                shared.add(Box::pin(async move {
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
                assert_eq!(yields.is_empty(), has_ended, "the remaining futures wait for the worker's I/O");
                yields.into_iter().for_each(Waker::wake);
            }
        }
    }

    #[test]
    fn futures_that_wait_for_a_step_keep_their_order() {
        let runtime = Arc::new(ManualRuntime::default());
        let shared = SharedTask::new("test", runtime.clone());
        let order = Arc::new(Mutex::new(Vec::new()));
        let add = |number: u32| {
            let (runtime, order) = (Arc::clone(&runtime), Arc::clone(&order));
            shared.add(Box::pin(async move {
                runtime.now_us.fetch_add(300, Ordering::Relaxed);
                order.lock().push(number);
            }));
        };
        (0..6).for_each(add);
        let mut task = runtime.tasks.lock().pop().unwrap();

        // Each step advances two futures, and two more arrive.
        for first in (6..16).step_by(2) {
            assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            let yields = std::mem::take(&mut *runtime.yields.lock());
            yields.into_iter().rev().for_each(Waker::wake);
            (first..first + 2).for_each(add);
        }
        assert_eq!(*order.lock(), Vec::from_iter(0..10));
    }

    #[test]
    fn futures_that_were_never_polled_are_dropped_with_the_task() {
        let runtime = Arc::new(ManualRuntime::default());
        let shared = SharedTask::new("test", runtime.clone());
        for _ in 0..2 {
            let owner = Arc::clone(&shared);
            shared.add(Box::pin(async move { drop(owner) }));
            drop(runtime.tasks.lock().pop().unwrap());
            assert_eq!(Arc::strong_count(&shared), 1);
        }
    }
}
