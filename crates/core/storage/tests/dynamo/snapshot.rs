//! Snapshots are taken, listed, cleared and restored, through crashes and faults.

use crate::crash::workload;
use crate::support::{EngineDriver, ModelRows, all, tiny};
use dunlin_storage::fs::{Fs, create_dirs, read_file, replace_file};
use dunlin_storage::snapshot::{NAME_BYTES_MAX, RESTORED, restore, restore_times};
use dunlin_storage::{Engine, EngineError, ReadMode};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::{FsFault, MemFs};
use dunlin_types::{Key, Micros, Record, TableId, Token, TokenRange};
use std::io::ErrorKind;

/// Returns a stopped node with a snapshot "s", the rows in the snapshot, and the different current rows.
fn with_snapshot(seed: u64) -> (EngineDriver, ModelRows, ModelRows) {
    let mut driver = EngineDriver::new(seed, tiny());
    driver.start().expect("open");
    workload(&mut driver).expect("runs");
    for _ in 0..10 {
        driver.write().expect("write");
    }
    let taken = driver.engine().snapshot("s", Micros(77), None, &Vec::new).expect("snapshot");
    driver.sync_model();
    let then = driver.expected_rows();
    assert_eq!(all(driver.engine()), then, "the snapshot must include all earlier writes");
    assert_eq!(driver.engine().snapshots(), Ok(vec![taken.clone()]));
    assert!(taken.created == Micros(77) && taken.tables.len() == 2 && taken.tables[0].bytes() > 0);
    workload(&mut driver).expect("runs");
    driver.engine().commit().expect("commit");
    driver.sync_model();
    let now = driver.expected_rows();
    assert_ne!(then, now);
    driver.stop(Some(seed));
    (driver, then, now)
}

#[test]
fn restore_yields_snapshot_content() {
    for seed in 0..4 {
        let (mut driver, then, _) = with_snapshot(seed);
        restore(&driver.fs, "s", Micros(9)).expect("restore");
        assert!(matches!(restore_times(&driver.fs), Ok((Some(_), Some(Micros(9))))));
        driver.fs.crash(seed);
        driver.durable_rows = then;
        driver.start().expect("open");
        driver.check_recovered("restored");
        driver.check_reads();
        // Further writes work and go to the new commit log.
        for _ in 0..40 {
            driver.write().expect("write");
        }
        driver.engine().commit().expect("commit");
        driver.stop(Some(seed));
        driver.start().expect("open");
        driver.check_recovered("after a second restart");
        driver.maintain();
        driver.engine().compact(None).expect("compact");
        driver.check_reads();
        assert_eq!(
            driver.engine().snapshots().expect("list").len(),
            1,
            "the snapshot must still exist after a restore"
        );
        assert!(
            !driver.fs.files().iter().any(|(path, _)| path.starts_with("replaced") || path == "restoring")
        );
    }
}

#[test]
fn snapshots_are_validated_listed_and_cleared_by_name() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    for _ in 0..20 {
        driver.write().expect("write");
    }
    let engine = driver.engine();
    assert_eq!(engine.snapshots(), Ok(Vec::new()));
    for name in ["", ".a", "a/b", "..", "a b", &"x".repeat(NAME_BYTES_MAX + 1)] {
        assert!(
            matches!(engine.snapshot(name, Micros(1), None, &Vec::new), Err(EngineError::Rejected(_))),
            "{name:?}"
        );
        assert!(matches!(engine.clear_snapshot(name), Err(EngineError::Rejected(_))), "{name:?}");
    }
    engine.snapshot("b", Micros(1), None, &|| b"whose".to_vec()).expect("snapshot");
    assert_eq!(engine.snapshot_metadata("b"), Ok(Some(b"whose".to_vec())));
    engine.snapshot("a-1_x.y", Micros(2), None, &Vec::new).expect("snapshot");
    assert_eq!(engine.snapshot_metadata("a-1_x.y"), Ok(None));
    assert!(matches!(engine.snapshot("b", Micros(3), None, &Vec::new), Err(EngineError::Rejected(_))));
    let names = || engine.snapshots().expect("list").into_iter().map(|s| s.name).collect::<Vec<_>>();
    assert_eq!(names(), ["a-1_x.y", "b"]);
    assert!(matches!(restore(&driver.fs, "b", Micros(9)), Err(EngineError::Locked(_))), "the engine is open");
    engine.clear_snapshot("b").expect("clear");
    assert!(matches!(engine.clear_snapshot("b"), Err(EngineError::Rejected(_))));
    assert_eq!(names(), ["a-1_x.y"]);
    assert!(!driver.fs.files().iter().any(|(path, _)| path.starts_with("snapshots/b")));
    driver.stop(None);
    assert!(matches!(restore(&driver.fs, "b", Micros(9)), Err(EngineError::Rejected(_))));
}

/// Returns the rows of one table in a snapshot, checking that keys are unique and in order.
fn snapshot_rows(engine: &Engine, name: &str, table: TableId) -> Vec<(Key, Record)> {
    let mut found = Vec::<(Token, Key, Record)>::new();
    let mut visitor = |token: Token, key: &[u8], record: &[u8]| {
        let key = Key::new(key.to_vec()).expect("a key");
        let record = Record::decode_slice(record).expect("a record");
        assert!(found.last().is_none_or(|(t, k, _)| (*t, k) < (token, &key)));
        found.push((token, key, record));
        Ok(())
    };
    engine
        .visit_snapshot(name, table, (&TokenRange::ALL.into(), None), &mut visitor)
        .expect("read the snapshot");
    found.into_iter().map(|(_, key, record)| (key, record)).collect()
}

#[test]
fn table_snapshot_keeps_definition_and_rows_after_drop() {
    let mut driver = EngineDriver::new(3, tiny());
    driver.start().expect("open");
    let engine = driver.engine();
    let empty = engine.tables()[0];
    let nothing = engine.snapshot_table(empty, "dropped-nothing", Micros(1), &[]).expect("taken");
    assert!(nothing.is_some_and(|nothing| nothing.is_placeholder()));
    engine.clear_snapshot("dropped-nothing").expect("cleared");
    workload(&mut driver).expect("runs");
    for _ in 0..30 {
        driver.write().expect("write");
    }
    let engine = driver.engine();
    for table in engine.tables() {
        let name = format!("of-{table}");
        let (scanned, _) = engine
            .scan(table, TokenRange::ALL, None, usize::MAX, usize::MAX, ReadMode::Blocking)
            .expect("scan");
        let rows: Vec<_> = scanned
            .entries
            .into_iter()
            .map(|entry| (entry.key, entry.record.decode().expect("a record")))
            .collect();
        let snapshot =
            engine.snapshot_table(table, &name, Micros(2), &[]).expect("taken").expect("not a Paxos table");
        assert_eq!(snapshot.tables.iter().map(|t| t.table).collect::<Vec<_>>(), [table]);
        let definition = engine.table_options(table).expect("the table exists").definition;
        engine.drop_table(table).expect("drop");
        assert_eq!(snapshot_rows(engine, &name, table), rows);
        assert_eq!(engine.snapshot_table_definition(&name, table), Ok(definition));
    }
    assert_eq!(engine.snapshots().expect("list").len(), 2);
}

/// Injects a power failure, process crash or I/O error at each operation of taking a snapshot.
#[test]
fn snapshot_is_atomic() {
    let faults = [ErrorKind::StorageFull, ErrorKind::Other].map(|kind| (Some(kind), true));
    for (fault, power) in [(None, true), (None, false)].into_iter().chain(faults) {
        let mut taken = 0;
        for at in 1.. {
            let mut driver = EngineDriver::new(at, tiny());
            driver.start().expect("open");
            for _ in 0..60 {
                driver.write().expect("write");
            }
            driver.engine().commit().expect("commit");
            driver.sync_model();
            driver.fs.fail_at(driver.fs.operations() + at, fault.map_or(FsFault::Stop, FsFault::Error));
            let result = driver.engine().snapshot("s", Micros(1), None, &Vec::new);
            if driver.fs.statistics().faults == 0 && !driver.fs.is_stopped() {
                assert!(at > 25, "only {at} operations");
                break;
            }
            if fault.is_some() && driver.engine().failure().is_none() {
                let listed = driver.engine().snapshots().expect("list").len();
                assert!(result.is_ok() || listed == 0, "at {at}: {result:?}");
                driver.check_reads();
            }
            driver.stop(power.then_some(at));
            driver.start().expect("open");
            driver.check_recovered(&format!("{fault:?} at {at}"));
            let rows = driver.expected_rows();
            let complete = driver.engine().snapshots().expect("list").len() == 1;
            assert!(complete || result.is_err(), "at {at}");
            let left = driver.fs.files().iter().filter(|(path, _)| path.starts_with("snapshots")).count();
            assert!(complete || left == 0, "{left} files are left, {fault:?} at {at}");
            if complete {
                taken += 1;
                driver.stop(None);
                restore(&driver.fs, "s", Micros(9)).expect("restore");
                driver.start().expect("open");
                driver.durable_rows = rows;
                driver.check_recovered("restored");
            }
        }
        // The last operation only makes the snapshot durable.
        assert!(power || taken > 0, "the second-to-last operation must make the snapshot valid");
    }
}

/// Injects a power failure at each operation of a restore and of the engine startup that follows.
#[test]
fn restore_is_atomic() {
    const HINT: &str = "hints/a/1.hints";
    for (again, power) in [(false, true), (true, true), (true, false)] {
        let (driver, then, now) = with_snapshot(5);
        create_dirs(&driver.fs, "hints/a")
            .and_then(|()| replace_file(&driver.fs, HINT, b"x"))
            .expect("a hint");
        let (mut old, mut new) = (0, 0);
        for at in 1.. {
            let mut copy = EngineDriver::on(driver.fs.fork(), 5, tiny());
            copy.fs.fail_at(copy.fs.operations() + at, FsFault::Stop);
            let restored = restore(&copy.fs, "s", Micros(9)).is_ok() && copy.start().is_ok();
            if restored && !copy.fs.is_stopped() {
                assert!(at > 60, "only {at} operations");
                break;
            }
            copy.engine = None;
            if power {
                copy.fs.crash(at)
            } else {
                copy.fs.kill()
            }
            // The next attempt, by the engine or the operator, can be interrupted too.
            copy.fs.fail_at(copy.fs.operations() + 1 + at % 23, FsFault::Stop);
            if again && at % 2 == 0 {
                let _ = restore(&copy.fs, "s", Micros(9));
            } else {
                let _ = copy.start();
            }
            copy.engine = None;
            copy.fs.crash(at + 1);
            copy.fs.clear_faults();
            let marked = read_file(&copy.fs, RESTORED).is_ok();
            copy.start().unwrap_or_else(|e| panic!("at {at}: {e}"));
            let rows = all(copy.engine());
            assert!(
                rows == now || (rows == then && marked),
                "at {at}: the rows are neither the old nor the restored ones"
            );
            assert_eq!(read_file(&copy.fs, HINT).is_ok(), rows == now, "at {at}: hints go with the data");
            if rows == now { old += 1 } else { new += 1 }
        }
        assert!(old > 0 && new > 30, "{old} old, {new} new");
    }
}

#[test]
fn snapshot_corruption_is_detected_before_restore_changes_anything() {
    let (driver, _, now) = with_snapshot(6);
    for (path, bytes) in driver.fs.files().into_iter().filter(|(path, _)| path.starts_with("snapshots/")) {
        let copy: MemFs = driver.fs.fork();
        assert!(copy.flip_bit(&path, bytes / 3, 2));
        // The live SSTable is the same hard-linked file until the table compacts it.
        let found = restore(&copy, "s", Micros(9));
        assert!(
            matches!(&found, Err(EngineError::Corrupt { file, .. }) if *file == path),
            "{path}: {found:?}"
        );
        let missing = driver.fs.fork();
        missing.remove(&path).expect("remove");
        let found = restore(&missing, "s", Micros(9));
        assert!(found.is_err(), "{path} is missing");
        let mut copy = EngineDriver::on(missing, 6, tiny());
        copy.start().expect("nothing was changed");
        assert!(all(copy.engine()) == now && read_file(&copy.fs, RESTORED).is_err());
    }
}

#[test]
fn replaced_files_are_kept_if_the_restored_catalog_is_missing() {
    let (driver, ..) = with_snapshot(1);
    restore(&driver.fs, "s", Micros(9)).expect("restore");
    driver.fs.remove("catalog").expect("remove");
    let opened = Engine::open(std::sync::Arc::new(driver.fs.clone()), tiny());
    assert!(opened.is_err_and(|error| error.to_string().contains("the catalog is missing")));
    assert!(driver.fs.files().iter().any(|(path, _)| path.starts_with("replaced/")));
}
