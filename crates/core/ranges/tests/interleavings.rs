//! The state of the ranges as workers share it: late tombstones against repair and purging, and requests against
//! changes of trust.
#![allow(clippy::unwrap_used, dead_code)]

#[path = "../src/shared.rs"]
mod shared;

/// The parts of the module that `shared` imports.
mod files {
    pub use dunlin_ranges::{FileContent, RangeFile, RangesByTable};
}
mod states {
    pub use dunlin_ranges::{RangeEffects, RangeEvent, RangeStates};
}

use dunlin_ranges::horizon;
use dunlin_ranges::purge::{self, ExchangeId, ExchangeRole, OwnedVnode};
use dunlin_ranges::{LastRun, RangeEvent, RangeStates, StoredRanges, trust};
use dunlin_storage::fs::create_dirs;
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::loom_sync::{Mutex, RwLock, model, spawn};
use dunlin_testkit::time::steady;
use dunlin_types::{HostId, Micros, TableId, Token, TokenRange};
use loom::sync::atomic::{self, AtomicBool, AtomicU64, Ordering};
use shared::Ranges;
use std::sync::Arc;

const TABLE: TableId = TableId(1);
const RANGE: TokenRange = TokenRange { first: Token(5), last: Token(19) };
const OTHER_RANGE: TokenRange = TokenRange { first: Token(30), last: Token(39) };
const PEER: HostId = HostId([1; 16]);
const EXCHANGE: ExchangeId = ExchangeId { peer: PEER, side: ExchangeRole::Initiator, number: 1 };
const START_EXCHANGE: RangeEvent<'_> = RangeEvent::ExchangeStarted(RANGE, EXCHANGE, Micros(100));

fn disk() -> MemFs {
    let fs = MemFs::new();
    create_dirs(&fs, "system").unwrap();
    fs
}

fn open(fs: &MemFs, last_run: LastRun) -> Arc<Ranges> {
    Arc::new(Ranges::new(RangeStates::new(StoredRanges::load(fs, last_run).unwrap())))
}

/// Returns ranges whose horizon is already on disk, and the purge limit that compaction was last told.
fn with_limit() -> (Arc<Ranges>, Arc<AtomicU64>) {
    let ranges = Ranges::default();
    let limit = Arc::new(AtomicU64::new(0));
    let told = limit.clone();
    ranges.on_purge_limits(Box::new(move |_, limits| {
        told.store(limits.first().map_or(0, |(_, before)| before.0), Ordering::Release);
    }));
    ranges.apply(TABLE, RangeEvent::HorizonInherited(RANGE, Micros(100)));
    ranges.save(&disk()).unwrap();
    (Arc::new(ranges), limit)
}

fn end_and_purge(ranges: &Ranges) {
    ranges.apply(TABLE, RangeEvent::ExchangeEnded(RANGE, EXCHANGE));
    let vnode = OwnedVnode { range: RANGE, peers: [PEER].into() };
    ranges.apply(TABLE, RangeEvent::PurgeAllowed(&[(&vnode, steady(Micros(100)))]));
}

#[test]
fn every_late_tombstone_finds_the_purge_limit_lowered() {
    model(3, || {
        let (ranges, limit) = with_limit();
        ranges.apply(TABLE, START_EXCHANGE);
        end_and_purge(&ranges);
        let writers = [30, 40].map(|written| {
            let ranges = ranges.clone();
            let limit = limit.clone();
            spawn(move || {
                ranges.note_tombstone(TABLE, Token(7), Micros(written));
                assert!(limit.load(Ordering::Acquire) <= written);
            })
        });
        for writer in writers {
            writer.join().unwrap();
        }
        assert_eq!(limit.load(Ordering::Acquire), 30);
    });
}

#[test]
fn a_tombstone_that_an_exchange_missed_is_not_purged() {
    model(4, || {
        let (ranges, limit) = with_limit();
        let is_stored = Arc::new(AtomicBool::new(false));
        let lowering = ranges.clone();
        let storing = is_stored.clone();
        let writer = spawn(move || {
            storing.store(true, Ordering::Relaxed);
            lowering.note_tombstone(TABLE, Token(7), Micros(30));
        });
        ranges.apply(TABLE, START_EXCHANGE);
        let was_compared = is_stored.load(Ordering::Relaxed);
        end_and_purge(&ranges);
        writer.join().unwrap();
        assert!(was_compared || limit.load(Ordering::Acquire) <= 30);
    });
}

/// Checks that [`RANGE`] is rejected throughout, while `change` replaces the reason for that.
fn check_stays_lost(last_run: LastRun, prepare: fn(&Ranges), change: fn(&Ranges)) {
    model(3, move || {
        let fs = disk();
        let ranges = open(&fs, last_run);
        prepare(&ranges);
        let changing = ranges.clone();
        let thread = spawn(move || {
            change(&changing);
            changing.save(&fs).unwrap();
        });
        assert!(!ranges.may_serve(TABLE, RANGE));
        thread.join().unwrap();
        assert!(!ranges.may_serve(TABLE, RANGE) && !ranges.is_everything_lost());
    });
}

fn regain(ranges: &Ranges) {
    ranges.apply(TABLE, RangeEvent::Owned(&Arc::default(), &|_| true));
    ranges.apply(TABLE, RangeEvent::Owned(&Arc::new(RANGE.into()), &|_| true));
}

#[test]
fn restored_node_serves_nothing_while_its_tables_are_marked() {
    check_stays_lost(LastRun::RolledBack, |_| {}, |ranges| ranges.update(|states| states.catch_up(&[TABLE])));
}

#[test]
fn unverified_range_stays_lost_while_it_is_recorded() {
    check_stays_lost(LastRun::Unclean, regain, |ranges| {
        ranges.apply(TABLE, RangeEvent::Verified(&RANGE.into(), &[RANGE]));
    });
}

#[test]
fn end_of_a_resynchronisation_keeps_a_range_that_it_did_not_cover() {
    let losses: [fn(&Ranges); 2] = [|ranges| ranges.apply(TABLE, RangeEvent::Corrupted(&[RANGE])), regain];
    for lose in losses {
        model(2, move || {
            let fs = disk();
            let ranges = open(&fs, LastRun::Unclean);
            ranges.apply(TABLE, RangeEvent::Corrupted(&[OTHER_RANGE]));
            ranges.save(&fs).unwrap();
            let losing = ranges.clone();
            let their_fs = fs.clone();
            let thread = spawn(move || {
                lose(&losing);
                losing.save_file(&their_fs, files::RangeFile::Lost).unwrap();
            });
            let mark = ranges.read(RangeStates::marks).remove(&TABLE);
            if let Some(mark) = &mark {
                ranges.apply(TABLE, RangeEvent::Resynced(mark));
            }
            ranges.save_file(&fs, files::RangeFile::Lost).unwrap();
            thread.join().unwrap();
            assert_eq!(ranges.may_serve(TABLE, RANGE), mark.is_some_and(|mark| mark.ranges.overlaps(RANGE)));
            let is_cleared = |ranges: &Ranges| ranges.read(RangeStates::marks).is_empty();
            assert_eq!(is_cleared(&open(&fs, LastRun::Unclean)), is_cleared(&ranges), "the file is outdated");
        });
    }
}
