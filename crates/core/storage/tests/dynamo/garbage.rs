//! Tests that deleted and expired data of an idle table is removed from disk without a manual compaction.

use crate::support::{
    EngineDriver, EngineTestRng, TABLES, all, key, latest, table_options, time_windows, tiny,
};
use dunlin_storage::{MaintenanceLane, PurgeRule, TableOptions};
use dunlin_testkit::engine::EngineExt;
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::record::{LwwRecord, Origin, SiblingSet};
use dunlin_types::schema::Compaction;
use dunlin_types::{
    Actor, Context, Durability, Generation, HostId, KeyRef, Micros, Record, RecordValue, TokenRange,
};

const KEYS: u64 = 40;
const HOST: HostId = HostId([9; 16]);

fn start(strategy: Compaction) -> EngineDriver {
    let mut driver = EngineDriver::new(1, tiny());
    driver.strategy = strategy;
    // Large enough that an SSTable without its garbage is not mostly metadata.
    driver.options.compaction.file_bytes = 24 << 10;
    driver.start().expect("open");
    driver
}

/// Returns a value that does not compress.
fn large(n: u64) -> Option<bytes::Bytes> {
    let mut rng = EngineTestRng(n);
    Some((0..250).flat_map(|_| rng.random().to_le_bytes()).collect())
}

fn value(written: u64, expires: Option<u64>, data: Option<bytes::Bytes>) -> RecordValue {
    RecordValue { written: Micros(written), expires: expires.map(Micros), data }
}

fn cell(column: u16, write: RecordValue) -> Record {
    let data = Some(Row::encode_write([(column, write.data)].into_iter()));
    Record::Latest(LwwRecord::row(HOST, &RecordValue { data, ..write }))
}

/// Returns a siblings record whose write supersedes those with a lower counter.
fn sibling(counter: u64, value: RecordValue) -> Record {
    let mut set = SiblingSet::default();
    set.write(&Context::new(), Actor { host: HOST, generation: Generation(1) }, counter, value);
    Record::Siblings(set)
}

fn write_all(driver: &EngineDriver, record: impl Fn(u64) -> Record) {
    for n in 0..KEYS {
        let (token, key) = key(n);
        let at = KeyRef::new(TABLES[0], token, &key);
        driver.engine().merge(at, &record(n), Durability::Synced).expect("write");
    }
    driver.engine().commit().expect("commit");
}

/// Flushes and compacts, and returns the table's bytes on disk.
fn flush_and_compact(driver: &EngineDriver) -> u64 {
    driver.engine().flush(None).and_then(|()| driver.engine().compact(None)).expect("compact");
    disk_bytes(driver)
}

fn allow_purge(driver: &EngineDriver, before: u64) {
    let rule = PurgeRule::new(Micros(before + 100), [(TokenRange::ALL, Micros(before))]).expect("one range");
    driver.engine().set_purge_rule(TABLES[0], rule).expect("the table");
}

fn idle(driver: &EngineDriver) {
    for _ in 0..1_000 {
        driver.engine().maintenance(MaintenanceLane::Any).expect("maintenance");
    }
}

fn disk_bytes(driver: &EngineDriver) -> u64 {
    driver.engine().stats().tables.iter().map(|table| table.sstable_bytes).sum()
}

#[test]
fn deleted_rows_are_freed_immediately_and_tombstones_after_horizon() {
    let modes: [fn(u64, RecordValue) -> Record; 2] = [|_, value| latest(value), sibling];
    for strategy in [Compaction::Leveled, Compaction::Tiered] {
        for (record, flushed) in modes.into_iter().flat_map(|mode| [(mode, true), (mode, false)]) {
            let driver = start(strategy);
            write_all(&driver, |n| record(1, value(10, None, large(n))));
            let full = flush_and_compact(&driver);
            write_all(&driver, |_| record(2, value(20, None, None)));
            if flushed {
                driver.engine().flush(None).expect("flush");
            }
            let tombstones = all(driver.engine());
            idle(&driver);
            assert!(disk_bytes(&driver) < full / 5, "{strategy:?}, flushed: {flushed}");
            assert_eq!(all(driver.engine()), tombstones, "no tombstone may be purged without a rule");
            allow_purge(&driver, 21);
            idle(&driver);
            assert_eq!((disk_bytes(&driver), all(driver.engine()).len()), (0, 0), "{strategy:?}");
        }
    }
}

#[test]
fn expired_cells_of_live_rows_are_freed() {
    for (strategy, in_siblings) in
        [Compaction::Leveled, Compaction::Tiered].into_iter().flat_map(|s| [(s, false), (s, true)])
    {
        let driver = start(strategy);
        let row_with = |second: Record| {
            let mut row = cell(1, value(10, None, Some("name".into())));
            row.merge(&second);
            match row {
                Record::Latest(row) if in_siblings => sibling(1, row.value),
                row => row,
            }
        };
        write_all(&driver, |n| row_with(cell(2, value(11, Some(50), large(n)))));
        let full = flush_and_compact(&driver);
        allow_purge(&driver, 50);
        idle(&driver);
        assert_eq!(disk_bytes(&driver), full, "not expired before the horizon");
        allow_purge(&driver, 51);
        idle(&driver);
        assert!(disk_bytes(&driver) < full / 5, "{strategy:?}, siblings: {in_siblings}");
        let (path, origin) = (bytes::Bytes::new(), Origin::Node(HOST));
        let trimmed = RowCell { column: 2, path, origin, value: value(11, Some(50), None) };
        let expected = row_with(Record::Latest(LwwRecord::from_row(&Row::from_iter([trimmed]))));
        assert_eq!(all(driver.engine()).values().filter(|row| **row == expected).count() as u64, KEYS);
    }
}

#[test]
fn dropped_column_is_freed_without_changing_what_a_scan_returns() {
    for (in_siblings, is_manual) in [(false, false), (false, true), (true, false), (true, true)] {
        let driver = start(Compaction::Leveled);
        write_all(&driver, |n| {
            let mut row = cell(1, value(10, None, Some("name".into())));
            row.merge(&cell(2, value(10, None, large(n))));
            match row {
                Record::Latest(row) if in_siblings => sibling(1, row.value),
                row => row,
            }
        });
        let full = flush_and_compact(&driver);
        idle(&driver);
        let options = TableOptions { dropped_columns: vec![2], ..table_options(TABLES[0]) };
        driver.engine().create_table(TABLES[0], options).expect("alter");
        let rows = all(driver.engine());
        if is_manual {
            flush_and_compact(&driver);
        } else {
            idle(&driver);
        }
        assert!(disk_bytes(&driver) < full / 4, "siblings: {in_siblings}, manual: {is_manual}");
        assert_eq!(all(driver.engine()), rows);
        assert!(rows.values().all(|row| row.to_bytes().windows(4).any(|part| part == b"name")));
    }
}

#[test]
fn deleted_cells_are_freed() {
    for strategy in [Compaction::Leveled, Compaction::Tiered] {
        let driver = start(strategy);
        write_all(&driver, |_| cell(1, value(10, None, Some("name".into()))));
        write_all(&driver, |n| cell(2, value(11, None, large(n))));
        let full = flush_and_compact(&driver);
        write_all(&driver, |_| cell(2, value(12, None, None)));
        let rows = all(driver.engine());
        allow_purge(&driver, 100);
        idle(&driver);
        assert!(disk_bytes(&driver) < full / 5, "{strategy:?}");
        assert_eq!(all(driver.engine()), rows);
    }
}

#[test]
fn expired_value_is_freed_without_resurrecting_overwritten_value() {
    for strategy in [Compaction::Leveled, Compaction::Tiered, time_windows(10)] {
        let driver = start(strategy);
        write_all(&driver, |_| latest(value(10, None, Some("old".into()))));
        flush_and_compact(&driver);
        write_all(&driver, |n| latest(value(20, Some(30), large(n))));
        driver.engine().flush(None).expect("flush");
        allow_purge(&driver, 100);
        for _ in 0..500 {
            if driver.engine().maintenance(MaintenanceLane::Any).expect("maintenance").worked {
                assert!(all(driver.engine()).values().all(|record| record.visible(Micros(1_000)).is_empty()));
            }
        }
        assert_eq!(disk_bytes(&driver), 0, "{strategy:?}");
    }
}

#[test]
fn table_with_little_garbage_is_not_rewritten() {
    let driver = start(Compaction::Tiered);
    write_all(&driver, |n| latest(value(10, None, large(n))));
    flush_and_compact(&driver);
    write_all(&driver, |n| latest(value(20, None, large(n + 1).filter(|_| n != 7))));
    driver.engine().flush(None).expect("flush");
    let compactions = driver.engine().stats().compactions;
    idle(&driver);
    assert_eq!(driver.engine().stats().compactions, compactions);
}

#[test]
fn random_writes_survive_garbage_collection_and_power_loss() {
    for seed in 0..6 {
        let mut driver = EngineDriver::new(seed, tiny());
        driver.options.compaction.purge_percent = 1;
        driver.start().expect("open");
        for round in 0..12 {
            for _ in 0..25 {
                driver.write().expect("write");
            }
            driver.set_purge(30);
            for _ in 0..60 + driver.rng.below(60) {
                driver.engine().maintenance(MaintenanceLane::Any).expect("maintenance");
            }
            driver.check_reads();
            if round % 4 == 3 {
                driver.stop(Some(seed));
                driver.start().expect("open");
                driver.check_recovered("after garbage collection");
            }
        }
    }
}
