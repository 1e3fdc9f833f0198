//! Writers and the thread that commits for them, under every order of their steps (loom). The files are those that are shipped.
#![allow(clippy::unwrap_used, dead_code)]

#[path = "../src/store/bell.rs"]
mod bell;
#[path = "../src/store/waiters.rs"]
mod waiters;

use bell::Bell;
use dunlin_replication::store::StoreError;
use dunlin_storage::LogPosition;
use dunlin_types::Durability;
use loom::sync::atomic::{self, AtomicU64, Ordering};
use loom::sync::{Arc, MutexGuard};
use waiters::Waiters;

mod thread {
    pub use loom::thread::*;

    /// Its time may be over at once.
    pub fn park_timeout(_: std::time::Duration) {}
}

#[derive(Default)]
struct Mutex<T>(loom::sync::Mutex<T>);

impl<T> Mutex<T> {
    fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap()
    }
}

#[derive(Default)]
struct Store {
    waiters: Waiters,
    bell: Bell,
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

    /// The loop of the threaded store, until so many were answered.
    fn commit(&self, mut unanswered: usize) {
        while unanswered > 0 {
            self.bell.wait();
            let is_wanted = self.waiters.most_wanted(self.durable(), self.durable()).is_some();
            if is_wanted {
                self.sync();
            }
            if is_wanted || self.waiters.reached(self.durable(), self.durable()) {
                unanswered -= self.waiters.complete(self.durable(), self.durable());
            }
        }
    }
}

/// Loom fails by itself where the committer sleeps for ever. A flush syncs the log too, and tells nobody.
#[test]
fn no_writer_is_forgotten_and_none_is_answered_early() {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(3);
    model.check(|| {
        let store = Arc::new(Store::default());
        let (committing, flushing) = (store.clone(), store.clone());
        let others = [thread::spawn(move || committing.commit(2)), thread::spawn(move || flushing.sync())];
        let write = |_| {
            let position = LogPosition(store.appended.fetch_add(1, Ordering::Release) + 1);
            let mut answer = store.waiters.add(position, Durability::Synced).unwrap();
            store.bell.ring();
            // A read-modify-write sees the latest value.
            let is_answered = answer.try_recv().is_ok();
            assert!(!is_answered || store.durable.fetch_add(0, Ordering::Acquire) >= position.0);
            (is_answered, answer)
        };
        let answers = [(); 2].map(write);
        others.into_iter().for_each(|other| other.join().unwrap());
        for (is_answered, mut answer) in answers {
            assert!(is_answered || answer.try_recv() == Ok(Ok(())));
        }
        assert_eq!((store.waiters.count(), store.durable()), (0, LogPosition(2)));
    });
}

#[test]
fn those_below_the_position_are_woken() {
    loom::model(|| {
        let waiters = Waiters::default();
        let mut late = waiters.add(LogPosition(9), Durability::Synced).unwrap();
        let mut early = waiters.add(LogPosition(3), Durability::Synced).unwrap();
        let mut buffered = waiters.add(LogPosition(7), Durability::Buffered).unwrap();
        assert_eq!(waiters.most_wanted(LogPosition(8), LogPosition(8)), Some(Durability::Synced));
        assert_eq!(waiters.most_wanted(LogPosition(9), LogPosition(9)), None);
        assert!(!waiters.reached(LogPosition(2), LogPosition(6)));
        assert!(
            waiters.reached(LogPosition(3), LogPosition(3))
                && waiters.reached(LogPosition(2), LogPosition(7))
        );
        waiters.complete(LogPosition(5), LogPosition(7));
        assert_eq!(early.try_recv(), Ok(Ok(())));
        assert_eq!(buffered.try_recv(), Ok(Ok(())));
        assert!(late.try_recv().is_err());
        waiters.fail(&StoreError::Overloaded);
        assert_eq!(late.try_recv(), Ok(Err(StoreError::Overloaded)));
        assert_eq!(waiters.count(), 0);
    });
}
