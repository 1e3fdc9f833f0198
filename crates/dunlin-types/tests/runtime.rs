//! What the doors do for a runtime that brings nothing but the least.

use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, TaskHandle, TaskWatch, watched};
use dunlin_types::{Micros, Mono};
use futures::FutureExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

/// With its one random number.
struct Least(u64);

impl Clock for Least {
    fn mono(&self) -> Mono {
        unreachable!()
    }
    fn wall(&self) -> Micros {
        unreachable!()
    }
}

impl Rng for Least {
    fn random(&self) -> u64 {
        self.0
    }
}

impl Runtime for Least {
    fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
        unreachable!()
    }
    fn spawn(&self, _: &'static str, _: BoxFuture<'static, ()>) -> TaskHandle {
        unreachable!()
    }
    fn yield_now(&self) -> BoxFuture<'static, ()> {
        unreachable!()
    }
    fn die(&self, _: &str) {
        unreachable!()
    }
}

#[test]
fn chance_is_spread_over_all_that_is_below_the_bound() {
    assert_eq!([0, 1 << 63, u64::MAX].map(|random| Least(random).below(10)), [0, 5, 9]);
    assert_eq!(Least(u64::MAX).below(0), 0);
}

#[test]
fn outside_the_simulator_no_rare_branch_is_forced() {
    assert!(!Least(0).buggify("write_alone"));
}

#[test]
fn a_task_that_is_dropped_has_ended() {
    #[derive(Default)]
    struct Running(AtomicI32);
    impl TaskWatch for Running {
        fn begins(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
        fn ends(&self) {
            self.0.fetch_sub(1, Ordering::Relaxed);
        }
        fn steps(&self) {}
        fn rests(&self) {}
    }
    let running = Arc::new(Running::default());
    let mut task = Box::pin(watched(running.clone(), std::future::pending::<()>()));
    assert_eq!((task.as_mut().now_or_never(), running.0.load(Ordering::Relaxed)), (None, 1));
    drop(task);
    assert_eq!(running.0.load(Ordering::Relaxed), 0);
}
