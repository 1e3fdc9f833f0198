//! Test runtime whose sleeps complete immediately.

use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, TaskHandle, reschedule};
use dunlin_types::{Micros, MonoTime};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Minimum duration of a sleep that the runtime counts as a wait, for running callbacks and detecting stuck
/// tests.
const WAIT: Duration = Duration::from_millis(100);
/// Number of waits (sleeps of at least `WAIT`) at which a test is considered to be stuck.
const WAITS_MAX: u64 = 1000;
/// Number of polls after which [`run`] takes a future to be stuck.
const YIELDS_MAX: u32 = 10_000;

/// Test runtime whose sleeps complete immediately, and which can run a callback at the n-th wait (sleep of at
/// least 100 ms).
#[derive(Default)]
pub struct InstantRuntime {
    /// Number of sleeps of any duration so far.
    pub sleeps: AtomicU64,
    /// Number of waits (sleeps of at least 100 ms) so far.
    pub waits: AtomicU64,
    /// Callbacks to run during a wait (a sleep of at least 100 ms), keyed by the wait's number, starting at
    /// 1.
    pub at: Mutex<BTreeMap<u64, Box<dyn FnOnce() + Send>>>,
}

impl Clock for InstantRuntime {
    fn mono(&self) -> MonoTime {
        MonoTime(0)
    }

    fn wall(&self) -> Micros {
        Micros(1000)
    }
}

impl Rng for InstantRuntime {
    fn random(&self) -> u64 {
        0
    }
}

impl Runtime for InstantRuntime {
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.sleeps.fetch_add(1, Ordering::Relaxed);
        if duration >= WAIT {
            let count = self.waits.fetch_add(1, Ordering::Relaxed) + 1;
            assert!(count < WAITS_MAX, "too many waits: the code under test appears to be stuck");
            let due = self.at.lock().remove(&count);
            if let Some(event) = due {
                event();
            }
        }
        Box::pin(std::future::ready(()))
    }

    fn spawn(&self, name: &'static str, _: BoxFuture<'static, ()>) -> TaskHandle {
        unreachable!("this test runtime cannot spawn task {name}")
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        Box::pin(reschedule())
    }

    fn abort_process(&self, reason: &str) {
        panic!("{reason}")
    }
}

/// Runs a future that may yield, but waits for nothing.
///
/// # Panics
///
/// Panics if the future stays pending.
pub fn run<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    for _ in 0..YIELDS_MAX {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
    }
    panic!("the future is still pending after {YIELDS_MAX} polls")
}
