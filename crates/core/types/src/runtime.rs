//! I/O traits for time, randomness and tasks. A node uses these facilities only through the traits.
//!
//! Production implements them with tokio and the OS; the simulator uses virtual time and a seed. Code built
//! on the traits may use `tokio::sync` and biased `select!`, which run on any executor, but must not create
//! its own timers, tasks, clocks, threads or randomness.

use crate::time::{Micros, MonoTime};
use futures::channel::oneshot;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Boxed future that can be stored in a struct and sent between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Boxed future whose output is paired with a tag, so that the caller can tell which of many concurrent
/// futures has completed.
pub struct Tagged<I, T> {
    /// The tag, such as a request id. It is moved out when the future completes.
    pub tag: I,
    /// The future whose output is returned together with the tag.
    pub future: BoxFuture<'static, T>,
}

impl<I: Default + Unpin, T> Future for Tagged<I, T> {
    type Output = (I, T);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<(I, T)> {
        self.future.as_mut().poll(context).map(|output| (std::mem::take(&mut self.tag), output))
    }
}

/// Source of monotonic and wall-clock time.
pub trait Clock: Send + Sync {
    /// Returns this node's monotonic time.
    fn mono(&self) -> MonoTime;
    /// Returns this node's wall-clock time. It may be wrong or jump in either direction, so safety must not
    /// depend on it: see [`crate::cluster_time`].
    fn wall(&self) -> Micros;
}

/// Source of random numbers.
pub trait Rng: Send + Sync {
    /// Returns 64 random bits.
    fn random(&self) -> u64;

    /// Returns a uniformly distributed number in `0..bound`, or 0 if `bound` is 0.
    fn below(&self, bound: u64) -> u64 {
        ((u128::from(self.random()) * u128::from(bound)) >> 64) as u64
    }
}

/// Interface for aborting a spawned task or checking whether it has finished. Dropping it leaves the task
/// running.
pub trait TaskControl: Send + Sync {
    /// Drops the task's future at its next await point.
    fn abort(&self);
    /// Returns whether the task has completed or was dropped.
    fn is_finished(&self) -> bool;
}

/// Handle to a spawned task.
pub type TaskHandle = Box<dyn TaskControl>;

/// Async runtime interface: tasks, timers, and hooks for the simulator.
pub trait Runtime: Clock + Rng {
    /// Returns a future that completes after `duration` of the node's monotonic time.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Spawns a future as a concurrent task. `name` identifies the task to operators.
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> TaskHandle;

    /// Yields until all other ready tasks have run and pending I/O has been polled. Long-running work must
    /// call this about once per millisecond.
    fn yield_now(&self) -> BoxFuture<'static, ()>;

    /// Runs blocking disk work without stalling other tasks. The work runs to completion even if the returned
    /// future is dropped, unless the process exits.
    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        work();
        Box::pin(std::future::ready(()))
    }

    /// Terminates the process immediately. Used when the node must not continue, such as after a panic or a
    /// fatal fsync failure.
    fn abort_process(&self, reason: &str);

    /// Runs `last_work` and then [`Runtime::abort_process`], with no other task of this worker in between.
    /// `last_work` is the only code on a worker that may wait for the disk.
    fn abort_process_after(&self, reason: &str, last_work: &dyn Fn()) {
        last_work();
        self.abort_process(reason);
    }

    /// Records a notable event for the simulator, which counts events by kind and hashes them, with the two
    /// event-specific numbers, to check that a run is deterministic. Does nothing by default.
    fn event(&self, _kind: &'static str, _a: u64, _b: u64) {}

    /// Tells the simulator that this worker has applied an update to the partition with this key. Updates are
    /// numbered as they begin, and the simulator checks their order. Does nothing by default.
    fn update_applied(&self, _partition: &[u8], _number: u64) {}

    /// Marks a named place between two accesses to state that all workers of a node share, where another
    /// worker may change that state. The simulator sometimes runs ready tasks of the node's other workers
    /// before it returns, so the caller must hold no lock. Does nothing by default.
    fn preemption_point(&self, _point: &'static str) {}

    /// Marks a named fault injection point, as FoundationDB's `BUGGIFY` does: in simulation it sometimes
    /// returns `true` to force a rare but legal branch. Returns `false` by default.
    fn buggify(&self, _point: &'static str) -> bool {
        false
    }
}

/// Future whose result is usually available immediately, in which case it does not allocate.
pub enum MaybeReady<T> {
    /// The result is already available.
    Ready(std::future::Ready<T>),
    /// The result must be awaited.
    Pending(BoxFuture<'static, T>),
}

impl<T> MaybeReady<T> {
    /// Creates a future that is immediately ready with the given value.
    pub fn ready(value: T) -> MaybeReady<T> {
        MaybeReady::Ready(std::future::ready(value))
    }
}

impl<T> From<BoxFuture<'static, T>> for MaybeReady<T> {
    fn from(future: BoxFuture<'static, T>) -> MaybeReady<T> {
        MaybeReady::Pending(future)
    }
}

impl<T> Future for MaybeReady<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        match self.get_mut() {
            MaybeReady::Ready(future) => Pin::new(future).poll(context),
            MaybeReady::Pending(future) => future.as_mut().poll(context),
        }
    }
}

/// Boxes the future of a rarely taken path, so that it does not enlarge the enclosing hot-path future, which
/// is allocated and moved as a whole on every call.
pub fn boxed<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}

/// Boxes the future that `create` returns, for a path that most requests take.
///
/// [`Box::pin`] copies the whole future from the stack, although most of a new one is uninitialised. Allocating first
/// lets the compiler write only the captured values, provided that `create` is inlined.
#[inline(always)]
pub fn boxed_in_place<'a, F: Future + Send + 'a>(create: impl FnOnce() -> F) -> BoxFuture<'a, F::Output> {
    let place = Box::<F>::new_uninit();
    let future: Pin<Box<F>> = Box::into_pin(Box::write(place, create()));
    future
}

/// Runs `work` through [`Runtime::run_blocking`] and returns its result, or `None` if the process is shutting
/// down.
pub async fn blocking<T: Send + 'static>(
    runtime: &dyn Runtime,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, mut result) = oneshot::channel();
    runtime.run_blocking(Box::new(move || drop(done.send(work())))).await;
    result.try_recv().ok().flatten()
}

/// Runs `future` in a task of its own, which continues if the caller is cancelled. The result yields its output, or
/// an error if the runtime has stopped.
pub fn spawn_detached<T: Send + 'static>(
    runtime: &dyn Runtime,
    name: &'static str,
    future: impl Future<Output = T> + Send + 'static,
) -> oneshot::Receiver<T> {
    let (done, result) = oneshot::channel();
    drop(runtime.spawn(name, Box::pin(async move { drop(done.send(future.await)) })));
    result
}

/// Observer that [`instrumented`] notifies of the lifecycle and polls of all tasks with one name.
pub trait TaskObserver: Send + Sync {
    /// Called when a task starts.
    fn on_start(&self);
    /// Called when a task completes or is dropped.
    fn on_exit(&self);
    /// Called before a task is polled. No other task runs on this thread until [`TaskObserver::after_poll`].
    fn before_poll(&self);
    /// Called after a poll of the task returns.
    fn after_poll(&self);
}

/// Runs a future, reporting its start, its exit and every poll to the observer.
pub async fn instrumented<F: Future>(observer: Arc<dyn TaskObserver>, future: F) -> F::Output {
    // A drop guard reports the exit even if the task is aborted.
    struct ExitGuard(Arc<dyn TaskObserver>);
    impl Drop for ExitGuard {
        fn drop(&mut self) {
            self.0.on_exit();
        }
    }
    observer.on_start();
    let task = ExitGuard(observer);
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(|context| {
        task.0.before_poll();
        let polled = future.as_mut().poll(context);
        task.0.after_poll();
        polled
    })
    .await
}

/// Yields once by waking the current task, which goes to the back of the executor's queue.
pub fn reschedule() -> impl Future<Output = ()> + Send {
    let mut yielded = false;
    std::future::poll_fn(move |context| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

/// Reference-counted handle to a [`Runtime`].
pub type SharedRuntime = Arc<dyn Runtime>;

/// Runs a future with a time limit. Returns its output if it completes within `duration`; otherwise drops it
/// and returns `None`.
pub async fn timeout<F: Future + Send>(
    runtime: &dyn Runtime,
    duration: Duration,
    future: F,
) -> Option<F::Output> {
    let future = std::pin::pin!(future);
    match futures::future::select(future, runtime.sleep(duration)).await {
        futures::future::Either::Left((output, _)) => Some(output),
        futures::future::Either::Right(((), _)) => None,
    }
}
