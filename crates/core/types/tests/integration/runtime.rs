//! Tests of the default methods of the I/O traits, using a minimal runtime.

use dunlin_types::cluster_time::{
    ClusterTime, Confirmed, TimeBounds, TimeMarks, TimeSource, UNCONFIRMED_TIME,
};
use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, TaskHandle, TaskObserver, instrumented};
use dunlin_types::{Micros, MonoTime};
use futures::FutureExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

/// Minimal runtime whose random number generator always returns `random`. Its time passes only in sleeps, and is
/// confirmed after the first.
#[derive(Default)]
struct MinimalRuntime {
    random: u64,
    slept_ns: AtomicU64,
    is_aborted: AtomicBool,
}

impl Clock for MinimalRuntime {
    fn mono(&self) -> MonoTime {
        MonoTime(self.slept_ns.load(Ordering::Relaxed))
    }
    fn wall(&self) -> Micros {
        Micros(7)
    }
}

impl TimeSource for MinimalRuntime {
    fn confirmed(&self, _: Duration) -> Option<Micros> {
        (self.mono().0 > 0).then(|| self.wall())
    }

    fn steady(&self, _: Duration) -> Option<Micros> {
        None
    }

    fn marks(&self) -> TimeMarks {
        TimeMarks::default()
    }

    fn late_start(&self) -> Option<Micros> {
        None
    }
}

impl Rng for MinimalRuntime {
    fn random(&self) -> u64 {
        self.random
    }
}

impl Runtime for MinimalRuntime {
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.slept_ns.store(self.mono().after(duration).0, Ordering::Relaxed);
        Box::pin(async {})
    }
    fn spawn(&self, _: &'static str, _: BoxFuture<'static, ()>) -> TaskHandle {
        unreachable!()
    }
    fn yield_now(&self) -> BoxFuture<'static, ()> {
        unreachable!()
    }
    fn abort_process(&self, _: &str) {
        self.is_aborted.store(true, Ordering::Relaxed);
    }
}

#[test]
fn below_scales_random_bits_to_the_bound() {
    let below = |random, bound| MinimalRuntime { random, ..Default::default() }.below(bound);
    assert_eq!([0, 1 << 63, u64::MAX].map(|random| below(random, 10)), [0, 5, 9]);
    assert_eq!(below(u64::MAX, 0), 0);
}

#[test]
fn buggify_is_off_by_default() {
    assert!(!MinimalRuntime::default().buggify("write_alone"));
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

#[test]
fn process_is_aborted_after_its_last_work() {
    let (runtime, during_work) = (MinimalRuntime::default(), std::cell::Cell::new(None));
    let is_aborted = || runtime.is_aborted.load(Ordering::Relaxed);
    runtime.abort_process_after("test", &|| during_work.set(Some(is_aborted())));
    assert_eq!((during_work.get(), is_aborted()), (Some(false), true));
}

#[test]
fn confirmed_time_is_awaited_only_for_the_given_duration() {
    let wait = |seconds| {
        let runtime = Arc::new(MinimalRuntime::default());
        let time = ClusterTime::new(runtime.clone(), TimeBounds::default());
        time.wait_confirmed(&*runtime, Duration::from_secs(seconds))
            .now_or_never()
            .unwrap()
            .map(Confirmed::micros)
    };
    assert_eq!([0, 1].map(wait), [None, Some(Micros(7))]);
}

#[test]
fn read_uses_the_time_only_once_it_is_confirmed() {
    let for_read = |slept_ns: u64| {
        let runtime = MinimalRuntime { slept_ns: slept_ns.into(), ..Default::default() };
        ClusterTime::new(Arc::new(runtime), TimeBounds::default()).for_read()
    };
    assert_eq!([0, 1].map(for_read), [UNCONFIRMED_TIME, Micros(7)]);
}
