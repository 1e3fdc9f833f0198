//! The archive of the log gives the rows of any moment, through crashes; what it has lost, it shows.

use crate::support::{Driver, Rows, TABLES, all, tiny};
use dunlin_storage::archive::{Chunk, Sorter, waiting};
use dunlin_storage::fs::memory::Fault;
use dunlin_storage::fs::{MemFs, read_file};
use dunlin_storage::snapshot::{restore, visit};
use dunlin_storage::{EngineOptions, Lane, OpenError};
use dunlin_types::{Key, Micros, Record, Token};

fn started(seed: u64, archive_bytes_max: u64) -> Driver {
    let mut driver = Driver::new(seed, EngineOptions { archive_bytes_max, ..tiny() });
    driver.start().expect("open");
    cut(&driver, 1).expect("a first chunk");
    driver
}

fn cut(driver: &Driver, second: u64) -> Result<(), OpenError> {
    driver.engine().archive(&|| Micros(second * 1_000_000), b"schema")
}

/// Several segments' worth, which no memtable needs afterwards.
fn work(driver: &mut Driver) -> Result<(), OpenError> {
    for _ in 0..12 {
        (0..3).try_for_each(|_| driver.write())?;
        driver.engine().commit()?;
    }
    driver.engine().flush(None)?;
    while driver.engine().maintenance(Lane::Any)?.worked {}
    Ok(())
}

fn chunks(driver: &Driver) -> Vec<Chunk> {
    let files = waiting(&driver.fs).expect("a folder");
    let joined: Vec<u8> =
        files.iter().flat_map(|file| read_file(&driver.fs, &file.1).expect("a file")).collect();
    Chunk::all("all", &joined).collect::<Result<_, _>>().expect("whole chunks")
}

fn gaps(chunks: &[Chunk]) -> usize {
    chunks.windows(2).filter(|pair| pair[1].since > pair[0].until).count()
}

fn rows(chunks: &[Chunk]) -> Rows {
    let (fs, mut rows) = (MemFs::new(), Rows::new());
    let mut sorter = Sorter::new(&fs, "sorted", 8 << 10);
    chunks.iter().for_each(|chunk| sorter.add(chunk, |_| true).expect("records"));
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
fn the_chunks_up_to_a_moment_hold_the_rows_of_that_moment() {
    let mut driver = started(1, 1 << 20);
    let mut moments = vec![Rows::new()];
    for second in 2..10 {
        work(&mut driver).expect("runs");
        cut(&driver, second).expect("a chunk");
        moments.push(driver.now());
    }
    let chunks = chunks(&driver);
    assert_eq!(gaps(&chunks), 0);
    assert_eq!(chunks.iter().filter(|chunk| !chunk.about.is_empty()).count(), 1);
    for (last, then) in moments.iter().enumerate() {
        assert_eq!(&rows(&chunks[..=last]), then);
    }
    driver.maintain();
    assert!(driver.engine().stats().log.segments <= 2, "what is archived is given up");
}

#[test]
fn a_crash_at_any_operation_loses_nothing_to_the_archive() {
    for at in 1.. {
        let mut driver = started(at, 1 << 20);
        driver.fs.fail_at(driver.fs.operations() + at, Fault::Stop);
        let _ = (2..4).try_for_each(|second| work(&mut driver).and_then(|()| cut(&driver, second)));
        if !driver.fs.is_stopped() {
            assert!(at > 50);
            return;
        }
        // Now and then once more, before anything was archived.
        for _ in 0..=at % 2 {
            driver.stop(Some(at));
            driver.start().expect("open");
            driver.maintain();
        }
        cut(&driver, 5).expect("a chunk");
        let chunks = chunks(&driver);
        assert_eq!((gaps(&chunks), rows(&chunks)), (0, all(driver.engine())), "at {at}");
    }
}

#[test]
fn a_time_without_the_archive_and_a_restore_are_gaps() {
    let mut driver = started(2, 1 << 20);
    for archive_bytes_max in [0, 1 << 20] {
        driver.stop(None);
        driver.options.archive_bytes_max = archive_bytes_max;
        driver.start().expect("open");
        work(&mut driver).expect("runs");
    }
    cut(&driver, 2).expect("a chunk");
    assert_eq!(gaps(&chunks(&driver)), 1);
    driver.engine().snapshot("s", Micros(1), &[]).expect("a snapshot");
    driver.stop(None);
    restore(&driver.fs, "s").expect("restore");
    driver.start().expect("open");
    cut(&driver, 3).expect("a chunk");
    assert_eq!(gaps(&chunks(&driver)), 2);
}

#[test]
fn chunks_that_nobody_fetches_do_not_fill_the_disk() {
    let driver = started(3, 4 * 4096);
    (2..=10).for_each(|second| cut(&driver, second).expect("a chunk"));
    let stats = driver.engine().archive_stats().expect("an archive");
    assert_eq!((chunks(&driver).len(), stats.gaps, stats.oldest), (4, 6, Some(Micros(7_000_000))));
}

#[test]
fn any_changed_byte_is_noticed() {
    let mut driver = started(4, 1 << 20);
    driver.write().expect("write");
    cut(&driver, 2).expect("a chunk");
    let file = read_file(&driver.fs, &waiting(&driver.fs).expect("a folder")[1].1).expect("a file");
    for at in 0..file.len() {
        let mut changed = file.clone();
        changed[at] ^= 1 << (at % 8);
        assert!(Chunk::all("changed", &changed).all(|chunk| chunk.is_err()), "{at}");
    }
}

#[test]
fn the_schema_outlives_the_chunk_that_told_it() {
    let driver = started(5, 4 * 4096);
    for second in 2..=10 {
        driver.engine().archive(&|| Micros(second * 1_000_000), &[]).expect("a chunk");
    }
    assert!(chunks(&driver).iter().any(|chunk| chunk.about == b"schema"));
}

#[test]
fn an_unreadable_newest_chunk_is_a_gap_and_the_engine_opens() {
    let mut driver = started(6, 1 << 20);
    driver.stop(None);
    driver.fs.set_hook(Some(Box::new(|operation| {
        operation.path.contains(".chunk").then_some(Fault::Error(std::io::ErrorKind::Other))
    })));
    driver.start().expect("open");
    driver.fs.set_hook(None);
    cut(&driver, 2).expect("a chunk");
    assert_eq!(gaps(&chunks(&driver)), 1);
}
