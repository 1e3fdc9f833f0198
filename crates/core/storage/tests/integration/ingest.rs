//! Export and ingestion of SSTable blocks.

use crate::support::{EngineDriver, ModelRows, TABLES, all, merge_row, table_options, tiny};
use dunlin_storage::fs::read_file;
use dunlin_storage::{
    BlockPage, BlockPageBuilder, Engine, EngineError, Ingestion, MaintenanceLane, ReadMode,
};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::FsFault;
use dunlin_types::schema::Compression;
use dunlin_types::{KeyRef, Record, TableId, Token, TokenRange};
use std::io::ErrorKind;
use std::ops::ControlFlow;

pub fn export(engine: &Engine, table: TableId, range: TokenRange, bytes: usize) -> Vec<BlockPage> {
    let mut pages: Vec<BlockPage> = Vec::new();
    loop {
        let after = pages.last().and_then(|page| page.resume.clone());
        if after.is_none() && !pages.is_empty() {
            return pages;
        }
        let (page, _) = engine.export(table, range, after.clone(), bytes, &mut drop).expect("export");
        assert!(page.resume.is_none() || page.resume > after, "every page must advance");
        pages.push(page);
    }
}

fn append(engine: &Engine, table: TableId, pages: &[BlockPage]) -> Result<Ingestion, EngineError> {
    let empty = engine.append_blocks(table, None, &BlockPage::default(), &mut drop)?;
    pages.iter().try_fold(empty, |file, page| engine.append_blocks(table, Some(file), page, &mut drop))
}

pub fn ingest(engine: &Engine, table: TableId, pages: &[BlockPage]) -> Result<(), EngineError> {
    engine.ingest(append(engine, table, pages)?, b"note", || true, &mut |_, _| ())
}

fn scan(engine: &Engine, table: TableId, range: TokenRange) -> Vec<(Token, Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    let visited = engine.visit(table, range, |token, key, record| {
        found.push((token, key.to_vec(), record.to_vec()));
        ControlFlow::Continue(())
    });
    visited.expect("scan");
    found
}

/// Checks that the pages of a range, and an empty table that has ingested them, have the records of a scan.
pub fn check_copy(engine: &Engine, table: TableId, range: TokenRange, bytes: usize) {
    let (pages, expected) = (export(engine, table, range, bytes), scan(engine, table, range));
    let mut found = Vec::new();
    for page in &pages {
        let visited = page.visit(&mut |token, key, record| {
            found.push((token, key.to_vec(), record.to_vec()));
            Ok(())
        });
        visited.expect("a valid page");
    }
    assert_eq!(found, expected, "pages of {bytes} bytes");
    assert!(expected.is_empty() || engine.stored_bytes(table, &[range]).expect("sizes")[0] > 0);
    let target = started(1, 0);
    ingest(target.engine(), table, &pages).expect("ingest");
    assert_eq!(scan(target.engine(), table, TokenRange::ALL), expected);
    assert_eq!(target.engine().verify(table, &mut |_| ControlFlow::Continue(())), Ok(Vec::new()));
}

fn write(driver: &mut EngineDriver, writes: u64) {
    for _ in 0..writes {
        driver.write().expect("write");
    }
    driver.engine().commit().expect("commit");
    driver.sync_model();
}

/// Returns an engine with some writes, whose dots and times differ from those of other seeds.
fn started(seed: u64, writes: u64) -> EngineDriver {
    let mut driver = EngineDriver::new(seed, tiny());
    (driver.keys, driver.counter) = (300, seed * 10_000);
    driver.start().expect("open");
    write(&mut driver, writes);
    driver
}

fn sstables(driver: &EngineDriver, table: TableId) -> Vec<String> {
    let paths = driver.fs.files().into_iter().map(|(path, _)| path);
    paths.filter(|path| path.starts_with(&table_options(table).dir) && path.ends_with(".sst")).collect()
}

fn merged(mut rows: ModelRows, source: &EngineDriver, table: TableId) -> ModelRows {
    for (address, record) in source.durable_rows.iter().filter(|(address, _)| address.0 == table) {
        merge_row(&mut rows, address, record);
    }
    rows
}

#[test]
fn pages_have_the_records_of_a_scan() {
    for seed in 0..12 {
        let mut source = started(seed, 0);
        for writes in [150, 150 * (seed % 2)] {
            write(&mut source, writes);
            source.engine().flush(None).expect("flush");
        }
        source.engine().compact(None).expect("compact");
        write(&mut source, seed % 3 * 4);
        source.engine().flush(None).expect("flush");
        write(&mut source, seed % 4 * 3);
        let (a, b) = (Token(source.rng.random()), Token(source.rng.random()));
        for range in [TokenRange::ALL, TokenRange { first: a.min(b), last: a.max(b) }] {
            for (table, bytes) in TABLES.into_iter().flat_map(|t| [(t, 1), (t, 900), (t, usize::MAX)]) {
                check_copy(source.engine(), table, range, bytes);
            }
        }
    }
}

#[test]
fn blocks_are_copied_as_stored_unless_they_are_corrupt() {
    let (source, table) = (started(1, 300), TABLES[0]);
    source.engine().flush(None).expect("flush");
    let path = sstables(&source, table).remove(0);
    let read = |path: String| read_file(&source.fs, &path).expect("the SSTable");
    let files: Vec<u8> = sstables(&source, table).into_iter().flat_map(read).collect();
    let pages = export(source.engine(), table, TokenRange::ALL, 2000);
    assert!(pages.len() > 2);
    for page in pages.iter().filter(|page| !page.blocks.is_empty()) {
        // The page's first block, without its length and checksum. One that was encoded again has no positions.
        let length = u32::from_le_bytes(page.blocks[..4].try_into().expect("four bytes")) as usize;
        let block = &page.blocks[4..4 + length - 8];
        assert!(files.windows(block.len()).any(|stored| stored == block));
    }
    assert!(source.fs.flip_bit(&path, 100, 3));
    let exported = source.engine().export(table, TokenRange::ALL, None, 2000, &mut drop);
    assert!(matches!(exported, Err(EngineError::Corrupt { .. })), "{exported:?}");
    assert_eq!(source.engine().corrupt_sstables(), [(table, path)]);
}

#[test]
fn invalid_and_abandoned_files_leave_nothing() {
    let (source, target, table) = (started(2, 30), started(1, 0), TABLES[1]);
    let page = export(source.engine(), table, TokenRange::ALL, 1).remove(0);
    let flipped = (0..page.blocks.len() * 8).map(|bit| {
        let mut blocks = page.blocks.to_vec();
        blocks[bit / 8] ^= 1 << (bit % 8);
        vec![BlockPage { blocks: blocks.into(), resume: None }]
    });
    let malformed = [[Record::BUNDLE, 0, 0], [77, 1, 2]].map(|record| {
        let mut builder = BlockPageBuilder::new(Compression::None, 4096);
        builder.push(Token(1), b"\0\x01p", &record);
        vec![builder.finish()]
    });
    for pages in flipped.chain(malformed).chain([vec![page.clone(), page.clone()]]) {
        assert!(ingest(target.engine(), table, &pages).is_err());
        target.maintain();
    }
    let pages = [page];
    drop(append(target.engine(), table, &pages).expect("append"));
    target.maintain();
    assert!(all(target.engine()).is_empty() && sstables(&target, table).is_empty());

    let file = append(target.engine(), table, &pages).expect("append");
    target.engine().drop_table(table).expect("drop");
    assert_eq!(
        target.engine().ingest(file, b"", || true, &mut |_, _| ()),
        Err(EngineError::UnknownTable(table))
    );
    assert!(sstables(&target, table).is_empty());
}

#[test]
fn ingestion_is_atomic_under_a_fault_at_every_operation() {
    let (source, table) = (started(2, 60), TABLES[1]);
    let pages = export(source.engine(), table, TokenRange::ALL, 500);
    let errors = [ErrorKind::StorageFull, ErrorKind::Other].map(FsFault::Error);
    let faults = [FsFault::Stop, FsFault::OutOfFileDescriptors].into_iter().chain(errors);
    for (fault, power) in faults.flat_map(|fault| [(fault, false), (fault, true)]) {
        for at in 1.. {
            let (mut target, what) = (started(1, 20), format!("{fault:?} at {at}, power: {power}"));
            let before = target.expected_rows();
            let after = merged(before.clone(), &source, table);
            let failing = target.fs.operations() + at;
            target.fs.fail_at(failing, fault);
            let result = ingest(target.engine(), table, &pages);
            let is_last = result.is_ok() && target.fs.operations() < failing;
            target.stop(power.then_some(at));
            target.fs.clear_faults();
            target.start().unwrap_or_else(|e| panic!("{what}: {e}"));
            let is_added = !target.engine().ingest_note(table).is_empty();
            assert!(
                is_added == result.is_ok() || matches!(result, Err(EngineError::Unconfirmed(_))),
                "{what}"
            );
            assert_eq!(all(target.engine()), if is_added { after } else { before }, "{what}");
            assert_eq!(sstables(&target, table).len(), usize::from(is_added), "{what}");
            assert!(target.engine().replaced_tables().is_empty(), "{what}");
            if is_last {
                assert!(at > 15, "only {at} operations");
                break;
            }
        }
    }
}

#[test]
fn file_avoids_the_level_of_a_running_compaction() {
    let (source, mut target) = (started(2, 60), started(1, 0));
    for _ in 0..4 {
        write(&mut target, 80);
        target.engine().flush(None).expect("flush");
    }
    target.engine().maintenance(MaintenanceLane::Compaction).expect("a step");
    let table = target.engine().stats().running[0].table;
    ingest(target.engine(), table, &export(source.engine(), table, TokenRange::ALL, 500)).expect("ingest");
    target.maintain();
    assert_eq!(all(target.engine()), merged(target.expected_rows(), &source, table));
}

#[test]
fn only_compactions_of_the_table_wait_while_a_file_is_added() {
    let source = started(2, 60);
    for table in TABLES {
        let mut target = started(1, 0);
        for _ in 0..4 {
            write(&mut target, 80);
            target.engine().flush(None).expect("flush");
        }
        let engine = target.engine();
        let pages = export(source.engine(), table, TokenRange::ALL, 500);
        let file = append(engine, table, &pages).expect("append");
        let is_left_alone = || {
            let before = sstables(&target, table);
            while engine.maintenance(MaintenanceLane::Compaction).expect("a step").worked {}
            engine.stats().running.is_empty() && sstables(&target, table) == before
        };
        engine.ingest(file, b"", is_left_alone, &mut |_, _| assert!(is_left_alone())).expect("ingest");
        engine.compact(Some(table)).expect("compact");
    }
}

#[test]
fn table_may_be_dropped_while_a_file_is_added() {
    let (source, target, table) = (started(2, 30), started(1, 0), TABLES[1]);
    let engine = target.engine();
    let file = append(engine, table, &export(source.engine(), table, TokenRange::ALL, 500)).expect("append");
    let added = engine.ingest(file, b"", || engine.drop_table(table).is_ok(), &mut |_, _| ());
    assert_eq!(added, Err(EngineError::UnknownTable(table)));
    assert!(engine.stats().failure.is_none() && sstables(&target, table).is_empty());
}

#[test]
fn ingestions_stall_before_writes() {
    let (source, mut target, table) = (started(2, 30), started(1, 0), TABLES[0]);
    let pages = export(source.engine(), table, TokenRange::ALL, 4096);
    // One file fits into each level above 0.
    for _ in 0..6 + tiny().compaction.level0_max * 3 / 4 {
        ingest(target.engine(), table, &pages).expect("ingest");
    }
    assert!(matches!(ingest(target.engine(), table, &pages), Err(EngineError::Overloaded { .. })));
    write(&mut target, 20);
    target.maintain();
    ingest(target.engine(), table, &pages).expect("ingest once compaction has caught up");
}

#[test]
fn pinned_record_is_read_again_and_note_lasts_until_a_cleanup() {
    let (source, mut target, table) = (started(1, 30), started(2, 0), TABLES[1]);
    let ((_, token, key), record) = source.durable_rows.last_key_value().expect("a row");
    let pin = target.engine().pin(KeyRef::new(table, *token, key));
    target.engine().load(&pin, ReadMode::Blocking).expect("load");
    ingest(target.engine(), table, &export(source.engine(), table, TokenRange::ALL, 500)).expect("ingest");
    target.engine().load(&pin, ReadMode::Blocking).expect("load");
    assert_eq!(target.engine().lock(*token).get(table, key.as_bytes()), Ok(Some(record.clone())));

    write(&mut target, 20);
    target.engine().flush(None).and_then(|()| target.engine().compact(None)).expect("compact");
    assert_eq!(target.engine().ingest_note(table), "note");
    target.engine().delete_range(table, TokenRange::single(*token)).expect("cleanup");
    assert!(target.engine().ingest_note(table).is_empty());
}
