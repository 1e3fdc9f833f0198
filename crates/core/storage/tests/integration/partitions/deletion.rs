//! The cost of reading past range tombstones, and when they and their rows are removed.

use super::{
    Member, PARTITION, TABLE, all_rows, allow_purge, cell, deletion, open, range, read, row, rows_of, suffix,
    write, write_sstable,
};
use dunlin_storage::{Engine, MaintenanceLane, ReadMode};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::record::RangeTombstones;
use dunlin_types::{Key, KeyRef, Micros, Record, TokenRange};

/// More rows than one read examines without returning them.
const MANY: u64 = 6_000;

fn stored_entries(engine: &Engine) -> u64 {
    engine.stats().tables[0].sstable_entries
}

fn idle(engine: &Engine) {
    for _ in 0..500 {
        engine.maintenance(MaintenanceLane::Compaction).expect("maintenance");
    }
}

#[test]
fn covered_rows_are_skipped_in_memtables_and_sstables() {
    for (is_flushed, survivors_written) in [(false, 1), (false, 9), (true, 1), (true, 9)] {
        let engine = open(&MemFs::new());
        let survivors = [0, MANY / 2, MANY].map(|number| row(number, survivors_written));
        write(&engine, (1..MANY).map(|number| row(number, 1)).chain(survivors.clone()));
        if is_flushed {
            engine.flush(None).expect("flush");
        }
        write(&engine, [deletion(range(1, MANY), 5)]);
        let expected: Vec<_> =
            survivors.into_iter().step_by(if survivors_written > 5 { 1 } else { 2 }).collect();
        for reversed in [false, true] {
            let found = read(&engine, &all_rows(reversed));
            assert_eq!((&rows_of(&found), found.cut()), (&expected, None));
        }
        let (page, _) =
            engine.scan(TABLE, TokenRange::ALL, None, 100, usize::MAX, ReadMode::Blocking).expect("scan");
        assert_eq!((page.entries.len(), page.more), (1 + expected.len(), false));
        assert!(engine.stats().cache_misses < 30, "of about a thousand blocks");
    }
}

#[test]
fn reads_stop_among_covered_rows_that_cannot_be_skipped() {
    let engine = open(&MemFs::new());
    write_sstable(&engine, [row(MANY - 1, 9)]);
    write(&engine, (0..MANY).map(|number| row(number, if number.is_multiple_of(20) { 9 } else { 1 })));
    write(&engine, [deletion(range(0, MANY), 5)]);
    let live = MANY as usize / 20 + 1;
    for slice in [all_rows(false), all_rows(true)] {
        let first = read(&engine, &slice);
        let rest =
            read(&engine, &Slice { ranges: first.cut().expect("a cut").remaining(&slice.ranges), ..slice });
        assert_eq!((rows_of(&first).len() + rows_of(&rest).len(), rest.cut()), (live, None));
    }
    let (first, _) =
        engine.scan(TABLE, TokenRange::ALL, None, 512, usize::MAX, ReadMode::Blocking).expect("scan");
    let (token, key) = first.resume.expect("a position");
    let (rest, _) = engine
        .scan(TABLE, TokenRange::ALL, Some((token, &key)), 512, usize::MAX, ReadMode::Blocking)
        .expect("scan");
    assert_eq!((first.more, first.entries.len() + rest.entries.len(), rest.more), (true, 1 + live, false));
}

#[test]
fn absence_of_a_covered_row_waits_for_its_tombstone() {
    let engine = open(&MemFs::new());
    write_sstable(&engine, [row(1, 1), row(2, 1)]);
    write(&engine, [deletion(range(0, 9), 5)]);
    let key = Key::new([PARTITION.key, &suffix(1)].concat()).expect("a key");
    let got = engine.read(KeyRef { key: key.as_bytes(), ..PARTITION }, ReadMode::Blocking).expect("get");
    let (page, scanned_at) = engine
        .scan(TABLE, TokenRange::ALL, Some((PARTITION.token, &key)), 9, 999, ReadMode::Blocking)
        .expect("scan");
    let slice = engine.slice(PARTITION, &all_rows(false), ReadMode::Blocking).expect("slice");
    assert!(got.record.is_none() && page.entries.is_empty());
    assert!([got.visible_at, scanned_at, slice.visible_at].iter().all(|at| *at > engine.durable()));
}

#[test]
fn range_tombstone_is_kept_while_a_memtable_has_an_older_row() {
    let engine = open(&MemFs::new());
    allow_purge(&engine, 100);
    write_sstable(&engine, [deletion(range(0, 9), 5)]);
    write(&engine, [row(1, 5), row(2, 200)]);
    engine.compact(None).expect("compact");
    assert_eq!(rows_of(&read(&engine, &all_rows(false))), [row(2, 200)]);
    engine.flush(None).expect("flush");
    write(&engine, [row(3, 200), row(4, 200)]);
    engine.compact(None).expect("compact");
    assert_eq!(stored_entries(&engine), 1, "later rows do not keep the tombstone");
}

#[test]
fn tombstones_are_kept_only_for_rows_in_other_sstables() {
    let engine = open(&MemFs::new());
    write_sstable(&engine, (0..500).map(|number| row(number, 1)));
    write_sstable(&engine, (500..1000).map(|number| row(number, 1)));
    engine.compact(None).expect("compact");
    let row_tombstones = (999..1020).map(|number| (suffix(number), cell(None, 5)));
    write_sstable(&engine, row_tombstones.chain([deletion(range(0, 1), 5)]));
    allow_purge(&engine, 100);
    idle(&engine);
    assert!(stored_entries(&engine) <= 1002);
    for (reversed, expected) in [(false, row(1, 1)), (true, row(998, 1))] {
        let mut rows = rows_of(&read(&engine, &all_rows(reversed)));
        rows.retain(|(_, record)| !record.is_tombstone());
        assert_eq!(if reversed { rows.last() } else { rows.first() }, Some(&expected));
    }
}

#[test]
fn idle_table_frees_the_space_of_a_deleted_range() {
    let engine = open(&MemFs::new());
    write_sstable(&engine, (0..1000).map(|number| row(number, 1)));
    write_sstable(&engine, [row(1000, 1)]);
    engine.compact(None).expect("compact");
    write_sstable(&engine, [deletion(range(100, 2000), 5)]);
    idle(&engine);
    assert_eq!(stored_entries(&engine), 101);
}

fn backdated_deletion(range: KeyRange, local: u64) -> Member {
    let suffix = range.tombstones_suffix(1, Micros(local), 4);
    let deleted = RangeTombstones::new(range, Micros(5)).with_local_deletion_time(Micros(local));
    (suffix, Record::RangeTombstones(deleted))
}

#[test]
fn backdated_range_tombstone_is_purged_by_its_local_deletion_time() {
    let engine = open(&MemFs::new());
    write_sstable(&engine, [backdated_deletion(range(0, 9), 100)]);
    for (horizon, entries) in [(100, 1), (101, 0)] {
        allow_purge(&engine, horizon);
        idle(&engine);
        assert_eq!(stored_entries(&engine), entries);
    }
}

#[test]
fn local_deletion_time_in_a_slice_does_not_depend_on_compaction() {
    let engine = open(&MemFs::new());
    write_sstable(&engine, [backdated_deletion(range(0, 2), 100)]);
    write_sstable(&engine, [backdated_deletion(range(7, 9), 101)]);
    let slice = Slice::new([range(0, 5)].into());
    let before = read(&engine, &slice);
    engine.compact(None).expect("compact");
    assert_eq!(read(&engine, &slice), before);
}
