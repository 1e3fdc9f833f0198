//! Minimal single-threaded executor with virtual time, for running a few nodes in tests.

use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, TaskControl, TaskHandle};
use dunlin_types::{Micros, MonoTime};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

#[derive(Default)]
pub struct VirtualTimeExecutor {
    now: AtomicU64,
    state: Mutex<VirtualTimeExecutorState>,
    random: AtomicU64,
    preemption: Mutex<Option<Preemption>>,
}

/// The name of a preemption point, and what another worker does there.
type Preemption = (&'static str, Box<dyn FnOnce() + Send>);

#[derive(Default)]
struct VirtualTimeExecutorState {
    tasks: Vec<BoxFuture<'static, ()>>,
    timers: BTreeMap<(u64, u64), Option<Waker>>,
    timer_last: u64,
}

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl VirtualTimeExecutor {
    /// Runs `other_worker` when a node next reaches the preemption point `point`.
    pub fn preempt_at(&self, point: &'static str, other_worker: impl FnOnce() + Send + 'static) {
        *self.preemption.lock().unwrap() = Some((point, Box::new(other_worker)));
    }

    pub fn now_ms(&self) -> u64 {
        self.now.load(Ordering::SeqCst) / 1_000_000
    }

    /// Runs all tasks until `main` completes. When no task can make progress, time jumps to the next timer.
    pub fn run<T>(&self, main: impl Future<Output = T>) -> T {
        let flag = Arc::new(WakeFlag(AtomicBool::new(false)));
        let waker = Waker::from(Arc::clone(&flag));
        let mut context = Context::from_waker(&waker);
        let mut main = std::pin::pin!(main);
        let mut tasks: Vec<BoxFuture<'static, ()>> = Vec::new();
        loop {
            flag.0.store(false, Ordering::SeqCst);
            if let Poll::Ready(output) = main.as_mut().poll(&mut context) {
                self.state.lock().unwrap().tasks.append(&mut tasks);
                return output;
            }
            tasks.append(&mut self.state.lock().unwrap().tasks);
            tasks.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
            let spawned = !self.state.lock().unwrap().tasks.is_empty();
            if !flag.0.load(Ordering::SeqCst) && !spawned {
                self.fire_next();
            }
        }
    }

    fn fire_next(&self) {
        let mut state = self.state.lock().unwrap();
        let ((at, _), waker) =
            state.timers.pop_first().expect("deadlock: all tasks are blocked and no timer is pending");
        self.now.fetch_max(at, Ordering::SeqCst);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// A node's runtime on top of the shared executor.
pub struct NodeRuntime(pub Arc<VirtualTimeExecutor>);

impl Clock for NodeRuntime {
    fn mono(&self) -> MonoTime {
        MonoTime(self.0.now.load(Ordering::SeqCst))
    }
    fn wall(&self) -> Micros {
        Micros(1_700_000_000_000_000 + self.0.now.load(Ordering::SeqCst) / 1000)
    }
}

impl Rng for NodeRuntime {
    fn random(&self) -> u64 {
        let mut x = self.0.random.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::SeqCst);
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x ^ (x >> 27)
    }
}

struct NoopTaskControl;

impl TaskControl for NoopTaskControl {
    fn abort(&self) {}
    fn is_finished(&self) -> bool {
        false
    }
}

impl Runtime for NodeRuntime {
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let at = self.0.now.load(Ordering::SeqCst) + duration.as_nanos() as u64;
        Box::pin(Sleep { sim: Arc::clone(&self.0), at, key: None })
    }

    fn spawn(&self, _name: &'static str, future: BoxFuture<'static, ()>) -> TaskHandle {
        self.0.state.lock().unwrap().tasks.push(future);
        Box::new(NoopTaskControl)
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        dunlin_types::runtime::yield_once()
    }

    fn preemption_point(&self, point: &'static str) {
        let due = self.0.preemption.lock().unwrap().take_if(|(name, _)| *name == point);
        due.into_iter().for_each(|(_, other_worker)| other_worker());
    }

    fn abort_process(&self, reason: &str) {
        panic!("{reason}");
    }
}

struct Sleep {
    sim: Arc<VirtualTimeExecutor>,
    at: u64,
    key: Option<(u64, u64)>,
}

impl Future for Sleep {
    type Output = ();
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.sim.now.load(Ordering::SeqCst) >= self.at {
            return Poll::Ready(());
        }
        let sim = Arc::clone(&self.sim);
        let mut state = sim.state.lock().unwrap();
        state.timer_last += 1;
        let key = self.key.unwrap_or((self.at, state.timer_last));
        self.key = Some(key);
        state.timers.insert(key, Some(context.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.sim.state.lock().unwrap().timers.remove(&key);
        }
    }
}
