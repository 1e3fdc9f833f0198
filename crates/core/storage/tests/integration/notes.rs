//! Notes outlive crashes and the segments of the commit log, within their limit.

use dunlin_storage::engine::MaintenanceLane;
use dunlin_storage::fs::Fs;
use dunlin_storage::{Engine, EngineOptions};
use dunlin_testkit::fs::MemFs;
use std::sync::Arc;

const BYTES_MAX: u64 = 256 << 10;

fn open(fs: &Arc<MemFs>) -> Engine {
    Engine::open(fs.clone(), EngineOptions { notes_bytes_max: BYTES_MAX, ..EngineOptions::small() })
        .expect("the engine must open")
}

/// Logs and commits notes of 100 bytes that begin with their numbers.
fn log(engine: &Engine, numbers: std::ops::Range<u32>) {
    for number in numbers {
        engine.log_note(&[&number.to_be_bytes()[..], &[0; 96]].concat()).expect("the note must be logged");
        if number % 10 == 9 {
            engine.commit().expect("the commit must succeed");
            while engine.maintenance(MaintenanceLane::Any).expect("maintenance must succeed").worked {}
        }
    }
    engine.commit().expect("the commit must succeed");
}

fn numbers(engine: &Engine) -> Vec<u32> {
    let mut found = Vec::new();
    engine
        .read_notes(&mut |note| {
            found.push(u32::from_be_bytes(*note.first_chunk().expect("a note begins with its number")))
        })
        .expect("the notes must be readable");
    found
}

#[test]
fn committed_notes_return_once_and_in_order_after_every_crash() {
    let fs = Arc::new(MemFs::new());
    let mut end = 0;
    for (seed, count) in (0..).zip([1, 3, 45, 0, 900, 7, 1000]) {
        log(&open(&fs), end..end + count);
        end += count;
        fs.crash(seed);
        assert_eq!(numbers(&open(&fs)), Vec::from_iter(0..end));
    }
}

#[test]
fn only_the_latest_notes_are_kept() {
    let fs = Arc::new(MemFs::new());
    log(&open(&fs), 0..10_000);
    fs.crash(1);
    let found = numbers(&open(&fs));
    assert!((2400..2800).contains(&found.len()), "{} notes", found.len());
    assert_eq!(found, Vec::from_iter(found[0]..10_000));
    let bytes: u64 = fs.list("commitlog").unwrap().iter().map(|entry| entry.bytes).sum();
    assert!(bytes < 3 * BYTES_MAX, "the log and the notes take {bytes} bytes");
}
