//! Tests of bit flips in synced data: a read returns the correct value or an error that names the location,
//! never a wrong value or silently missing data.

use crate::crash::workload;
use crate::support::{EngineDriver, ModelRows, TABLES, key, latest, tiny, try_all};
use dunlin_storage::fs::{Fs, read_file, replace_file};
use dunlin_storage::{Engine, EngineError, MaintenanceLane};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::{Durability, KeyRef, Micros, RecordValue};
use std::sync::Arc;

/// Returns a data directory with every kind of file, and the rows it contains.
pub fn directory() -> (MemFs, ModelRows) {
    let mut driver = EngineDriver::new(11, tiny());
    driver.start().expect("open");
    workload(&mut driver).expect("runs");
    for _ in 0..30 {
        driver.write().expect("write");
    }
    driver.engine().flush(None).expect("flush");
    for _ in 0..30 {
        driver.write().expect("write");
        driver.engine().commit().expect("commit");
    }
    driver.maintain();
    let rows = driver.expected_rows();
    driver.stop(Some(3));
    (driver.fs, rows)
}

fn open(fs: &MemFs) -> Result<Engine, EngineError> {
    Engine::open(Arc::new(fs.clone()), tiny())
}

pub fn holds_no_data(path: &str) -> bool {
    [".lock", ".spare", ".newest", ".digest"].iter().any(|extension| path.ends_with(extension))
}

/// Checks that reads are correct or fail with an error naming `path`. Returns whether the corruption was
/// detected.
fn check(fs: &MemFs, path: &str, offset: u64, rows: &ModelRows) -> bool {
    let named = |e: &EngineError| match e {
        // Without its last frame, the log has lost the low watermark that allows its oldest segments to be
        // missing.
        EngineError::Corrupt { file, .. } if file == "commitlog" => {
            assert!(path.starts_with("commitlog/"), "byte {offset}")
        }
        EngineError::Corrupt { file, .. } => assert_eq!(file, path, "byte {offset}"),
        e => panic!("{path} byte {offset}: {e}"),
    };
    let engine = match open(fs) {
        Ok(engine) => engine,
        Err(EngineError::Version { file, .. }) => {
            assert_eq!(file, path);
            return true;
        }
        Err(e) => {
            named(&e);
            return true;
        }
    };
    let mut noticed = false;
    match try_all(&engine) {
        Ok(found) => assert_eq!(&found, rows, "{path} byte {offset}"),
        Err(e) => {
            named(&e);
            noticed = true;
        }
    }
    for ((table, token, key), record) in rows.iter().step_by(3) {
        match engine.get(KeyRef::new(*table, *token, key)) {
            Ok(found) => assert_eq!(found.map(|f| f.record).as_ref(), Some(record), "{path} byte {offset}"),
            Err(e) => named(&e),
        }
    }
    let counted = engine.stats().corrupt_blocks > 0;
    assert!(counted || !noticed);
    if noticed {
        assert!(engine.compact(None).is_err(), "compaction must not hide corruption");
    }
    // A corrupt Bloom filter fails no read, but is still counted.
    if counted {
        assert!(engine.stats().tables.iter().any(|t| t.sstables_corrupt > 0));
    }
    counted
}

#[test]
fn flipped_bits_are_detected_or_harmless() {
    let (fs, rows) = directory();
    let (mut noticed, mut flipped) = (0, 0);
    for (path, bytes) in fs.files() {
        if holds_no_data(&path) {
            continue;
        }
        let step = (bytes / 150).max(1) | 1;
        let mut noticed_here = 0;
        for offset in (0..bytes).step_by(step as usize) {
            let copy = fs.fork();
            assert!(copy.flip_bit(&path, offset, (offset % 8) as u8));
            noticed_here += u32::from(check(&copy, &path, offset, &rows));
            flipped += 1;
        }
        assert!(noticed_here > 0, "no corruption detected in {path}");
        noticed += noticed_here;
    }
    assert!(flipped > 800 && noticed > flipped / 3, "{noticed} of {flipped}");
}

#[test]
fn missing_files_are_detected() {
    let (fs, _) = directory();
    for (path, _) in fs.files() {
        if holds_no_data(&path) {
            continue;
        }
        let copy = fs.fork();
        copy.remove(&path).expect("remove");
        match open(&copy) {
            Err(EngineError::Corrupt { what, .. }) => {
                assert!(what.contains("nodetool scrub --data-dir"), "{path}: {what}");
            }
            other => panic!("{path}: {:?}", other.err()),
        }
    }
}

#[test]
fn truncated_files_are_detected() {
    let (fs, rows) = directory();
    for (path, bytes) in fs.files() {
        if holds_no_data(&path) || path.ends_with(".log") {
            continue;
        }
        for length in [0, 1, bytes / 2, bytes - 1] {
            let copy = fs.fork();
            copy.open(&path, dunlin_storage::fs::OpenMode::Write)
                .expect("open")
                .set_length(length)
                .expect("truncate");
            assert!(check(&copy, &path, length, &rows), "{path} truncated to {length}");
        }
    }
}

/// Corruption of the last commit is indistinguishable from a torn write until a frame follows it. Idle
/// maintenance writes a sync mark for that purpose.
#[test]
fn sync_mark_makes_corruption_of_last_commit_detectable() {
    for marked in [false, true] {
        let mut driver = EngineDriver::new(12, tiny());
        driver.start().expect("open");
        let (token, key) = key(1);
        let value = RecordValue { written: Micros(1), expires: None, data: Some("value".into()) };
        driver
            .engine()
            .merge(KeyRef::new(TABLES[0], token, &key), &latest(value), Durability::Synced)
            .expect("write");
        driver.engine().commit().expect("commit");
        if marked {
            driver.maintain();
            assert!(
                !driver.engine().maintenance(MaintenanceLane::Any).expect("maintenance").worked,
                "only one sync mark should be written"
            );
        }
        let log = "commitlog/0000000000000001.log";
        let length = driver.fs.files().iter().find(|(path, _)| path == log).expect("a segment").1;
        assert_eq!(length, if marked { 1_536 } else { 1_024 });
        driver.stop(None);
        assert!(driver.fs.flip_bit(log, 512 + 80, 3));
        match open(&driver.fs) {
            Ok(engine) => assert!(!marked && try_all(&engine).expect("scan").is_empty()),
            Err(EngineError::Corrupt { file, offset, .. }) => {
                assert!(marked && file == log && offset == 512);
            }
            Err(e) => panic!("{e}"),
        }
    }
}

#[test]
fn sstable_with_corrupt_footer_does_not_displace_others_from_its_level() {
    let mut driver = EngineDriver::new(41, tiny());
    driver.keys = 400;
    driver.start().expect("open");
    for n in 0..1500 {
        driver.write().expect("write");
        if n % 50 == 49 {
            driver.maintain();
        }
    }
    driver.sync_model();
    driver.stop(None);
    let sstables: Vec<(String, u64)> =
        driver.fs.files().into_iter().filter(|(path, _)| path.ends_with(".sst")).collect();
    let intact = driver.fs.fork();
    let engine = Engine::open(Arc::new(intact), tiny()).expect("open");
    let before = engine.max_level0_sstables();
    drop(engine);
    // Pick an SSTable in level 1 or deeper of the table with the most SSTables. The last ones are flush
    // outputs.
    let (path, bytes) = &sstables[sstables.len() / 2];
    assert!(driver.fs.flip_bit(path, bytes - 20, 3), "the footer is the end of the file");
    driver.start().expect("open");
    let stats = driver.engine().stats();
    assert_eq!(stats.tables.iter().map(|t| t.sstables_corrupt).sum::<u64>(), 1);
    assert!(stats.tables.iter().all(|t| t.sstables as usize > before + 2), "{stats:?}");
    assert!(
        driver.engine().max_level0_sstables() <= before + 1,
        "only the corrupt SSTable may move to level 0"
    );
}

#[test]
fn missing_catalog_causes_no_file_deletion() {
    let mut driver = EngineDriver::new(12, tiny());
    driver.start().expect("open");
    for _ in 0..40 {
        driver.write().expect("write");
    }
    // Move everything to SSTables, so that no log record reveals that tables exist.
    driver.engine().flush(None).expect("flush");
    driver.sync_model();
    for _ in 0..2 {
        driver.maintain();
        driver.stop(None);
        driver.start().expect("open");
    }
    driver.maintain();
    driver.stop(None);
    let catalog = read_file(&driver.fs, "catalog").expect("a catalog");
    driver.fs.remove("catalog").expect("remove the catalog");
    let rejected = open(&driver.fs).err().expect("an error");
    assert!(rejected.to_string().contains("the catalog is missing"), "{rejected}");
    driver.fs.kill();
    replace_file(&driver.fs, "catalog", &catalog).expect("put the catalog back");
    driver.start().expect("open");
    driver.check_recovered("after putting the catalog back");
}
