//! A watcher misses no change, although writers reach the index of recent changes out of log order.

#[allow(dead_code, reason = "the tests use only part of the index")]
#[path = "../../src/engine/recent_changes.rs"]
mod recent_changes;

use dunlin_testkit::loom_sync::{Mutex, RwLock, model, spawn};
use dunlin_types::watch::WatchScope;
use dunlin_types::{Token, TokenRange};
use loom::sync::atomic::{AtomicU64, Ordering};
use recent_changes::{RecentChange, RecentChanges};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

const ALL: WatchScope = WatchScope::Tokens(TokenRange::ALL);

fn add(recent: &RecentChanges, logged: u64) {
    recent.add(logged, [RecentChange::new(Token(1), b"k", &[])].into_iter());
}

fn read(recent: &RecentChanges, after: u64, until: u64) -> Option<Vec<u64>> {
    Some(recent.read(&ALL, after, until)?.0.iter().map(|change| change.position).collect())
}

#[test]
fn every_change_is_read_or_ends_the_wait() {
    model(2, || {
        let recent = Arc::new(RecentChanges::new(0, 1 << 10));
        let (gate, log) = (Arc::new(RwLock::<()>::default()), Arc::new(AtomicU64::new(1)));
        let writers = [(); 2].map(|()| {
            let (recent, gate, log) = (recent.clone(), gate.clone(), log.clone());
            spawn(move || {
                let _gate = gate.read();
                add(&recent, log.fetch_add(1, Ordering::Relaxed));
            })
        });
        let applied = recent.applied(|| drop(gate.write()));
        assert_eq!(read(&recent, 0, applied), Some((1..=applied).collect()));
        let wait = pin!(recent.wait(&ALL, applied));
        for writer in writers {
            writer.join().unwrap();
        }
        assert_eq!(wait.poll(&mut Context::from_waker(Waker::noop())).is_ready(), applied < 2);
    });
}

#[test]
fn change_that_arrives_after_its_successors_were_evicted_is_dropped() {
    model(0, || {
        let recent = RecentChanges::new(5, 3 * size_of::<RecentChange>() as u64);
        for logged in [20, 10, 50, 60, 80, 70, 30] {
            add(&recent, logged);
        }
        assert_eq!((read(&recent, 49, 80), read(&recent, 50, 80)), (None, Some(vec![60, 70, 80])));
        recent.resize(0);
        assert_eq!((read(&recent, 79, 80), recent.latest()), (None, 80));
    });
}
