//! The doors through which a node touches the world, and nothing else does.
//!
//! Production stands on tokio and the OS; the simulator on virtual time and a seed. Code above the
//! doors may use `tokio::sync` and biased `select!`, which run on any executor, but no timer, task,
//! clock, thread or randomness of its own.

use crate::time::{Micros, Mono};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// A future that can be kept in a struct and moved between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// What time it is.
pub trait Clock: Send + Sync {
    /// Monotonic time of this node.
    fn mono(&self) -> Mono;
    /// Wall time of this node: may be wrong, may jump either way. No safety may rest on it.
    fn wall(&self) -> Micros;
}

/// Chance.
pub trait Rng: Send + Sync {
    /// 64 random bits.
    fn random(&self) -> u64;

    /// Uniform in `0..bound`; 0 when the bound is 0.
    fn below(&self, bound: u64) -> u64 {
        ((u128::from(self.random()) * u128::from(bound)) >> 64) as u64
    }
}

/// Control over a spawned task. Dropping it leaves the task running.
pub trait TaskControl: Send + Sync {
    /// Drops the task's future at its next await point.
    fn abort(&self);
    /// Whether the future has ended or was dropped.
    fn is_finished(&self) -> bool;
}

/// A handle on a spawned task.
pub type TaskHandle = Box<dyn TaskControl>;

/// Tasks, timers, and the simulator's hooks.
pub trait Runtime: Clock + Rng {
    /// Ends after `duration` of the node's monotonic time.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Runs a future beside the caller; `name` is what operators see.
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> TaskHandle;

    /// Ends once everybody else who is ready had a turn, and what came from outside was looked at. Long work calls
    /// it between its steps, none of which takes longer than about a millisecond.
    fn yield_now(&self) -> BoxFuture<'static, ()>;

    /// Does something that waits for the disk, where nobody else has to wait for it. It is done to the end even if the
    /// future is dropped, unless the process ends.
    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        work();
        Box::pin(std::future::ready(()))
    }

    /// Ends the process at once: the node must not act again (a panic, a failed sync that has to stop it).
    fn die(&self, reason: &str);

    /// Marks that something worth counting happened. Feeds the simulator's trace hash and coverage.
    fn event(&self, _kind: &'static str, _a: u64, _b: u64) {}

    /// In simulation sometimes true: take a rare but legal branch here.
    fn buggify(&self, _point: &'static str) -> bool {
        false
    }
}

/// An answer that is known at once as a rule, and takes no memory of its own then.
pub enum Soon<T> {
    /// It is known.
    Now(std::future::Ready<T>),
    /// It has to be waited for.
    Later(BoxFuture<'static, T>),
}

impl<T> Soon<T> {
    /// This one.
    pub fn now(answer: T) -> Soon<T> {
        Soon::Now(std::future::ready(answer))
    }
}

impl<T> From<BoxFuture<'static, T>> for Soon<T> {
    fn from(answer: BoxFuture<'static, T>) -> Soon<T> {
        Soon::Later(answer)
    }
}

impl<T> Future for Soon<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        match self.get_mut() {
            Soon::Now(answer) => Pin::new(answer).poll(context),
            Soon::Later(answer) => answer.as_mut().poll(context),
        }
    }
}

/// Keeps what is seldom done out of the future of what is done always: that is moved and allocated whole each time.
pub fn apart<'a, T>(seldom: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(seldom)
}

/// [`Runtime::run_blocking`] with a result; `None` if the process is ending.
pub async fn blocking<T: Send + 'static>(
    runtime: &dyn Runtime,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, mut result) = futures::channel::oneshot::channel();
    runtime.run_blocking(Box::new(move || drop(done.send(work())))).await;
    result.try_recv().ok().flatten()
}

/// Told what tasks of one name do, by [`watched`].
pub trait TaskWatch: Send + Sync {
    /// A task has begun.
    fn begins(&self);
    /// A task has ended or was dropped.
    fn ends(&self);
    /// A task goes on: everybody else on this thread waits until [`TaskWatch::rests`].
    fn steps(&self);
    /// It lets others go on.
    fn rests(&self);
}

/// Nobody watches.
impl TaskWatch for () {
    fn begins(&self) {}
    fn ends(&self) {}
    fn steps(&self) {}
    fn rests(&self) {}
}

/// Runs a future and tells of every step.
pub async fn watched<F: Future>(watch: Arc<dyn TaskWatch>, future: F) -> F::Output {
    struct Task(Arc<dyn TaskWatch>);
    impl Drop for Task {
        fn drop(&mut self) {
            self.0.ends();
        }
    }
    watch.begins();
    let task = Task(watch);
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(|context| {
        task.0.steps();
        let polled = future.as_mut().poll(context);
        task.0.rests();
        polled
    })
    .await
}

/// [`Runtime::yield_now`] where nothing comes from outside: the task wakes itself.
pub fn wake_again() -> BoxFuture<'static, ()> {
    let mut yielded = false;
    Box::pin(std::future::poll_fn(move |context| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    }))
}

/// A shared runtime.
pub type SharedRuntime = Arc<dyn Runtime>;

/// `Some(output)` if the future ends within `duration`, else `None` and the future is dropped.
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
