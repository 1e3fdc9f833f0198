//! Offline recovery of a directory whose files are missing or corrupt.

use crate::corruption::{directory, holds_no_data};
use crate::support::{EngineDriver, ModelRows, TABLES, all, table_options, tiny};
use dunlin_storage::fs::{Fs, OpenMode, read_file, remove_tree};
use dunlin_storage::snapshot::{RESTORED, restore};
use dunlin_storage::{Engine, rebuild_catalog, scrub_directory};
use dunlin_testkit::fs::{FsFault, MemFs};
use dunlin_types::Micros;
use std::sync::Arc;

/// Runs the recovery steps of an operator and a starting node, checks that the engine works, and returns the
/// recovered rows.
fn recover(fs: &MemFs) -> ModelRows {
    scrub_directory(fs, &tiny()).expect("scrub");
    rebuild_catalog(fs, TABLES.map(|table| (table, table_options(table)))).expect("a catalog");
    let mut driver = EngineDriver::on(fs.clone(), 1, tiny());
    driver.start().expect("open");
    let rows = all(driver.engine());
    (driver.durable_rows, driver.counter) = (rows.clone(), 1 << 20);
    for _ in 0..20 {
        driver.write().expect("write");
    }
    driver.engine().commit().expect("commit");
    driver.maintain();
    driver.stop(Some(1));
    driver.start().expect("open again");
    driver.check_recovered("writes after the recovery");
    rows
}

fn is_marked(fs: &MemFs) -> bool {
    read_file(fs, RESTORED).is_ok()
}

fn of_second_table(rows: &ModelRows) -> Vec<impl PartialEq> {
    rows.iter().filter(|(place, _)| place.0 == TABLES[1]).collect()
}

#[test]
fn intact_directory_is_not_changed() {
    let (fs, _) = directory();
    let before = fs.files();
    let scrub = scrub_directory(&fs, &tiny()).expect("scrub");
    assert!(scrub.files.is_empty() && scrub.log.corruption.is_empty() && !scrub.lost_data());
    assert_eq!(fs.files(), before);
}

#[test]
fn engine_opens_after_loss_of_any_file() {
    let (fs, rows) = directory();
    for (path, _) in fs.files().into_iter().filter(|(path, _)| !holds_no_data(path)) {
        let copy = fs.fork();
        copy.remove(&path).expect("remove");
        let found = recover(&copy);
        assert!(is_marked(&copy), "{path}: the node must resynchronise");
        if path == "catalog" || path.ends_with(".manifest") {
            assert!(found == rows, "losing {path} must not lose rows");
        } else if path.starts_with(&table_options(TABLES[0]).dir) {
            assert!(
                of_second_table(&found) == of_second_table(&rows),
                "losing {path} must not affect the other table"
            );
        }
    }
}

#[test]
fn corrupt_manifest_or_catalog_is_quarantined_and_rebuilt() {
    let (fs, rows) = directory();
    for (path, bytes) in
        fs.files().into_iter().filter(|(path, _)| path == "catalog" || path.ends_with(".manifest"))
    {
        let copy = fs.fork();
        assert!(copy.flip_bit(&path, bytes - 1, 3));
        assert!(Engine::open(Arc::new(copy.clone()), tiny()).is_err());
        let corrupt = read_file(&copy, &path).expect("read");
        let scrub = scrub_directory(&copy, &tiny()).expect("scrub");
        let [loss] = &scrub.files[..] else { panic!("{scrub:?}") };
        assert_eq!(
            read_file(&copy, loss.quarantined.as_ref().expect("quarantined file")).expect("read"),
            corrupt
        );
        assert!(recover(&copy) == rows, "{path}");
    }
}

/// Regression: a catalog that was lost just after a restore was not rebuilt.
#[test]
fn catalog_lost_between_a_restore_and_the_first_startup_is_rebuilt() {
    let (fs, _) = directory();
    let mut driver = EngineDriver::on(fs.clone(), 1, tiny());
    driver.start().expect("open");
    driver.engine().snapshot("before-loss", Micros(1), None, &Vec::new).expect("snapshot");
    driver.stop(None);
    restore(&fs, "before-loss", Micros(9)).expect("restore");
    let expected = recover(&fs.fork());
    fs.remove("catalog").expect("remove");
    assert!(!expected.is_empty() && recover(&fs) == expected);
}

#[test]
fn engine_opens_after_loss_of_a_directory() {
    let (fs, rows) = directory();
    for dir in [&table_options(TABLES[0]).dir, "tables", "commitlog"] {
        let copy = fs.fork();
        remove_tree(&copy, dir).expect("remove");
        let found = recover(&copy);
        assert!(is_marked(&copy) && !found.is_empty(), "{dir}");
        if dir.starts_with("tables/") {
            assert!(of_second_table(&found) == of_second_table(&rows), "the other table is complete");
        }
    }
}

#[test]
fn scrub_can_be_repeated_after_power_failure() {
    let (fs, _) = directory();
    let find = |table: usize, extension| {
        let mut paths = fs.files().into_iter().map(|(path, _)| path);
        paths
            .find(|path| path.starts_with(&table_options(TABLES[table]).dir) && path.ends_with(extension))
            .expect("a file")
    };
    let truncated = fs.open(&find(0, ".sst"), OpenMode::Write).expect("open");
    truncated.set_length(10).and_then(|()| truncated.sync()).expect("truncate");
    for path in [find(0, ".manifest"), find(1, ".sst")] {
        fs.remove(&path).and_then(|()| fs.sync_dir(dunlin_storage::fs::parent(&path))).expect("remove");
    }
    let expected = recover(&fs.fork());
    for at in 1.. {
        let copy = fs.fork();
        copy.fail_at(copy.operations() + at, FsFault::Stop);
        if scrub_directory(&copy, &tiny()).is_ok() && !copy.is_stopped() {
            assert!(at > 10, "only {at} operations");
            break;
        }
        copy.crash(at);
        assert!(recover(&copy) == expected && is_marked(&copy), "at operation {at}");
    }
}
