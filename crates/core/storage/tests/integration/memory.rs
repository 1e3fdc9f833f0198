//! The memory and the file descriptors of SSTables do not grow with the data.

use crate::support::{EngineTestRng, TABLES, latest, table_options};
use dunlin_storage::{Engine, EngineError, EngineOptions, MaintenanceLane, ReadMode};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::{Durability, KeyRef, Micros, RecordValue, TableId, Token, TokenRange};
use std::ops::Range;
use std::sync::Arc;

const TABLE: TableId = TABLES[0];

fn open(fs: &MemFs, options: EngineOptions) -> Engine {
    let options = EngineOptions { log_segment_bytes: 1 << 20, ..options };
    let engine = Engine::open(Arc::new(fs.clone()), options).expect("open");
    engine.create_table(TABLE, table_options(TABLE)).expect("create");
    engine
}

fn at(row: u64) -> KeyRef<'static> {
    KeyRef::new(TABLE, Token(EngineTestRng(row).random()), "key")
}

/// Writes rows into a new SSTable.
fn flush_rows(engine: &Engine, rows: Range<u64>, value_bytes: usize) {
    let value = RecordValue { written: Micros(1), expires: None, data: Some(vec![7; value_bytes].into()) };
    for row in rows {
        engine.merge(at(row), &latest(value.clone()), Durability::Buffered).expect("write");
    }
    engine.flush(None).expect("flush");
}

fn is_found(engine: &Engine, row: u64) -> bool {
    engine.get(at(row)).expect("read").is_some()
}

#[test]
fn reads_fetch_and_keep_a_small_part_of_the_index() {
    const ROWS: u64 = 8000;
    let fs = MemFs::new();
    let options = EngineOptions { block_cache_bytes: 64 << 10, ..EngineOptions::default() };
    flush_rows(&open(&fs, options.clone()), 0..ROWS, 4000);
    let engine = open(&fs, options);

    let before = fs.statistics().bytes_read;
    assert!(is_found(&engine, 0));
    let fetched = fs.statistics().bytes_read - before;
    assert!(fetched < 14 << 10, "a block, an index partition and the top-level index have {fetched} bytes");

    for row in (0..ROWS).step_by(10) {
        assert!(is_found(&engine, row) && !is_found(&engine, ROWS + row));
        assert!(engine.stats().cache_bytes <= 64 << 10);
    }
    let table = &engine.stats().tables[0];
    assert!(table.pinned_bytes < table.sstable_bytes / 20_000, "{} bytes are pinned", table.pinned_bytes);
}

#[test]
fn replaced_sstables_leave_the_block_cache() {
    let engine = open(&MemFs::new(), EngineOptions::default());
    flush_rows(&engine, 0..100, 1000);
    flush_rows(&engine, 100..200, 1000);
    assert!((0..200).all(|row| is_found(&engine, row)) && engine.stats().cache_bytes > 200_000);

    engine.compact(None).expect("compact");
    assert!(engine.stats().cache_bytes < 10_000, "only the index of the output remains");
}

/// Returns an engine with a row in each of 12 SSTables, which may keep only 3 open.
fn with_closed_files(fs: &MemFs) -> Engine {
    let engine =
        open(fs, EngineOptions { open_files_max: 3, block_cache_bytes: 0, ..EngineOptions::default() });
    (0..12).for_each(|row| flush_rows(&engine, row..row + 1, 10));
    engine
}

#[test]
fn closed_files_are_opened_by_reads_that_wait() {
    let engine = with_closed_files(&MemFs::new());
    let modes: Vec<_> = (0..12).map(|row| engine.read(at(row), ReadMode::PageCache).map(drop)).collect();
    assert_eq!(modes.iter().filter(|read| **read == Err(EngineError::WouldBlock)).count(), 9, "{modes:?}");

    assert!((0..12).all(|row| is_found(&engine, row)));
    assert_eq!(engine.digest(TABLE, TokenRange::ALL).expect("scan").entries, 12);
    assert_eq!(engine.stats().open_files, 3);
}

#[test]
fn read_in_progress_outlives_the_deletion_of_its_closed_files() {
    let engine = with_closed_files(&MemFs::new());
    let lookups: Vec<_> =
        (0..12).map(|row| engine.written_since(at(row), Micros(1)).expect("begin")).collect();
    engine.compact(None).expect("compact");
    assert_eq!(engine.stats().tables[0].sstables, 1);

    for lookup in lookups {
        assert_eq!(lookup.finish(b"key", ReadMode::Blocking), Ok(Some(Micros(1))));
    }
}

#[test]
fn files_that_cannot_all_stay_open_are_deleted_after_their_reads() {
    let fs = MemFs::new();
    let engine =
        open(&fs, EngineOptions { open_files_max: 3, block_cache_bytes: 0, ..EngineOptions::default() });
    let sstable_files = || fs.files().iter().filter(|(path, _)| path.ends_with(".sst")).count() as u64;
    let mut lookups = Vec::new();
    for row in 0..300 {
        flush_rows(&engine, row..row + 1, 10);
        lookups.push(engine.written_since(at(row), Micros(1)).expect("begin"));
        if row % 10 == 9 {
            engine.compact(None).expect("compact");
        }
    }
    engine.maintenance(MaintenanceLane::Flush).expect("maintenance");
    assert!(sstable_files() > engine.stats().tables[0].sstables);

    for lookup in lookups {
        assert_eq!(lookup.finish(b"key", ReadMode::Blocking), Ok(Some(Micros(1))));
    }
    engine.maintenance(MaintenanceLane::Flush).expect("maintenance");
    assert_eq!(sstable_files(), engine.stats().tables[0].sstables);
}

#[test]
fn read_of_a_closed_file_of_a_dropped_table_reports_the_drop() {
    let engine = with_closed_files(&MemFs::new());
    let lookups: Vec<_> =
        (0..12).map(|row| engine.written_since(at(row), Micros(1)).expect("begin")).collect();
    engine.drop_table(TABLE).expect("drop");

    let errors: Vec<_> =
        lookups.iter().filter_map(|lookup| lookup.finish(b"key", ReadMode::Blocking).err()).collect();
    assert_eq!(errors, vec![EngineError::UnknownTable(TABLE); 9]);
}

#[test]
fn file_that_cannot_be_opened_is_not_taken_for_corrupt() {
    let fs = MemFs::new();
    let engine = with_closed_files(&fs);
    let paths: Vec<_> =
        fs.files().into_iter().map(|(path, _)| path).filter(|path| path.ends_with(".sst")).collect();
    let rename = |from: &str, to: &str| dunlin_storage::fs::Fs::rename(&fs, from, to).expect("rename");

    for path in &paths {
        rename(path, &format!("{path}.away"));
    }
    let scrub =
        engine.scrub(TABLE, |_| panic!("nothing is lost"), &mut |_| std::ops::ControlFlow::Continue(()));
    assert!(scrub.is_err() && engine.stats().corrupt_blocks == 0);
    for path in &paths {
        rename(&format!("{path}.away"), path);
    }
    assert!((0..12).all(|row| is_found(&engine, row)));
}
