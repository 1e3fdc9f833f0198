//! Loom model check of the lost ranges, using the production source file.

#[path = "../../src/ranges/lost_ranges.rs"]
mod lost_ranges;

use crate::loom_sync::{Mutex, RwLock, model, spawn};
use dunlin_storage::fs::create_dirs;
use dunlin_storage::system_file;
use dunlin_testkit::fs::MemFs;
use dunlin_types::{TableId, Token, TokenRange};
use loom::sync::atomic;
use lost_ranges::LostRanges;
use std::collections::BTreeMap;
use std::sync::Arc;

const TABLE: TableId = TableId(1);
const RANGE: TokenRange = TokenRange { first: Token(10), last: Token(19) };
const OTHER_RANGE: TokenRange = TokenRange { first: Token(30), last: Token(39) };

fn open(fs: &MemFs) -> Arc<LostRanges> {
    create_dirs(fs, system_file::DIR).unwrap();
    Arc::new(LostRanges::open(Arc::new(fs.clone())).unwrap())
}

/// Checks that [`RANGE`] is rejected throughout, while `change` replaces the reason that `prepare` gave.
fn check_stays_lost(prepare: fn(&LostRanges), change: fn(&LostRanges)) {
    model(3, move || {
        let lost = open(&MemFs::new());
        prepare(&lost);
        let changing = lost.clone();
        let thread = spawn(move || change(&changing));
        assert!(lost.check(TABLE, RANGE).is_err());
        thread.join().unwrap();
        assert!(lost.check(TABLE, RANGE).is_err());
    });
}

#[test]
fn restored_node_serves_nothing_while_its_tables_are_marked() {
    check_stays_lost(
        |lost| lost.set_all_lost(true),
        |lost| {
            lost.add_tables([TABLE]).unwrap();
            lost.set_all_lost(false);
        },
    );
}

#[test]
fn unverified_range_stays_lost_while_it_is_recorded() {
    check_stays_lost(
        |lost| lost.set_unverified([(TABLE, RANGE.into())].into()),
        |lost| {
            lost.add(TABLE, &[RANGE]).unwrap();
            lost.set_unverified(BTreeMap::new());
        },
    );
}

#[test]
fn end_of_a_resynchronisation_keeps_a_range_that_it_did_not_cover() {
    let losses: [fn(&LostRanges); 2] = [
        |lost| lost.add(TABLE, &[RANGE]).unwrap(),
        |lost| lost.set_unverified([(TABLE, RANGE.into())].into()),
    ];
    for lose in losses {
        model(3, move || {
            let fs = MemFs::new();
            let lost = open(&fs);
            lost.add(TABLE, &[OTHER_RANGE]).unwrap();
            let losing = lost.clone();
            let thread = spawn(move || lose(&losing));
            let mark = lost.marks()[&TABLE].clone();
            lost.remove(TABLE, &mark).unwrap();
            thread.join().unwrap();
            assert_eq!(lost.check(TABLE, RANGE).is_ok(), mark.ranges.overlaps(RANGE));
            assert_eq!(open(&fs).marks().is_empty(), lost.marks().is_empty(), "the file is outdated");
        });
    }
}
