//! Fault injection tests: mutating operations fail once with each kind of error, and reads fail too.

use crate::crash::{for_operations, workload};
use crate::support::{EngineDriver, TABLES, all, key, latest, tiny, try_all, update, value};
use dunlin_storage::{Engine, EngineError, MaintenanceLane};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::{FsFault, FsOperationKind};
use dunlin_types::{Durability, KeyRef, Micros, RecordValue};
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Injects a fault at operation `at`, continues as far as possible, restarts and checks the data. Returns
/// `false` if that operation was never reached.
fn fail_at(seed: u64, at: u64, fault: FsFault) -> bool {
    let mut driver = EngineDriver::new(seed, tiny());
    driver.fs.fail_at(at, fault);
    let what = format!("seed {seed}, {fault:?} at {at}");
    let failed = driver.start().is_err();
    if failed {
        driver.start().unwrap_or_else(|e| panic!("{what}: open failed again after the fault: {e}"));
    }
    // Continue in only half of the cases, because further work could hide lost log records or a manifest that
    // lists missing files.
    let continues = at % 4 < 2;
    let mut errors = 0;
    for _ in 0..if continues { 4 } else { 1 } {
        match workload(&mut driver) {
            Ok(()) => break,
            Err(_) => errors += 1,
        }
    }
    if driver.fs.statistics().faults == 0 {
        return false;
    }
    if driver.engine().failure().is_some_and(|reason| reason.is_resource_exhausted()) {
        assert!(driver.write().is_err_and(|e| e.is_resource_exhausted()), "{what}");
        driver.engine().maintenance(MaintenanceLane::Flush).unwrap_or_else(|e| panic!("{what}: {e}"));
        assert_eq!(driver.engine().failure(), None, "{what}: the log must resume automatically");
    }
    if driver.engine().failure().is_some() {
        assert!(errors > 0, "{what}");
        assert!(matches!(driver.write(), Err(EngineError::LogClosed(_))), "{what}");
        assert!(driver.engine().commit().is_err(), "{what}: a failed fsync must never be retried");
    } else {
        // The failure was isolated: nothing is lost or stuck.
        driver.engine().commit().expect("commit");
        driver.sync_model();
        assert_eq!(all(driver.engine()), driver.expected_rows(), "{what}");
        if continues {
            driver.engine().flush(None).unwrap_or_else(|e| panic!("{what}: {e}"));
        }
    }
    match at % 3 {
        0 => driver.stop(None),
        1 => driver.stop(Some(seed ^ at)),
        _ => {
            driver.stop(None);
            driver.fs.drop_caches();
        }
    }
    driver.start().unwrap_or_else(|e| panic!("{what}: {e}"));
    driver.check_recovered(&what);
    // Recovered data must be durable, even if its pages had never reached the disk before.
    driver.stop(Some(at));
    driver.start().unwrap_or_else(|e| panic!("{what}: {e}"));
    driver.check_recovered(&what);
    true
}

fn fail_operations(step: u64) {
    let faults = [
        FsFault::Error(ErrorKind::StorageFull),
        FsFault::Error(ErrorKind::Other),
        FsFault::OutOfFileDescriptors,
    ];
    for (seed, fault) in (1..).zip(faults) {
        for_operations(seed, step, |at| fail_at(seed, at, fault));
    }
}

#[test]
fn every_fifth_operation_fails_once() {
    fail_operations(5);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn every_operation_fails_once() {
    fail_operations(1);
}

#[test]
fn read_errors_are_reported_and_transient() {
    let mut driver = EngineDriver::new(3, tiny());
    driver.options.block_cache_bytes = 0;
    // A failed direct read would be retried as a buffered read, hiding the fault.
    driver.options.direct_reads = false;
    driver.start().expect("open");
    workload(&mut driver).expect("runs");
    let rows = driver.expected_rows();
    let (reads, failing) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(u64::MAX)));
    driver.fs.set_hook(Some(Box::new({
        let (reads, failing) = (reads.clone(), failing.clone());
        move |operation| {
            let is_read = operation.kind == FsOperationKind::Read;
            let n = if is_read { reads.fetch_add(1, Ordering::Relaxed) } else { return None };
            (n == failing.load(Ordering::Relaxed)).then_some(FsFault::Error(ErrorKind::Other))
        }
    })));
    let mut failed = 0;
    for n in 0..40 {
        failing.store(reads.load(Ordering::Relaxed) + n, Ordering::Relaxed);
        match try_all(driver.engine()) {
            Ok(found) => assert_eq!(found, rows),
            Err(e) => {
                assert!(matches!(e, EngineError::Io { .. }), "{e}");
                failed += 1;
            }
        }
    }
    assert!(failed > 10);
    // Opening also fails cleanly, and succeeds afterwards.
    driver.stop(None);
    let open = || Engine::open(Arc::new(driver.fs.clone()), tiny());
    for n in 0..100 {
        failing.store(reads.load(Ordering::Relaxed) + n, Ordering::Relaxed);
        if let Ok(engine) = open() {
            assert!(
                try_all(&engine).is_ok_and(|found| found == rows)
                    || failing.load(Ordering::Relaxed) < reads.load(Ordering::Relaxed)
            );
        }
        driver.fs.kill();
    }
    failing.store(u64::MAX, Ordering::Relaxed);
    assert_eq!(all(&open().expect("opens")), rows);
}

#[test]
fn full_disk_stops_flushes_but_not_reads() {
    let mut driver = EngineDriver::new(4, tiny());
    driver.start().expect("open");
    for _ in 0..60 {
        driver.write().expect("write");
    }
    driver.engine().commit().expect("commit");
    driver.sync_model();
    let used: u64 = driver.fs.files().iter().map(|(_, bytes)| bytes).sum();
    driver.fs.set_capacity(Some(used + 700));
    assert!(matches!(driver.engine().flush(None), Err(EngineError::DiskFull(_))));
    assert!(
        driver.engine().maintenance(MaintenanceLane::Any).is_err()
            || driver.engine().maintenance(MaintenanceLane::Any).is_err()
    );
    driver.check_reads();
    driver.fs.set_capacity(None);
    driver.engine().flush(None).expect("flush after space was freed");
    assert_eq!(driver.engine().failure(), None);
    driver.stop(Some(1));
    driver.start().expect("open");
    driver.check_recovered("after a full disk");
    driver.check_reads();
}

#[test]
fn writes_are_rejected_when_memtables_are_full() {
    let mut driver = EngineDriver::new(5, tiny());
    driver.options.memtables_bytes_max = 20 << 10;
    driver.start().expect("open");
    let mut rejected = false;
    for _ in 0..2_000 {
        match driver.write() {
            Ok(()) => {}
            Err(EngineError::Overloaded { bytes }) => {
                assert!(bytes >= 20 << 10);
                rejected = true;
                break;
            }
            Err(e) => panic!("{e}"),
        }
        driver.keys = 1_000;
    }
    assert!(rejected);
    driver.maintain();
    driver.write().expect("write after flushing");
    let (token, key) = key(1);
    let record = latest(value(&mut driver.rng, 1));
    driver.engine().merge(KeyRef::new(TABLES[0], token, &key), &record, Durability::Buffered).expect("write");
}

#[test]
fn rejected_write_is_not_applied() {
    // The record is so large that the writing thread writes out the log buffer itself, which fails.
    let mut driver = EngineDriver::new(6, tiny());
    driver.start().expect("open");
    driver.fs.set_hook(Some(Box::new(|operation| {
        let log = operation.kind == FsOperationKind::Write && operation.path.starts_with("commitlog");
        log.then_some(FsFault::Error(ErrorKind::Other))
    })));
    let (token, key) = key(1);
    let long =
        latest(RecordValue { written: Micros(1), expires: None, data: Some(vec![b'x'; 400 << 10].into()) });
    let engine = driver.engine();
    match update(engine, KeyRef::new(TABLES[0], token, &key), |_| long.clone(), Durability::Synced) {
        // The write was accepted, so the failure must surface when waiting for durability.
        Ok(position) => assert!(engine.commit().is_err() && engine.durable() < position),
        Err(error) => assert!(
            engine.get(KeyRef::new(TABLES[0], token, &key)).expect("reads still work").is_none(),
            "{error}"
        ),
    }
    let rejected = engine.merge(KeyRef::new(TABLES[0], token, &key), &long, Durability::Synced);
    assert!(
        matches!(rejected, Err(EngineError::LogClosed(_))),
        "the log must already be closed: {rejected:?}"
    );
}
