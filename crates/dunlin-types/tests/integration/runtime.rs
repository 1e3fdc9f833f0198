//! Tests of the default methods of the I/O traits, using a minimal runtime.

use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, TaskHandle, TaskObserver, instrumented};
use dunlin_types::{Micros, MonoTime};
use futures::FutureExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

/// Minimal runtime whose random number generator always returns the given value.
struct MinimalRuntime(u64);

impl Clock for MinimalRuntime {
    fn mono(&self) -> MonoTime {
        unreachable!()
    }
    fn wall(&self) -> Micros {
        unreachable!()
    }
}

impl Rng for MinimalRuntime {
    fn random(&self) -> u64 {
        self.0
    }
}

impl Runtime for MinimalRuntime {
    fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
        unreachable!()
    }
    fn spawn(&self, _: &'static str, _: BoxFuture<'static, ()>) -> TaskHandle {
        unreachable!()
    }
    fn yield_now(&self) -> BoxFuture<'static, ()> {
        unreachable!()
    }
    fn abort_process(&self, _: &str) {
        unreachable!()
    }
}

#[test]
fn below_scales_random_bits_to_the_bound() {
    assert_eq!([0, 1 << 63, u64::MAX].map(|random| MinimalRuntime(random).below(10)), [0, 5, 9]);
    assert_eq!(MinimalRuntime(u64::MAX).below(0), 0);
}

#[test]
fn buggify_is_off_by_default() {
    assert!(!MinimalRuntime(0).buggify("write_alone"));
}

#[test]
fn dropping_a_task_reports_its_exit() {
    #[derive(Default)]
    struct LiveTaskCounter(AtomicI32);
    impl TaskObserver for LiveTaskCounter {
        fn on_start(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
        fn on_exit(&self) {
            self.0.fetch_sub(1, Ordering::Relaxed);
        }
        fn before_poll(&self) {}
        fn after_poll(&self) {}
    }
    let running = Arc::new(LiveTaskCounter::default());
    let mut task = Box::pin(instrumented(running.clone(), std::future::pending::<()>()));
    assert_eq!((task.as_mut().now_or_never(), running.0.load(Ordering::Relaxed)), (None, 1));
    drop(task);
    assert_eq!(running.0.load(Ordering::Relaxed), 0);
}
