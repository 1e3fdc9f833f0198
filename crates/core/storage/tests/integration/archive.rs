//! Tests that the commit log archive reproduces the rows at any point in time, across crashes, and reports
//! gaps.

use crate::ingest::{export, ingest};
use crate::support::{EngineDriver, ModelRows, TABLES, all, tiny};
use dunlin_storage::archive::{ArchiveChunk, RecordSorter, list_chunks};
use dunlin_storage::fs::read_file;
use dunlin_storage::snapshot::{restore, visit};
use dunlin_storage::{EngineError, EngineOptions, MaintenanceLane, TableOptions};
use dunlin_testkit::fs::{FsFault, MemFs};
use dunlin_types::{Durability, Key, KeyRef, Micros, Record, TableId, Token, TokenRange};

fn started(seed: u64, archive_bytes_max: u64) -> EngineDriver {
    let mut driver = EngineDriver::new(seed, EngineOptions { archive_bytes_max, ..tiny() });
    driver.start().expect("open");
    archive_at(&driver, 1).expect("a first chunk");
    driver
}

fn archive_at(driver: &EngineDriver, second: u64) -> Result<(), EngineError> {
    driver.engine().archive(&|| Micros(second * 1_000_000), b"schema")
}

/// Writes several log segments of data and flushes it, so that no memtable needs those segments.
fn work(driver: &mut EngineDriver) -> Result<(), EngineError> {
    for _ in 0..12 {
        (0..3).try_for_each(|_| driver.write())?;
        driver.engine().commit()?;
    }
    driver.engine().flush(None)?;
    while driver.engine().maintenance(MaintenanceLane::Any)?.worked {}
    Ok(())
}

fn chunks(driver: &EngineDriver) -> Vec<ArchiveChunk> {
    let files = list_chunks(&driver.fs).expect("list the chunks");
    let joined: Vec<u8> =
        files.iter().flat_map(|file| read_file(&driver.fs, &file.1).expect("a file")).collect();
    ArchiveChunk::decode_all("all", &joined).collect::<Result<_, _>>().expect("valid chunks")
}

fn gaps(chunks: &[ArchiveChunk]) -> usize {
    chunks.windows(2).filter(|pair| pair[1].since > pair[0].until).count()
}

fn rows(chunks: &[ArchiveChunk]) -> ModelRows {
    let (fs, mut rows) = (MemFs::new(), ModelRows::new());
    let mut sorter = RecordSorter::new(&fs, "sorted", 8 << 10);
    for chunk in chunks {
        sorter.add(chunk, |_| true).expect("records");
    }
    let files = sorter.finish().expect("SSTables");
    for table in TABLES {
        let files: Vec<_> = files.iter().filter(|file| file.table == table).cloned().collect();
        let mut add = |token, key: &[u8], record: &[u8]| {
            let key = Key::new(key.to_vec()).expect("a key");
            rows.insert((table, token, key), Record::decode_slice(record).expect("a record"));
            Ok(())
        };
        visit(&fs, &files, Token(0), None, &mut add).expect("readable");
    }
    rows
}

#[test]
fn paxos_tables_are_not_archived() {
    let driver = started(1, 1 << 20);
    let (engine, table) = (driver.engine(), TableId(99));
    let options = engine.table_options(TABLES[0]).expect("a table");
    engine.create_table(table, TableOptions { dir: "tables/ks/t$paxos".into(), ..options }).expect("created");
    for table in [table, TABLES[0]] {
        engine
            .merge(KeyRef::new(table, Token(1), "k"), &Record::Paxos(Default::default()), Durability::Synced)
            .expect("written");
    }
    archive_at(&driver, 2).expect("a chunk");
    let fs = MemFs::new();
    let mut sorter = RecordSorter::new(&fs, "sorted", 8 << 10);
    for chunk in &chunks(&driver) {
        sorter.add(chunk, |_| true).expect("records");
    }
    assert_eq!(
        sorter.finish().expect("SSTables").iter().map(|file| file.table).collect::<Vec<_>>(),
        [TABLES[0]]
    );
}

#[test]
fn chunks_up_to_a_time_reproduce_the_rows_at_that_time() {
    let mut driver = started(1, 1 << 20);
    let mut moments = vec![ModelRows::new()];
    for second in 2..10 {
        work(&mut driver).expect("runs");
        archive_at(&driver, second).expect("a chunk");
        moments.push(driver.expected_rows());
    }
    let chunks = chunks(&driver);
    assert_eq!(gaps(&chunks), 0);
    assert_eq!(chunks.iter().filter(|chunk| !chunk.metadata.is_empty()).count(), 1);
    for (last, then) in moments.iter().enumerate() {
        assert_eq!(&rows(&chunks[..=last]), then);
    }
    driver.maintain();
    assert!(driver.engine().stats().log.segments <= 2, "archived segments must be released");
}

#[test]
fn crash_at_any_operation_leaves_no_archive_gap() {
    for at in 1.. {
        let mut driver = started(at, 1 << 20);
        driver.fs.fail_at(driver.fs.operations() + at, FsFault::Stop);
        let _ = (2..4).try_for_each(|second| work(&mut driver).and_then(|()| archive_at(&driver, second)));
        if !driver.fs.is_stopped() {
            assert!(at > 50);
            return;
        }
        // Sometimes crash a second time before anything has been archived.
        for _ in 0..=at % 2 {
            driver.stop(Some(at));
            driver.start().expect("open");
            driver.maintain();
        }
        archive_at(&driver, 5).expect("a chunk");
        let chunks = chunks(&driver);
        assert_eq!((gaps(&chunks), rows(&chunks)), (0, all(driver.engine())), "at {at}");
    }
}

#[test]
fn disabled_archiving_and_restore_cause_gaps() {
    let mut driver = started(2, 1 << 20);
    for archive_bytes_max in [0, 1 << 20] {
        driver.stop(None);
        driver.options.archive_bytes_max = archive_bytes_max;
        driver.start().expect("open");
        work(&mut driver).expect("runs");
    }
    archive_at(&driver, 2).expect("a chunk");
    assert_eq!(gaps(&chunks(&driver)), 1);
    driver.engine().snapshot("s", Micros(1), None, &Vec::new).expect("a snapshot");
    driver.stop(None);
    restore(&driver.fs, "s", Micros(9)).expect("restore");
    driver.start().expect("open");
    archive_at(&driver, 3).expect("a chunk");
    assert_eq!(gaps(&chunks(&driver)), 2);
}

#[test]
fn uncollected_chunks_are_limited_in_size() {
    let driver = started(3, 4 * 4096);
    for second in 2..=10 {
        archive_at(&driver, second).expect("a chunk");
    }
    let stats = driver.engine().archive_stats().expect("an archive");
    assert_eq!((chunks(&driver).len(), stats.gaps, stats.oldest), (4, 6, Some(Micros(7_000_000))));
}

#[test]
fn any_corrupt_chunk_byte_is_detected() {
    let mut driver = started(4, 1 << 20);
    driver.write().expect("write");
    archive_at(&driver, 2).expect("a chunk");
    let file =
        read_file(&driver.fs, &list_chunks(&driver.fs).expect("list the chunks")[1].1).expect("a file");
    for at in 0..file.len() {
        let mut changed = file.clone();
        changed[at] ^= 1 << (at % 8);
        assert!(ArchiveChunk::decode_all("changed", &changed).all(|chunk| chunk.is_err()), "{at}");
    }
}

#[test]
fn metadata_is_repeated_after_its_chunk_is_dropped() {
    let driver = started(5, 4 * 4096);
    for second in 2..=10 {
        driver.engine().archive(&|| Micros(second * 1_000_000), &[]).expect("a chunk");
    }
    assert!(chunks(&driver).iter().any(|chunk| chunk.metadata == b"schema"));
}

#[test]
fn unreadable_newest_chunk_is_a_gap_and_engine_opens() {
    let mut driver = started(6, 1 << 20);
    driver.stop(None);
    driver.fs.set_hook(Some(Box::new(|operation| {
        operation.path.contains(".chunk").then_some(FsFault::Error(std::io::ErrorKind::Other))
    })));
    driver.start().expect("open");
    driver.fs.set_hook(None);
    archive_at(&driver, 2).expect("a chunk");
    assert_eq!(gaps(&chunks(&driver)), 1);
}

#[test]
fn marker_of_an_ingestion_is_not_archived() {
    let (mut source, driver) = (started(1, 1 << 20), started(2, 1 << 20));
    work(&mut source).expect("write");
    let pages = export(source.engine(), TABLES[0], TokenRange::ALL, 4096);
    ingest(driver.engine(), TABLES[0], &pages).expect("ingest");
    archive_at(&driver, 2).expect("archive");
    assert!(!all(driver.engine()).is_empty() && rows(&chunks(&driver)).is_empty());
}
