//! Model-checks group commit, pinned records, recent changes and the memtable with loom under all thread
//! interleavings with up to three preemptions, using the production source files.
#![allow(clippy::unwrap_used)] // Also allowed in helpers outside test functions.

#[path = "interleavings/changes.rs"]
mod changes;
#[allow(dead_code, unused_imports, reason = "only the memtable uses it")]
#[path = "../src/codes/mod.rs"]
mod codes;
#[allow(dead_code, reason = "only the memtable uses it")]
#[path = "../src/cursor.rs"]
mod cursor;
#[allow(dead_code, reason = "only the memtable uses it")]
#[path = "../src/error.rs"]
mod error;
#[path = "../src/commit_log/group.rs"]
mod group;
#[allow(dead_code, reason = "only the memtable uses it")]
#[path = "../src/members.rs"]
mod members;
#[path = "interleavings/memtable_reads.rs"]
mod memtable_reads;
#[path = "interleavings/pins.rs"]
mod pins;
#[allow(dead_code, reason = "only the memtable uses it")]
#[path = "../src/terms.rs"]
mod terms;

use dunlin_storage::LogPosition;
use group::Group;
use loom::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use loom::sync::{self, Arc, Mutex};

/// Minimal model of the commit log, as seen by group commit.
#[derive(Default)]
struct LoomCommitLog {
    group: Group,
    /// Number of the batch being filled, and the number of records appended so far.
    appended: Mutex<(u64, u64)>,
    durable: AtomicU64,
    is_closed: AtomicBool,
    has_leader: AtomicBool,
}

impl LoomCommitLog {
    /// Appends a record and waits until it is durable. Returns `false` if the log was closed. The fsync of
    /// batch `failing` fails.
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
            assert!(!self.has_leader.swap(true, Ordering::Relaxed), "two leaders at the same time");
            let (batch, end) = {
                let mut appended = self.appended.lock().unwrap();
                appended.0 += 1;
                (appended.0 - 1, appended.1)
            };
            self.has_leader.store(false, Ordering::Relaxed);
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

/// Checks three concurrent commits. Loom itself fails the test if a thread blocks forever.
fn check_three_commits(failing: Option<u64>) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(3);
    model.check(move || {
        let log = Arc::new(LoomCommitLog::default());
        let others = [log.clone(), log.clone()].map(|log| loom::thread::spawn(move || log.commit(failing)));
        let own = log.commit(failing);
        let all = others.into_iter().fold(own, |all, other| other.join().unwrap() && all);
        assert_eq!(all, !log.is_closed.load(Ordering::Acquire));
    });
}

#[test]
fn all_commits_complete_with_one_leader_at_a_time() {
    check_three_commits(None);
}

#[test]
fn failed_fsync_wakes_all_waiters() {
    check_three_commits(Some(0));
    check_three_commits(Some(1));
}
