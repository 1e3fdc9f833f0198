//! Loom model checks of the store's threads, using the production source files. The tests in this file check
//! writers against the commit thread.
#![allow(clippy::unwrap_used, dead_code)]

#[path = "interleavings/job_queue.rs"]
mod job_queue;
#[path = "../src/notifier.rs"]
mod notifier;
#[path = "interleavings/readers.rs"]
mod readers;
#[path = "../src/waiters.rs"]
mod waiters;

use dunlin_peers::store::StoreError;
use dunlin_peers::store::durability::AwaitedPosition;
use dunlin_storage::LogPosition;
use dunlin_testkit::loom_sync::Mutex;
use dunlin_types::Durability;
use loom::sync::Arc;
use loom::sync::atomic::{self, AtomicU64, Ordering};
use notifier::ThreadNotifier;
use std::task::{Poll, Wake, Waker};
use waiters::Waiters;

mod thread {
    pub use loom::thread::*;

    /// Returns immediately, since a timeout may expire at any moment.
    pub fn park_timeout(_: std::time::Duration) {}
}

/// A request that has begun to wait.
struct Request {
    awaited: AwaitedPosition,
    woken: std::sync::Arc<WakeFlag>,
    /// Result of its first poll.
    first: Poll<Result<(), StoreError>>,
}

#[derive(Default)]
struct WakeFlag(std::sync::atomic::AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: std::sync::Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Request {
    fn start(waiters: &Waiters, position: u64, durability: Durability) -> Request {
        let position = LogPosition(position);
        let mut awaited = AwaitedPosition { position, durability, requests: 1, ticket: None };
        let woken = std::sync::Arc::<WakeFlag>::default();
        let first = waiters.poll(&mut awaited, &Waker::from(woken.clone()));
        Request { awaited, woken, first }
    }

    /// Returns the result as a task would see it, which polls again only once it is woken.
    fn result(&mut self, waiters: &Waiters) -> Poll<Result<(), StoreError>> {
        if self.woken.0.load(Ordering::Relaxed) {
            waiters.poll(&mut self.awaited, Waker::noop())
        } else {
            self.first.clone()
        }
    }
}

#[derive(Default)]
struct Store {
    waiters: Waiters,
    notifier: ThreadNotifier,
    appended: AtomicU64,
    durable: AtomicU64,
    /// Number of requests that were complete at their first poll.
    unqueued: AtomicU64,
}

impl Store {
    fn durable(&self) -> LogPosition {
        LogPosition(self.durable.load(Ordering::Acquire))
    }

    fn sync(&self) {
        self.durable.fetch_max(self.appended.load(Ordering::Acquire), Ordering::Release);
    }

    /// Models the threaded store's commit loop, until `pending` waiters have been completed.
    fn commit(&self, mut pending: usize) {
        while (pending as u64) > self.unqueued.load(Ordering::Acquire) {
            self.notifier.wait();
            let is_wanted = self.waiters.required_durability(self.durable(), self.durable()).is_some();
            if is_wanted {
                self.sync();
            }
            if is_wanted || self.waiters.reached(self.durable(), self.durable()) {
                pending -= self.waiters.complete(self.durable(), self.durable());
            }
        }
    }
}

#[test]
fn every_writer_is_woken_and_only_once_durable() {
    check_writers(2);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn every_writer_is_woken_and_only_once_durable_with_three_preemptions() {
    check_writers(3);
}

/// Loom reports a deadlock if the committer sleeps forever. A concurrent flush also fsyncs the log, without
/// notifying any waiter.
fn check_writers(preemptions: usize) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(preemptions);
    model.check(|| {
        let store = Arc::new(Store::default());
        let (committing, flushing) = (store.clone(), store.clone());
        let others = [thread::spawn(move || committing.commit(2)), thread::spawn(move || flushing.sync())];
        let write = |_| {
            let position = store.appended.fetch_add(1, Ordering::Release) + 1;
            let mut request = Request::start(&store.waiters, position, Durability::Synced);
            store.notifier.notify();
            // A read-modify-write sees the latest value.
            let is_completed = request.result(&store.waiters).is_ready();
            assert!(!is_completed || store.durable.fetch_add(0, Ordering::Acquire) >= position);
            if request.first.is_ready() {
                store.unqueued.fetch_add(1, Ordering::Release);
                store.notifier.notify();
            }
            request
        };
        let requests = [(); 2].map(write);
        for other in others {
            other.join().unwrap();
        }
        for mut request in requests {
            assert_eq!(request.result(&store.waiters), Poll::Ready(Ok(())));
        }
        assert_eq!((store.waiters.count(), store.durable()), (0, LogPosition(2)));
    });
}

#[test]
fn waiters_up_to_the_reached_position_are_woken() {
    loom::model(|| {
        let waiters = Waiters::default();
        let mut late = Request::start(&waiters, 9, Durability::Synced);
        let mut early = Request::start(&waiters, 3, Durability::Synced);
        let mut buffered = Request::start(&waiters, 7, Durability::Buffered);
        assert_eq!(waiters.required_durability(LogPosition(8), LogPosition(8)), Some(Durability::Synced));
        assert_eq!(waiters.required_durability(LogPosition(9), LogPosition(9)), None);
        assert!(!waiters.reached(LogPosition(2), LogPosition(6)));
        assert!(
            waiters.reached(LogPosition(3), LogPosition(3))
                && waiters.reached(LogPosition(2), LogPosition(7))
        );
        waiters.complete(LogPosition(5), LogPosition(7));
        assert_eq!(early.result(&waiters), Poll::Ready(Ok(())));
        assert_eq!(buffered.result(&waiters), Poll::Ready(Ok(())));
        assert!(late.result(&waiters).is_pending());
        assert!(!waiters.reached(LogPosition(8), LogPosition(9)));
        assert!(waiters.reached(LogPosition(9), LogPosition(9)));
        waiters.fail(StoreError::Overloaded);
        assert_eq!(late.result(&waiters), Poll::Ready(Err(StoreError::Overloaded)));
        assert_eq!(waiters.count(), 0);
        assert!(!waiters.reached(LogPosition(9), LogPosition(9)));
    });
}

#[test]
fn wait_that_begins_after_a_failure_fails_only_if_no_commit_will_come() {
    loom::model(|| {
        let waiters = Waiters::default();
        waiters.fail(StoreError::Overloaded);
        let mut after_failure = Request::start(&waiters, 3, Durability::Synced);
        waiters.complete(LogPosition(5), LogPosition(5));
        assert_eq!(after_failure.result(&waiters), Poll::Ready(Ok(())));

        waiters.close(StoreError::Stopping);
        let first_poll = |position| Request::start(&waiters, position, Durability::Synced).first;
        assert_eq!([5, 6].map(first_poll), [Poll::Ready(Ok(())), Poll::Ready(Err(StoreError::Stopping))]);
    });
}
