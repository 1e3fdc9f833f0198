//! Files that were replaced by older copies are reported. `check_recovered` shows that crashes and faults never are.

use crate::support::{EngineDriver, TABLES, all, table_options, tiny};
use dunlin_storage::fs::{Fs, read_file, replace_file};
use dunlin_storage::snapshot::RESTORED;
use dunlin_storage::{file_digests, rebuild_catalog, scrub_directory};
use dunlin_testkit::fs::{FsFault, FsOperationKind, MemFs};
use dunlin_types::{Micros, TokenRanges};
use std::io::ErrorKind;
use std::ops::ControlFlow;

fn write_and_flush(driver: &mut EngineDriver) {
    for _ in 0..12 {
        driver.write().expect("write");
    }
    driver.engine().flush(None).expect("flush");
}

/// Returns a stopped engine that has flushed twice, and a copy of its disk from between the flushes.
fn flushed_twice() -> (EngineDriver, MemFs) {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    write_and_flush(&mut driver);
    let older = driver.fs.fork();
    write_and_flush(&mut driver);
    driver.sync_model();
    driver.stop(None);
    (driver, older)
}

fn manifest() -> String {
    format!("{}/{}.manifest", table_options(TABLES[0]).dir, TABLES[0])
}

#[test]
fn older_table_is_reported_until_it_is_accepted() {
    for path in [table_options(TABLES[0]).dir, manifest()] {
        let (mut driver, older) = flushed_twice();
        driver.fs.restore_path(&older, &path).expect("put back");
        for _ in 0..2 {
            driver.stop(None);
            driver.start().expect("open");
            assert_eq!(driver.engine().replaced_tables(), [TABLES[0]], "{path}");
        }
        driver.engine().accept_replaced(TABLES[0], 7).expect("accept");
        assert_eq!(driver.fs.list("quarantine").is_ok(), path == manifest(), "no SSTable is deleted");
        driver.stop(Some(1));
        driver.start().expect("open");
        assert!(driver.engine().replaced_tables().is_empty());
    }
}

#[test]
fn other_sstable_of_the_same_name_is_reported() {
    let (mut driver, _) = flushed_twice();
    let mut other = EngineDriver::new(2, tiny());
    other.start().expect("open");
    write_and_flush(&mut other);
    let path = format!("{}/{}-{:016x}.sst", table_options(TABLES[0]).dir, TABLES[0], 1);
    assert!(read_file(&other.fs, &path).is_ok());
    driver.fs.restore_path(&other.fs, &path).expect("replace");
    driver.start().expect("open");
    assert_eq!(driver.engine().replaced_tables(), [TABLES[0]]);
}

#[test]
fn scrub_rebuilds_an_older_catalog_and_manifest() {
    let (mut driver, older) = flushed_twice();
    let rows = driver.expected_rows();
    driver.fs.restore_path(&older, &manifest()).expect("put back");
    let mut unflushed = EngineDriver::new(1, tiny());
    unflushed.start().expect("open");
    driver.fs.restore_path(&unflushed.fs, "catalog").expect("put back");
    assert!(driver.start().is_err_and(|error| error.to_string().contains("an older copy")));
    assert_eq!(scrub_directory(&driver.fs, &tiny()).expect("scrub").files.len(), 2);
    rebuild_catalog(&driver.fs, TABLES.map(|table| (table, table_options(table)))).expect("a catalog");
    driver.start().expect("open");
    assert!(driver.engine().replaced_tables().is_empty() && all(driver.engine()) == rows);
}

#[test]
fn scrub_replays_no_flushed_record_of_an_older_commit_log() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    for _ in 0..12 {
        driver.write().expect("write");
    }
    driver.engine().commit().expect("commit");
    let older = driver.fs.fork();
    for table in TABLES {
        let nothing = || Some(TokenRanges::default());
        driver.engine().cleanup(table, &nothing, &mut |_| ControlFlow::Continue(())).expect("cleanup");
    }
    driver.stop(None);
    driver.fs.restore_path(&older, "commitlog").expect("put back");
    assert!(scrub_directory(&driver.fs, &tiny()).expect("scrub").lost_data());
    rebuild_catalog(&driver.fs, TABLES.map(|table| (table, table_options(table)))).expect("a catalog");
    driver.start().expect("open");
    assert!(all(driver.engine()).is_empty());
}

#[test]
fn first_flush_needs_no_new_directory_on_the_volume_of_the_commit_log() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    let existing = driver.fs.list(file_digests::DIR).expect("the digests");
    driver.fs.set_hook(Some(Box::new(move |operation| {
        let name = operation.path.strip_prefix(file_digests::DIR)?.strip_prefix('/')?;
        let is_new =
            operation.kind == FsOperationKind::CreateDir && existing.iter().all(|dir| dir.name != name);
        is_new.then_some(FsFault::Error(ErrorKind::StorageFull))
    })));
    write_and_flush(&mut driver);
}

#[test]
fn automatic_snapshot_is_stale_once_a_rollback_is_marked() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    for (name, is_stale) in [("dropped-before", false), ("dropped-after", true)] {
        driver.engine().snapshot_table(TABLES[0], name, Micros(1), b"").expect("a snapshot");
        assert_eq!(driver.engine().is_snapshot_stale(name).expect("the mark"), is_stale);
        replace_file(&driver.fs, RESTORED, b"").expect("the marker");
    }
}
