//! Tests that compaction and cleanup work in increments on a nearly full disk, and may end after any of them.

use crate::support::{EngineDriver, EngineTestRng, ModelRows, TABLES, all, latest, time_windows, tiny};
use dunlin_storage::{EngineError, MaintenanceLane, PurgeRule};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::FsFault;
use dunlin_types::schema::Compaction;
use dunlin_types::{Durability, Key, KeyRef, Micros, RecordValue, TableId, Token, TokenRange, TokenRanges};
use std::ops::ControlFlow;

const TABLE: TableId = TABLES[0];
/// Length of a time window. Each round of writes has its own.
const WINDOW: u64 = 1_000;

fn strategies() -> [Compaction; 3] {
    [Compaction::Leveled, Compaction::Tiered, time_windows(WINDOW)]
}

fn start(strategy: Compaction) -> EngineDriver {
    start_with(strategy, 16 << 10)
}

fn start_with(strategy: Compaction, file_bytes: u64) -> EngineDriver {
    let mut driver = EngineDriver::new(1, tiny());
    driver.strategy = strategy;
    (driver.options.log_segment_bytes, driver.options.step_bytes) = (4 * file_bytes, file_bytes / 2);
    driver.options.memtables_bytes_max = 4 << 20;
    (driver.options.compaction.file_bytes, driver.options.compaction.margin_bytes) = (file_bytes, file_bytes);
    driver.start().expect("open");
    driver
}

fn token(n: u64) -> Token {
    Token(EngineTestRng(n).random())
}

/// Writes a value of a twentieth of an SSTable, or a tombstone.
fn write(driver: &EngineDriver, token: Token, n: u64, round: u64, is_deleted: bool) {
    let data = (!is_deleted).then(|| vec![7; driver.options.compaction.file_bytes as usize / 20].into());
    let record = latest(RecordValue { written: Micros(round * WINDOW), expires: None, data });
    let key = Key::new(format!("key-{n}").into_bytes()).expect("a short key");
    driver.engine().merge(KeyRef::new(TABLE, token, &key), &record, Durability::Buffered).expect("write");
}

/// Flushes `rounds` overlapping sorted runs of `keys` keys each. Every run deletes a tenth of the one before.
fn write_runs(driver: &EngineDriver, rounds: u64, keys: u64) {
    for round in 1..=rounds {
        for n in round * keys..(round + 1) * keys {
            write(driver, token(n), n, round, false);
            if n.is_multiple_of(10) {
                write(driver, token(n - keys), n - keys, round, true);
            }
        }
        driver.engine().flush(None).expect("flush");
    }
    while driver.engine().maintenance(MaintenanceLane::Flush).expect("maintenance").worked {}
}

fn table_bytes(driver: &EngineDriver) -> u64 {
    driver.engine().stats().tables[0].sstable_bytes
}

/// Limits the free space to `bytes`.
fn leave_free(driver: &EngineDriver, bytes: u64) {
    let used: u64 = driver.fs.files().iter().map(|(_, bytes)| bytes).sum();
    driver.fs.set_capacity(Some(used + bytes));
}

/// Returns three of every four of 64 vnodes.
fn owned() -> TokenRanges {
    TokenRange::ALL
        .split(64)
        .into_iter()
        .enumerate()
        .filter(|(n, _)| n % 4 > 0)
        .map(|(_, vnode)| vnode)
        .collect()
}

fn cleanup(driver: &EngineDriver) -> Result<(), EngineError> {
    driver.engine().cleanup(TABLE, &|| Some(owned()), &mut |_| ControlFlow::Continue(())).map(drop)
}

fn only_owned(mut rows: ModelRows) -> ModelRows {
    let owned = owned();
    rows.retain(|(_, token, _), _| owned.overlaps(TokenRange::single(*token)));
    rows
}

fn only_live(mut rows: ModelRows) -> ModelRows {
    rows.retain(|_, record| !record.visible(Micros(0)).is_empty());
    rows
}

fn allow_purge(driver: &EngineDriver) {
    let rule = PurgeRule::new(Micros(u64::MAX), [(TokenRange::ALL, Micros(u64::MAX))]).expect("one range");
    driver.engine().set_purge_rule(TABLE, rule).expect("the table");
}

#[test]
fn full_compaction_and_cleanup_need_a_tenth_of_the_table() {
    // Eight runs overlap in more SSTables than fit, so those are split first.
    for (strategy, rounds, keys, compacts_first) in [
        (Compaction::Leveled, 3, 250, true),
        (Compaction::Tiered, 3, 250, false),
        (time_windows(WINDOW), 8, 200, true),
    ] {
        let driver = start_with(strategy, 64 << 10);
        write_runs(&driver, rounds, keys);
        let (rows, before) = (all(driver.engine()), table_bytes(&driver));
        leave_free(&driver, before / 10);
        let what = format!("{strategy:?}");
        if compacts_first {
            driver.engine().compact(None).expect(&what);
            assert_eq!(driver.engine().stats().tables[0].sstable_entries, rows.len() as u64, "{what}");
        }
        cleanup(&driver).expect(&what);
        assert!(all(driver.engine()) == only_owned(rows), "{what}");
        assert!(table_bytes(&driver) < before, "{what}");
    }
}

#[test]
fn automatic_compaction_frees_overwritten_data_with_a_tenth_of_the_table() {
    for strategy in [Compaction::Leveled, Compaction::Tiered, time_windows(100 * WINDOW)] {
        let driver = start(strategy);
        for round in 1..=4 {
            for n in 0..500 {
                write(&driver, token(n), n, round, false);
            }
            driver.engine().flush(None).expect("flush");
        }
        let (rows, before) = (all(driver.engine()), table_bytes(&driver));
        leave_free(&driver, before / 10);
        driver.maintain();
        let stats = driver.engine().stats();
        assert_eq!((stats.tables[0].sstable_entries, stats.compactions_deferred), (500, 0), "{strategy:?}");
        assert_eq!(driver.engine().compaction_history().len(), 1, "{strategy:?}");
        assert!(all(driver.engine()) == rows, "{strategy:?}");
    }
}

#[test]
fn sorted_run_counts_as_one_sstable_also_after_a_cleanup_and_a_restart() {
    let mut driver = start(Compaction::Tiered);
    write_runs(&driver, 3, 600);
    let before = table_bytes(&driver);
    driver.engine().compact(None).expect("compact");
    let written = driver.engine().stats().bytes_compacted;
    assert!(written < before * 11 / 10, "with ample room, few remainders are written: {written} of {before}");
    cleanup(&driver).expect("cleanup");
    driver.stop(Some(1));
    driver.start().expect("open");
    driver.maintain();
    let stats = driver.engine().stats();
    assert!(stats.tables[0].sstables > driver.options.compaction.level0_max as u64, "{stats:?}");
    assert_eq!((stats.tables[0].sstables_level0, stats.compactions), (1, 0));
    write(&driver, token(0), 0, 9, false);
}

#[test]
fn cleanup_passes_over_a_partition_that_does_not_fit() {
    let driver = start(Compaction::Tiered);
    write_runs(&driver, 1, 600);
    // The partition shares its SSTable with the end of a vnode that is not owned.
    let wide = owned()[0].first;
    write(&driver, Token(wide.0 - 1), 0, 2, false);
    for n in 0..400 {
        write(&driver, wide, n, 2, false);
    }
    driver.engine().flush(None).expect("flush");
    let rows = only_owned(all(driver.engine()));
    leave_free(&driver, 120 << 10);
    assert!(matches!(cleanup(&driver), Err(EngineError::DiskFull(_))));
    let mut left = all(driver.engine());
    left.retain(|(_, token, _), _| *token >= wide);
    assert!(left == rows, "the tokens after the partition are cleaned up");
    driver.fs.set_capacity(None);
    cleanup(&driver).expect("cleanup");
    assert!(all(driver.engine()) == rows);
}

/// Cuts the power at file operations throughout `work`, and returns the rows before it and after each restart.
fn rows_after_crashes(
    strategy: Compaction,
    work: impl Fn(&EngineDriver) -> Result<(), EngineError>,
) -> (ModelRows, Vec<ModelRows>) {
    let mut prepared = start(strategy);
    write_runs(&prepared, 3, 100);
    let rows = all(prepared.engine());
    prepared.stop(None);

    let mut recovered = Vec::new();
    for at in (1..).step_by(17) {
        let mut driver = EngineDriver::on(prepared.fs.fork(), 1, prepared.options.clone());
        driver.strategy = strategy;
        driver.start().expect("open");
        leave_free(&driver, 200 << 10);
        driver.fs.fail_at(driver.fs.operations() + at, FsFault::Stop);
        if work(&driver).is_ok() && !driver.fs.is_stopped() {
            break;
        }
        driver.stop(Some(at));
        driver.start().expect("open");
        recovered.push(all(driver.engine()));
    }
    assert!(recovered.iter().any(|left| left.len() < rows.len()), "no increment was published");
    (rows, recovered)
}

#[test]
fn crash_between_increments_of_a_purge_resurrects_nothing() {
    for strategy in strategies() {
        let (rows, recovered) = rows_after_crashes(strategy, |driver| {
            allow_purge(driver);
            driver.engine().compact(None)
        });
        let live = only_live(rows);
        assert!(recovered.into_iter().all(|left| only_live(left) == live), "{strategy:?}");
    }
}

#[test]
fn crash_between_increments_of_a_cleanup_leaves_no_older_version() {
    for strategy in strategies() {
        let (rows, recovered) = rows_after_crashes(strategy, cleanup);
        let kept = only_owned(rows.clone());
        for left in recovered {
            assert!(left.iter().all(|(address, record)| rows.get(address) == Some(record)), "{strategy:?}");
            assert!(only_owned(left) == kept, "{strategy:?}");
        }
    }
}
