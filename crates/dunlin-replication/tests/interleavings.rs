//! Loom model checks of the state that workers share, using the production source files. The tests in this
//! file check late tombstones against repair and purging.
#![allow(clippy::unwrap_used, dead_code)]

#[path = "../../dunlin-testkit/src/loom_sync.rs"]
mod loom_sync;
#[path = "interleavings/lost.rs"]
mod lost;
#[path = "../src/ranges/repaired_at.rs"]
mod repaired_at;
#[path = "interleavings/request_ids.rs"]
mod request_ids;
#[path = "interleavings/view.rs"]
mod view;
#[path = "interleavings/view_copies.rs"]
mod view_copies;

use dunlin_replication::message;
use dunlin_types::{HostId, Micros, TableId, Token, TokenRange};
use loom::sync::atomic::{self, AtomicBool, AtomicU64, Ordering};
use loom::thread;
use loom_sync::Mutex;
use repaired_at::{ExchangeId, ExchangeRole, RepairTimes};
use std::sync::Arc;

const TABLE: TableId = TableId(1);
const RANGE: TokenRange = TokenRange::ALL;
const PEER: HostId = HostId([1; 16]);
const EXCHANGE: ExchangeId = ExchangeId { peer: PEER, side: ExchangeRole::Initiator, number: 1 };

/// Returns repair times, and the purge limit that compaction was last told.
fn repair_times() -> (Arc<RepairTimes>, Arc<AtomicU64>) {
    let (times, limit) = (RepairTimes::default(), Arc::new(AtomicU64::new(0)));
    let told = limit.clone();
    times.on_purge_limits(Box::new(move |_, limits| {
        told.store(limits.first().map_or(0, |(_, before)| before.0), Ordering::Release);
    }));
    (Arc::new(times), limit)
}

fn end_and_purge(times: &RepairTimes) {
    times.ended(TABLE, RANGE, EXCHANGE);
    times.allow(TABLE, RANGE, &[PEER].into(), Micros(100));
    times.publish(TABLE);
}

#[test]
fn every_late_tombstone_finds_the_purge_limit_lowered() {
    loom::model(|| {
        let (times, limit) = repair_times();
        times.begin(TABLE, RANGE, EXCHANGE, Micros(100));
        end_and_purge(&times);
        let writers = [30, 40].map(|written| {
            let (times, limit) = (times.clone(), limit.clone());
            thread::spawn(move || {
                times.lower_to(TABLE, Token(7), Micros(written));
                assert!(limit.load(Ordering::Acquire) <= written);
            })
        });
        times.publish(TABLE);
        writers.into_iter().for_each(|writer| writer.join().unwrap());
        assert_eq!(limit.load(Ordering::Acquire), 30);
    });
}

#[test]
fn a_tombstone_that_an_exchange_missed_is_not_purged() {
    loom::model(|| {
        let ((times, limit), is_stored) = (repair_times(), Arc::new(AtomicBool::new(false)));
        let (lowering, storing) = (times.clone(), is_stored.clone());
        let writer = thread::spawn(move || {
            storing.store(true, Ordering::Relaxed);
            lowering.lower_to(TABLE, Token(7), Micros(30));
        });
        times.begin(TABLE, RANGE, EXCHANGE, Micros(100));
        let was_compared = is_stored.load(Ordering::Relaxed);
        end_and_purge(&times);
        writer.join().unwrap();
        assert!(was_compared || limit.load(Ordering::Acquire) <= 30);
    });
}
