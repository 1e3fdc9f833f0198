//! Tests of the read pool's order and limits, on a runtime whose threads run only when the test says so.

use super::read_pool::{ReadPool, ReadPoolCounts, ReadPoolLimits, ReadPriority};
use dunlin_peers::store::StoreError;
use dunlin_storage::{Engine, EngineOptions, ReadMode};
use dunlin_testkit::fs::MemFs;
use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, SharedRuntime, TaskHandle, reschedule};
use dunlin_types::{Micros, MonoTime};
use futures::FutureExt;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

const UNDELIVERED_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
struct ManualRuntime {
    threads: Mutex<VecDeque<Box<dyn FnOnce() + Send>>>,
}

impl Clock for ManualRuntime {
    fn mono(&self) -> MonoTime {
        MonoTime(0)
    }

    fn wall(&self) -> Micros {
        Micros(1)
    }
}

impl Rng for ManualRuntime {
    fn random(&self) -> u64 {
        0
    }
}

impl Runtime for ManualRuntime {
    fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
        Box::pin(reschedule())
    }

    fn spawn(&self, name: &'static str, _: BoxFuture<'static, ()>) -> TaskHandle {
        panic!("the pool spawned the task {name}")
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        Box::pin(reschedule())
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        self.threads.lock().push_back(work);
        Box::pin(reschedule())
    }

    fn abort_process(&self, reason: &str) {
        panic!("{reason}");
    }
}

struct PoolTest {
    runtime: Arc<ManualRuntime>,
    pool: ReadPool,
    /// Names of the reads that have run, in order.
    ran: Arc<Mutex<String>>,
}

impl PoolTest {
    fn new(threads: usize) -> PoolTest {
        let engine = Engine::open(Arc::new(MemFs::new()), EngineOptions::small()).unwrap();
        let runtime = Arc::new(ManualRuntime::default());
        let shared: SharedRuntime = runtime.clone();
        let pool = ReadPool::new(
            Arc::new(engine),
            shared.clone(),
            shared,
            ReadPoolLimits { threads, undelivered_bytes: UNDELIVERED_BYTES_MAX },
        );
        PoolTest { runtime, pool, ran: Arc::default() }
    }

    /// Submits one read per letter: a client's for a lower-case one, a background read for a capital.
    fn submit(&self, names: &str) -> Vec<BoxFuture<'static, Result<ReadMode, StoreError>>> {
        let submit = |name: char| {
            let priority = if name.is_lowercase() { ReadPriority::Client } else { ReadPriority::Background };
            let ran = Arc::clone(&self.ran);
            let read = self.pool.run(priority, move |_, mode| {
                ran.lock().push(name);
                Ok(mode)
            });
            read.boxed()
        };
        names.chars().map(submit).collect()
    }

    /// Runs the oldest thread to its end, and returns the names of the reads that it ran.
    fn run_thread(&self) -> String {
        let thread = self.runtime.threads.lock().pop_front().unwrap();
        thread();
        std::mem::take(&mut *self.ran.lock())
    }
}

#[test]
fn background_reads_get_a_quarter_of_the_threads_and_wait_for_clients() {
    let test = PoolTest::new(8);
    let mut reads = test.submit("ABCabcdefgh");
    let state = |priority| (test.pool.stats(priority).running, test.pool.stats(priority).pending);
    assert_eq!((state(ReadPriority::Background), state(ReadPriority::Client)), ((2, 1), (6, 2)));
    assert_eq!(test.runtime.threads.lock().len(), 8);
    assert_eq!(test.pool.worker_mode(), ReadMode::Memory, "a busy pool turns the page cache probe off");
    assert_eq!(test.run_thread(), "AghC");
    assert_eq!(test.pool.worker_mode(), ReadMode::PageCache);
    assert_eq!(reads.pop().unwrap().now_or_never(), Some(Ok(ReadMode::Blocking)));
    assert_eq!(reads.remove(0).now_or_never(), Some(Ok(ReadMode::Background)));
}

#[test]
fn clients_do_not_starve_background_reads() {
    let test = PoolTest::new(2);
    let _reads = test.submit("abcA");
    assert_eq!(test.run_thread(), "aAc");
}

#[test]
fn single_thread_alternates_between_the_priorities() {
    let test = PoolTest::new(1);
    let _reads = test.submit("abcdAB");
    assert_eq!(test.run_thread(), "aAbBcd");
}

#[test]
fn abandoned_reads_are_dropped_unread() {
    let test = PoolTest::new(1);
    let _first = test.submit("a");
    drop(test.submit("bc"));
    let _last = test.submit("d");
    assert_eq!(test.run_thread(), "ad");
    let stats = ReadPoolCounts { completed: 2, dropped: 2, ..Default::default() };
    assert_eq!(test.pool.stats(ReadPriority::Client), stats);
}

#[test]
fn full_queue_rejects_reads_of_its_priority_only() {
    let test = PoolTest::new(1);
    let mut reads = test.submit(&"A".repeat(1 + 4096 + 1));
    assert_eq!(reads.pop().unwrap().now_or_never(), Some(Err(StoreError::Overloaded)));
    assert_eq!(test.pool.stats(ReadPriority::Background).rejected, 1);
    let _client = test.submit("a");
    assert_eq!(test.run_thread(), format!("Aa{}", "A".repeat(4096)));
}

#[test]
fn no_read_starts_while_large_results_wait_for_their_worker() {
    let test = PoolTest::new(1);
    let large = test.pool.run_sized(ReadPriority::Client, |_, _| Ok(UNDELIVERED_BYTES_MAX), |bytes| *bytes);
    let _reads = test.submit("aB");
    assert_eq!(test.run_thread(), "");
    assert!(test.runtime.threads.lock().is_empty());
    assert_eq!(large.now_or_never(), Some(Ok(UNDELIVERED_BYTES_MAX)));
    assert_eq!(test.run_thread(), "aB");
}
