//! Read modes: which reads wait for the disk, and which fill the block cache.

use crate::support::{EngineDriver, TABLES, key, latest};
use dunlin_storage::{EngineError, EngineOptions, ReadMode};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::FsOperationKind;
use dunlin_types::{Durability, KeyRef, Micros, RecordValue, TokenRange};

const KEYS: u64 = 100;

/// Returns a driver whose engine has just been opened, with all rows in one SSTable.
fn cold(options: EngineOptions) -> EngineDriver {
    let mut driver = EngineDriver::new(1, options);
    driver.start().expect("open");
    for n in 0..KEYS {
        let (token, key) = key(n);
        let value = RecordValue { written: Micros(n + 1), expires: None, data: Some(vec![7; 200].into()) };
        let at = KeyRef::new(TABLES[0], token, &key);
        driver.engine().merge(at, &latest(value), Durability::Buffered).expect("write");
    }
    driver.engine().flush(None).expect("flush");
    driver.stop(None);
    driver.start().expect("open again");
    driver
}

/// Returns whether the key numbered `n` is found, and checks that only a mode that waits reads the disk.
fn get(driver: &EngineDriver, n: u64, mode: ReadMode) -> Result<bool, EngineError> {
    let disk_reads = || driver.fs.statistics().operations.get(&FsOperationKind::Read).copied();
    let ((token, key), before) = (key(n), disk_reads());
    let found = driver.engine().read(KeyRef::new(TABLES[0], token, &key), mode);
    assert!(mode.waits() || disk_reads() == before, "{mode:?} read the disk");
    found.map(|found| found.record.is_some())
}

fn scan(driver: &EngineDriver, mode: ReadMode) -> Result<u64, EngineError> {
    let page = driver.engine().scan(TABLES[0], TokenRange::ALL, None, usize::MAX, usize::MAX, mode);
    page.map(|(page, _)| page.entries.len() as u64)
}

#[test]
fn read_that_may_not_wait_fails_instead_of_missing_a_record() {
    let driver = cold(EngineOptions::small());
    let would_block = Err(EngineError::WouldBlock);
    // The top-level index is not loaded yet.
    assert_eq!(get(&driver, 1, ReadMode::Memory), would_block);
    assert_eq!(get(&driver, 1, ReadMode::PageCache), would_block);
    assert_eq!(scan(&driver, ReadMode::PageCache), Err(EngineError::WouldBlock));
    assert_eq!(get(&driver, 1, ReadMode::Background), Ok(true));
    assert_eq!(get(&driver, 1, ReadMode::Memory), would_block);
    assert_eq!(scan(&driver, ReadMode::Memory), Err(EngineError::WouldBlock));

    driver.fs.set_page_cache_misses(100, 0);
    assert_eq!(get(&driver, 1, ReadMode::PageCache), would_block);
    assert_eq!(scan(&driver, ReadMode::PageCache), Err(EngineError::WouldBlock));
    assert_eq!(driver.engine().stats().corrupt_blocks, 0, "a miss is not corruption");

    driver.fs.set_page_cache_misses(0, 0);
    assert_eq!(get(&driver, 1, ReadMode::PageCache), Ok(true));
    assert_eq!(get(&driver, 1, ReadMode::Memory), Ok(true));
    assert_eq!(driver.engine().stats().cache_misses, 1, "repeated attempts are one miss");
    assert_eq!(scan(&driver, ReadMode::PageCache), Ok(KEYS));
}

#[test]
fn background_reads_leave_the_block_cache_alone() {
    let driver = cold(EngineOptions::small());
    assert_eq!(get(&driver, 1, ReadMode::Blocking), Ok(true));
    let cache = || {
        let stats = driver.engine().stats();
        (stats.cache_bytes, stats.cache_hits, stats.cache_misses)
    };
    let before = cache();
    assert!(before.0 > 0);
    assert_eq!(scan(&driver, ReadMode::Background), Ok(KEYS));
    assert!((0..KEYS).all(|n| get(&driver, n, ReadMode::Background) == Ok(true)));
    driver.engine().digest(TABLES[0], TokenRange::ALL).expect("digest");
    assert_eq!(cache(), before);
}

#[test]
fn background_lookups_in_one_block_read_it_once() {
    let driver = cold(EngineOptions::small());
    // These keys have the same token, and therefore the same block.
    assert_eq!(get(&driver, 0, ReadMode::Background), Ok(true));
    let before = driver.fs.statistics().bytes_read;
    assert_eq!(get(&driver, 15, ReadMode::Background), Ok(true));
    assert_eq!(driver.fs.statistics().bytes_read, before);
}

#[test]
fn page_cache_is_not_tried_while_reads_are_direct() {
    let driver = cold(EngineOptions { direct_reads: true, block_cache_bytes: 1, ..EngineOptions::small() });
    // The block is too large for the cache, so only a read that waits can ever return it.
    assert_eq!(get(&driver, 1, ReadMode::Blocking), Ok(true));
    assert_eq!(get(&driver, 1, ReadMode::PageCache), Err(EngineError::WouldBlock));
}
