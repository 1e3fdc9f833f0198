//! Tests of the lost ranges and their file.

use super::lost_ranges::{LostRanges, RANGES_MAX};
use dunlin_storage::fs::create_dirs;
use dunlin_testkit::fs::MemFs;
use dunlin_types::{TableId, Token, TokenRange};
use std::collections::BTreeMap;
use std::sync::Arc;

fn range(first: u64, last: u64) -> TokenRange {
    TokenRange { first: Token(first), last: Token(last) }
}

#[test]
fn lost_ranges_are_rejected_until_resynced_and_survive_a_restart() {
    let fs = MemFs::new();
    create_dirs(&fs, "system").unwrap();
    let open = || LostRanges::open(Arc::new(fs.clone())).unwrap();
    let lost = open();
    let table = TableId(7);
    assert!(lost.check(table, TokenRange::ALL).is_ok());
    lost.add(table, &[range(10, 19), range(30, 39)]).unwrap();
    fs.crash(1);
    let lost = open();
    for (first, last, rejected) in
        [(0, 9, false), (0, 10, true), (15, 15, true), (20, 29, false), (39, 50, true), (40, u64::MAX, false)]
    {
        assert_eq!(lost.check(table, range(first, last)).is_err(), rejected, "{first}-{last}");
        assert!(lost.check(TableId(8), range(first, last)).is_ok());
    }
    let mark = lost.marks()[&table].clone();
    // A range that is lost again during resynchronisation stays lost.
    lost.add(table, &[range(10, 19)]).unwrap();
    lost.remove(table, &mark).unwrap();
    assert_eq!(lost.all(), [(table, vec![range(10, 19), range(30, 39)].into())].into());
    let mark = lost.marks()[&table].clone();
    lost.remove(table, &mark).unwrap();
    assert_eq!(open().all(), BTreeMap::new());
}

#[test]
fn unverified_ranges_are_rejected_but_neither_stored_nor_resynced() {
    let fs = MemFs::new();
    create_dirs(&fs, "system").unwrap();
    let open = || LostRanges::open(Arc::new(fs.clone())).unwrap();
    let (lost, table) = (open(), TableId(7));
    lost.set_unverified([(table, range(10, 19).into())].into());
    lost.add(table, &[range(30, 39)]).unwrap();
    assert_eq!(lost.all()[&table], vec![range(10, 19), range(30, 39)].into());
    assert_eq!(open().all()[&table], range(30, 39).into());
    lost.remove(table, &lost.marks()[&table]).unwrap();
    assert!(lost.marks().is_empty() && lost.check(table, range(15, 15)).is_err());
    lost.set_unverified(BTreeMap::new());
    assert!(lost.is_empty());
}

#[test]
fn resync_that_overlaps_a_scrub_clears_nothing() {
    let fs = MemFs::new();
    create_dirs(&fs, "system").unwrap();
    let (lost, table) = (LostRanges::open(Arc::new(fs)).unwrap(), TableId(7));
    let mark = lost.keep_during(table, || {
        lost.add(table, &[range(10, 19)]).unwrap();
        let mark = lost.marks()[&table].clone();
        lost.remove(table, &mark).unwrap();
        mark
    });
    lost.remove(table, &mark).unwrap();
    assert!(lost.check(table, range(15, 15)).is_err());
    lost.remove(table, &lost.marks()[&table]).unwrap();
    assert!(lost.is_empty());
}

#[test]
fn too_many_ranges_mark_the_whole_table_lost() {
    let fs = MemFs::new();
    create_dirs(&fs, "system").unwrap();
    let lost = LostRanges::open(Arc::new(fs)).unwrap();
    let many: Vec<TokenRange> = (0..=RANGES_MAX as u64).map(|i| range(i * 10, i * 10 + 1)).collect();
    lost.add(TableId(1), &many).unwrap();
    assert_eq!(lost.all()[&TableId(1)], TokenRange::ALL.into());
}
