//! Group commit under every order of its threads, with up to three preemptions (loom). The file is the one that is shipped.
#![allow(clippy::unwrap_used)] // helpers outside test functions too

#[path = "../src/log/group.rs"]
mod group;

use group::Group;
use loom::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use loom::sync::{self, Arc, Mutex};

/// As much of the commit log as the group sees.
#[derive(Default)]
struct Log {
    group: Group,
    /// The number of the batch that is being filled, and the records appended so far.
    appended: Mutex<(u64, u64)>,
    durable: AtomicU64,
    is_closed: AtomicBool,
    is_led: AtomicBool,
}

impl Log {
    /// Appends a record and waits until it is durable; false if the log was closed. The sync of the batch `failing` fails.
    fn commit(&self, failing: Option<u64>) -> bool {
        let (batch, wanted) = {
            let mut appended = self.appended.lock().unwrap();
            appended.1 += 1;
            *appended
        };
        let is_durable = || self.durable.load(Ordering::Acquire) >= wanted;
        if let Some(lead) =
            self.group.lead_or_wait(batch, || is_durable() || self.is_closed.load(Ordering::Acquire))
        {
            assert!(!self.is_led.swap(true, Ordering::Relaxed), "two lead at a time");
            let (batch, end) = {
                let mut appended = self.appended.lock().unwrap();
                appended.0 += 1;
                (appended.0 - 1, appended.1)
            };
            self.is_led.store(false, Ordering::Relaxed);
            if failing == Some(batch) {
                self.is_closed.store(true, Ordering::Release);
                return false;
            }
            self.durable.store(end, Ordering::Release);
            lead.finish(batch);
        }
        is_durable()
    }
}

/// Loom fails by itself where a thread waits for ever.
fn three_commit(failing: Option<u64>) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(3);
    model.check(move || {
        let log = Arc::new(Log::default());
        let others = [log.clone(), log.clone()].map(|log| loom::thread::spawn(move || log.commit(failing)));
        let own = log.commit(failing);
        let all = others.into_iter().fold(own, |all, other| other.join().unwrap() && all);
        assert_eq!(all, !log.is_closed.load(Ordering::Acquire));
    });
}

#[test]
fn everybody_is_committed_and_one_leads_at_a_time() {
    three_commit(None);
}

#[test]
fn a_failed_sync_leaves_nobody_waiting() {
    three_commit(Some(0));
    three_commit(Some(1));
}
