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

use dunlin_replication::replica::store::StoreError;
use dunlin_storage::LogPosition;
use dunlin_testkit::loom_sync::Mutex;
use dunlin_types::Durability;
use loom::sync::Arc;
use loom::sync::atomic::{self, AtomicU64, Ordering};
use notifier::ThreadNotifier;
use waiters::Waiters;

mod thread {
    pub use loom::thread::*;

    /// Returns immediately, since a timeout may expire at any moment.
    pub fn park_timeout(_: std::time::Duration) {}
}

#[derive(Default)]
struct Store {
    waiters: Waiters,
    notifier: ThreadNotifier,
    appended: AtomicU64,
    durable: AtomicU64,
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
        while pending > 0 {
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
            let position = LogPosition(store.appended.fetch_add(1, Ordering::Release) + 1);
            let mut receiver = store.waiters.add(position, Durability::Synced).unwrap();
            store.notifier.notify();
            // A read-modify-write sees the latest value.
            let is_completed = receiver.try_recv().is_ok();
            assert!(!is_completed || store.durable.fetch_add(0, Ordering::Acquire) >= position.0);
            (is_completed, receiver)
        };
        let results = [(); 2].map(write);
        for other in others {
            other.join().unwrap();
        }
        for (is_completed, mut receiver) in results {
            assert!(is_completed || receiver.try_recv() == Ok(Ok(())));
        }
        assert_eq!((store.waiters.count(), store.durable()), (0, LogPosition(2)));
    });
}

#[test]
fn waiters_up_to_the_reached_position_are_woken() {
    loom::model(|| {
        let waiters = Waiters::default();
        let mut late = waiters.add(LogPosition(9), Durability::Synced).unwrap();
        let mut early = waiters.add(LogPosition(3), Durability::Synced).unwrap();
        let mut buffered = waiters.add(LogPosition(7), Durability::Buffered).unwrap();
        assert_eq!(waiters.required_durability(LogPosition(8), LogPosition(8)), Some(Durability::Synced));
        assert_eq!(waiters.required_durability(LogPosition(9), LogPosition(9)), None);
        assert!(!waiters.reached(LogPosition(2), LogPosition(6)));
        assert!(
            waiters.reached(LogPosition(3), LogPosition(3))
                && waiters.reached(LogPosition(2), LogPosition(7))
        );
        waiters.complete(LogPosition(5), LogPosition(7));
        assert_eq!(early.try_recv(), Ok(Ok(())));
        assert_eq!(buffered.try_recv(), Ok(Ok(())));
        assert!(late.try_recv().is_err());
        assert!(!waiters.reached(LogPosition(8), LogPosition(9)));
        assert!(waiters.reached(LogPosition(9), LogPosition(9)));
        waiters.fail(&StoreError::Overloaded);
        assert_eq!(late.try_recv(), Ok(Err(StoreError::Overloaded)));
        assert_eq!(waiters.count(), 0);
        assert!(!waiters.reached(LogPosition(9), LogPosition(9)));
    });
}
