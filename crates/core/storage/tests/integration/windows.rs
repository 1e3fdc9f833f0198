//! Tests of time-window compaction.

use crate::support::{EngineDriver, TABLES, all, key, latest, table_options, time_windows, tiny};
use dunlin_storage::{EngineOptions, MaintenanceLane, PurgeRule, TableOptions};
use dunlin_testkit::engine::EngineExt;
use dunlin_types::record::{LwwRecord, SiblingSet};
use dunlin_types::schema::Compaction;
use dunlin_types::{
    Actor, Context, Durability, Generation, HostId, KeyRef, Micros, Record, RecordValue, TableId, Token,
    TokenRange,
};
use std::time::Duration;

const TABLE: TableId = TABLES[0];
/// Length of a window, in microseconds.
const WINDOW: u64 = 1_000_000;
/// Time to live, in windows.
const TTL: u64 = 100;
const MARGIN_BYTES: u64 = 1 << 20;

fn start(strategy: Compaction) -> EngineDriver {
    let mut driver = EngineDriver::new(1, tiny());
    (driver.strategy, driver.options.compaction.margin_bytes) = (strategy, MARGIN_BYTES);
    driver.start().expect("open");
    driver
}

/// Leaves less free space than the margin, and enough for writes and flushes.
fn fill_disk(driver: &EngineDriver) {
    driver.fs.set_capacity(Some(MARGIN_BYTES));
}

fn sibling(value: RecordValue) -> Record {
    let mut set = SiblingSet::default();
    set.write(&Context::new(), Actor { host: HostId([9; 16]), generation: Generation(1) }, 1, value);
    Record::Siblings(set)
}

/// Writes the key `n` in a window.
fn write(driver: &EngineDriver, record: impl Fn(RecordValue) -> Record, n: u64, window: u64) {
    let written = window * WINDOW + n % 10 * WINDOW / 10;
    let expires = Some(Micros(written + TTL * WINDOW));
    let record = record(RecordValue { written: Micros(written), expires, data: Some("value".into()) });
    let (token, key) = key(n);
    driver.engine().merge(KeyRef::new(TABLE, token, &key), &record, Durability::Buffered).expect("write");
}

/// Sets the purge horizons of the two halves of the ring, in windows, and lets the engine become idle.
fn purge(driver: &EngineDriver, horizons: [u64; 2]) {
    let half = |first| TokenRange { first: Token(first), last: Token(first + u64::MAX / 2) };
    let limits = [half(0), half(1 << 63)].into_iter().zip(horizons.map(|at| Micros(at * WINDOW)));
    // The sampler visits a table again only if the time of its rule has changed.
    let rule = PurgeRule::new(Micros((1_000 + horizons[0]) * WINDOW), limits).expect("disjoint ranges");
    driver.engine().set_purge_rule(TABLE, rule).expect("the table");
    for _ in 0..150 {
        driver.engine().maintenance(MaintenanceLane::Any).expect("maintenance");
    }
}

fn sstables(driver: &EngineDriver) -> u64 {
    driver.engine().stats().tables.iter().map(|table| table.sstables).sum()
}

#[test]
fn windows_expire_without_being_rewritten_despite_late_writes_and_mixed_files() {
    let modes: [fn(RecordValue) -> Record; 2] = [latest, sibling];
    for record in modes {
        // Like an ingested file, this one is in the last level, and has records of every window.
        let driver = start(Compaction::Leveled);
        for n in 1_000..1_040 {
            write(&driver, record, n, n % 20);
            if n % 20 == 19 {
                driver.engine().flush(None).expect("flush");
            }
        }
        driver.engine().compact(None).expect("compact");
        let options = TableOptions { compaction: time_windows(WINDOW), ..table_options(TABLE) };
        driver.engine().create_table(TABLE, options).expect("alter");
        for window in 0..20 {
            for n in 0..10 {
                write(&driver, record, window * 20 + n, window);
            }
            write(&driver, record, window * 20 + 10, window / 2);
            driver.engine().flush(None).expect("flush");
            driver.maintain();
        }
        let (mut rows, written) = (all(driver.engine()), driver.engine().stats().bytes_compacted);
        assert_eq!(rows.len(), 260);
        for window in 0..=20 {
            purge(&driver, [window + TTL; 2]);
            rows.retain(|_, row| row.written_max() >= Micros(window * WINDOW));
            assert_eq!(all(driver.engine()), rows, "window {window}");
            assert_eq!(driver.engine().stats().bytes_compacted, written, "window {window}");
        }
        assert_eq!(sstables(&driver), 0);
    }
}

#[test]
fn expired_sstable_waits_for_all_its_tokens_and_needs_no_free_space() {
    let driver = start(time_windows(WINDOW));
    fill_disk(&driver);
    for n in 0..30 {
        write(&driver, latest, n, 1);
    }
    driver.engine().flush(None).expect("flush");
    purge(&driver, [0, 2 * TTL]);
    assert_eq!((all(driver.engine()).len(), driver.engine().stats().compactions_deferred), (30, 0));
    purge(&driver, [2 * TTL; 2]);
    assert_eq!(sstables(&driver), 0);
}

#[test]
fn expired_sstables_whose_keys_were_overwritten_wait_for_free_space() {
    let driver = start(time_windows(WINDOW));
    fill_disk(&driver);
    for window in [1, 500] {
        for n in 0..400 {
            write(&driver, latest, n, window);
            if n % 50 == 49 {
                driver.engine().flush(None).expect("flush");
            }
        }
    }
    purge(&driver, [2 * TTL; 2]);
    assert_eq!((all(driver.engine()).len(), driver.engine().stats().bytes_compacted), (400, 0));
}

#[test]
fn row_with_a_much_longer_ttl_does_not_keep_its_window() {
    let driver = start(time_windows(WINDOW));
    write(&driver, |value| latest(RecordValue { expires: Some(Micros(100_000 * WINDOW)), ..value }), 30, 1);
    for n in 0..30 {
        write(&driver, latest, n, 1);
    }
    driver.engine().flush(None).expect("flush");
    driver.engine().compact(None).expect("compact");
    purge(&driver, [TTL + 2; 2]);
    assert_eq!(all(driver.engine()).len(), 31);
    purge(&driver, [TTL + 4; 2]);
    assert_eq!(all(driver.engine()).len(), 1);
}

#[test]
fn expired_window_is_trimmed_once_without_a_horizon_and_only_if_that_halves_it() {
    let large = |value| RecordValue { data: Some(vec![7; 500].into()), ..value };
    let small = |value| RecordValue { data: Some(vec![7; 25].into()), ..value };
    let cases: [(&dyn Fn(RecordValue) -> Record, bool); 3] = [
        (&|value| latest(large(value)), true),
        (&|value| sibling(LwwRecord::new(HostId([9; 16]), large(value)).value), true),
        (&|value| latest(small(value)), false),
    ];
    for (record, is_halved) in cases {
        let mut driver = EngineDriver::new(1, EngineOptions::small());
        driver.strategy = time_windows(WINDOW);
        driver.start().expect("open");
        for n in 0..30 {
            write(&driver, record, n, 1);
        }
        driver.engine().flush(None).expect("flush");
        let bytes = || driver.engine().stats().tables[0].sstable_bytes;
        let trim = |time| {
            driver.engine().set_trim_time(TABLE, Micros(time), Duration::ZERO).expect("the table");
            purge(&driver, [0; 2]);
            driver.engine().stats().bytes_compacted
        };
        let before = bytes();
        assert_eq!(
            trim((TTL + 1) * WINDOW + WINDOW * 7 / 10),
            0,
            "the rest of the window is about to expire"
        );
        let written = trim((TTL + 2) * WINDOW);
        assert!(if is_halved { bytes() < before / 3 } else { written == 0 }, "{} of {before}", bytes());
        assert_eq!((trim(2 * TTL * WINDOW), all(driver.engine()).len()), (written, 30));

        purge(&driver, [TTL; 2]);
        assert_eq!(all(driver.engine()).len(), 30, "trimmed values are purged by their expiry");
        purge(&driver, [TTL + 2; 2]);
        assert_eq!(sstables(&driver), 0);
    }
}

#[test]
fn many_windows_do_not_stall_writes_and_are_merged() {
    let driver = start(time_windows(WINDOW));
    for window in 0..200 {
        write(&driver, latest, window, window);
        driver.engine().flush(None).expect("flush");
    }
    driver.maintain();
    assert_eq!((sstables(&driver), all(driver.engine()).len()), (128, 200));
}
