//! Reading a table's changes: every way in which a record enters, changes or leaves the engine.

use super::{
    PARTITION, TABLE, allow_purge, bundle, cell, deletion, open, range, row, suffix, write, write_sstable,
};
use crate::ingest::{export, ingest};
use crate::support::{EngineTestRng, latest, tiny};
use dunlin_storage::fs::Fs;
use dunlin_storage::{
    ChangeSource, Engine, LogHistory, MaintenanceLane, ReadMode, scrub_directory, snapshot,
};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::{FsFault, MemFs};
use dunlin_types::partition::KeyRange;
use dunlin_types::record::row::Row;
use dunlin_types::record::{LwwRecord, Origin};
use dunlin_types::watch::{ChangeCursor, ChangeGap, ChangesPage, ChangesRequest, WatchScope};
use dunlin_types::{Durability, Key, KeyRef, Micros, Record, RecordValue, Token, TokenRange};
use std::ops::ControlFlow;
use std::pin::Pin;
use std::task::{Context, Waker};

pub(super) const ALL: WatchScope = WatchScope::Tokens(TokenRange::ALL);

pub(super) fn slice(rows: impl IntoIterator<Item = KeyRange>) -> WatchScope {
    let key = Key::new(PARTITION.key).expect("a short key");
    WatchScope::Partition { token: PARTITION.token, key, rows: rows.into_iter().collect() }
}

fn request(after: Option<&ChangeCursor>) -> ChangesRequest {
    ChangesRequest { table: TABLE, scope: ALL, after: after.cloned(), rows: u32::MAX, bytes: u32::MAX }
}

/// Reads a page and makes it durable, as the store does.
pub(super) fn page(engine: &Engine, request: ChangesRequest, must_scan: bool) -> ChangesPage {
    let mut begun = engine.begin_changes(request).expect("the table");
    if must_scan {
        begun.source = ChangeSource::Scan;
    }
    let (page, durable_at) = engine.read_changes(begun, ReadMode::Blocking).expect("read");
    assert!(engine.durable() >= durable_at || engine.commit().expect("commit") >= durable_at);
    page
}

fn now(engine: &Engine) -> ChangeCursor {
    page(engine, request(None), false).next
}

/// Returns the number of changes after a cursor, on which the index and a scan must agree.
fn count(engine: &Engine, after: &ChangeCursor) -> Result<usize, ChangeGap> {
    let [indexed, scanned] = [false, true].map(|must_scan| {
        let page = page(engine, request(Some(after)), must_scan);
        page.gap.map_or(Ok(page.entries.len()), Err)
    });
    assert_eq!(indexed, scanned);
    indexed
}

/// Opens the engine in a new run, after the given one.
fn open_run(fs: &MemFs, current: u64, previous: Option<u64>) -> Engine {
    let mut engine = open(fs);
    let earlier = previous.map(|run| (run << 32, engine.recovered_end())).into_iter().collect();
    engine.set_history(LogHistory { current: current << 32, earlier });
    engine
}

#[test]
fn repeated_writes_maintenance_and_cleanup_are_no_changes() {
    let engine = open(&MemFs::new());
    write_sstable(&engine, [row(1, 5), (suffix(2), cell(None, 5))]);
    write(&engine, [row(3, 5), row(4, 5)]);
    let cursor = now(&engine);
    write_sstable(&engine, [row(3, 5), row(4, 4)]);
    allow_purge(&engine, 9);
    engine.compact(None).expect("compact");
    assert_eq!((count(&engine, &cursor), count(&engine, &ChangeCursor::default())), (Ok(0), Ok(3)));
    engine.delete_range(TABLE, TokenRange::ALL).expect("cleanup");
    assert_eq!(count(&engine, &cursor), Ok(0));
}

#[test]
fn deletion_or_its_purge_is_reported_after_a_crash_at_any_operation() {
    let expiring = RecordValue { written: Micros(6), expires: Some(Micros(7)), data: Some("v".into()) };
    for removal in [(suffix(1), cell(None, 6)), (suffix(1), latest(expiring)), deletion(range(0, 9), 6)] {
        for stop in 1.. {
            let fs = MemFs::new();
            let engine = open_run(&fs, 1, None);
            let before = now(&engine);
            write(&engine, [removal.clone()]);
            let after = now(&engine);
            allow_purge(&engine, 99);
            fs.fail_at(fs.operations() + stop, FsFault::Stop);
            let is_purged = engine.flush(None).and_then(|()| engine.compact(None)).is_ok();
            assert!(!is_purged || count(&engine, &before) == Err(ChangeGap::Purged));
            drop(engine);
            fs.crash(stop);
            fs.clear_faults();
            let engine = open_run(&fs, 2, Some(1));
            let is_stored = count(&engine, &ChangeCursor::default()) == Ok(1);
            assert_eq!(count(&engine, &before), if is_stored { Ok(1) } else { Err(ChangeGap::Purged) });
            assert_eq!(count(&engine, &after), Ok(0));
            if is_purged {
                break;
            }
        }
    }
}

#[test]
fn garbage_collection_that_copies_a_tombstone_keeps_its_position() {
    let fs = MemFs::new();
    let (engine, mut rng) = (open(&fs), EngineTestRng(1));
    let put = |token, column, written, value: Option<bytes::Bytes>| {
        let data = Some(Row::encode_write([(column, value)].into_iter()));
        let value = RecordValue { written: Micros(written), expires: None, data };
        let record = Record::Latest(LwwRecord::row(Origin::Client, &value));
        engine.merge(KeyRef::new(TABLE, Token(token), "k"), &record, Durability::Synced).expect("write");
    };
    for token in 0..40 {
        put(token, 1, 1, Some("kept".into()));
        put(token, 2, 1, Some((0..250).flat_map(|_| rng.random().to_le_bytes()).collect()));
    }
    allow_purge(&engine, 0);
    engine.flush(None).and_then(|()| engine.compact(None)).expect("compact");
    let cursor = now(&engine);
    for token in 0..40 {
        put(token, 2, 2, None);
    }
    engine.flush(None).expect("flush");
    let (newest, _) = fs.files().into_iter().rfind(|(path, _)| path.ends_with(".sst")).expect("an SSTable");
    for _ in 0..1_000 {
        engine.maintenance(MaintenanceLane::Any).expect("maintenance");
    }
    // The deleted values had 80,000 bytes. What remains is mostly the footers of small files.
    let bytes = engine.stats().tables[0].sstable_bytes;
    assert!(bytes < 25_000, "{bytes}");
    // The SSTable of the tombstones is now redundant, so that another garbage collection could drop it.
    drop(engine);
    fs.remove(&newest).expect("the SSTable was not compacted");
    scrub_directory(&fs, &tiny()).expect("scrub");
    assert_eq!(count(&open(&fs), &cursor), Ok(40));
}

#[test]
fn older_copy_of_the_directory_rejects_only_later_cursors() {
    let fs = MemFs::new();
    let engine = open_run(&fs, 1, None);
    write(&engine, [row(1, 1)]);
    let (earlier, copy) = (now(&engine), fs.fork());
    write(&engine, [row(2, 1)]);
    let later = now(&engine);
    let engine = open_run(&copy, 2, Some(1));
    write(&engine, (3..103).map(|number| row(number, 1)));
    assert!(now(&engine).position > later.position);
    assert_eq!((count(&engine, &earlier), count(&engine, &later)), (Ok(100), Err(ChangeGap::Lost)));
}

#[test]
fn log_continues_after_the_positions_of_restored_sstables() {
    let fs = MemFs::new();
    let engine = open_run(&fs, 1, None);
    write(&engine, (0..500).map(|number| row(number, 1)));
    engine.snapshot("s", Micros(1), None, &Vec::new).expect("snapshot");
    let before = now(&engine);
    drop(engine);
    snapshot::restore(&fs, "s", Micros(9)).expect("restore");
    let after = now(&open_run(&fs, 2, None));
    let engine = open_run(&fs, 3, Some(2));
    write(&engine, [row(7, 2)]);
    assert_eq!((count(&engine, &before), count(&engine, &after)), (Err(ChangeGap::Lost), Ok(1)));
}

#[test]
fn scrub_that_loses_records_invalidates_cursors_durably() {
    let fs = MemFs::new();
    let engine = open_run(&fs, 1, None);
    write_sstable(&engine, (0..100).map(|number| row(number, 1)));
    let before = now(&engine);
    let (path, _) = fs.files().into_iter().find(|(path, _)| path.ends_with(".sst")).expect("an SSTable");
    fs.flip_bit(&path, 9, 0);
    engine.scrub(TABLE, |_| Ok(()), &mut |_| ControlFlow::Continue(())).expect("scrub");
    let after = now(&engine);
    drop(engine);
    let engine = open_run(&fs, 2, Some(1));
    assert_eq!((count(&engine, &before), count(&engine, &after)), (Err(ChangeGap::Lost), Ok(0)));
}

#[test]
fn row_that_changes_during_a_read_is_returned_or_the_page_has_more() {
    for source in [ChangeSource::Index, ChangeSource::Scan] {
        for (later, more) in [(row(1, 2), false), (deletion(range(0, 9), 2), true)] {
            let engine = open(&MemFs::new());
            let cursor = now(&engine);
            write(&engine, [row(1, 1)]);
            let mut begun = engine.begin_changes(request(Some(&cursor))).expect("the table");
            begun.source = source;
            let written = engine.merge(PARTITION, &bundle([later]), Durability::Buffered).expect("write");
            let (page, durable_at) = engine.read_changes(begun, ReadMode::Memory).expect("read");
            assert_eq!((page.more, durable_at), (more, written));
            assert!(more || page.entries[0].record.decode() == Ok(row(1, 2).1));
        }
    }
}

#[test]
fn index_returns_only_the_new_range_tombstones_within_the_scope() {
    let engine = open(&MemFs::new());
    write(&engine, [deletion(range(0, 3), 1)]);
    let request = ChangesRequest { scope: slice([range(0, 7)]), ..request(Some(&now(&engine))) };
    write(&engine, [deletion(range(5, 9), 2)]);
    let found =
        Vec::from_iter(page(&engine, request, false).entries.iter().map(|entry| entry.record.decode()));
    assert_eq!(found, [Ok(deletion(range(5, 7), 2).1)]);
}

#[test]
fn wait_ends_with_a_change_in_its_scope_or_the_table_and_retains_the_index() {
    let engine = open(&MemFs::new());
    let cursor = now(&engine);
    let mut waits =
        [1, 2, 3].map(|n| engine.wait_for_changes(TABLE, &slice([range(n, n + 1)]), cursor.position));
    let mut ended = || {
        waits.each_mut().map(|wait| Pin::new(wait).poll(&mut Context::from_waker(Waker::noop())).is_ready())
    };
    for _ in 0..3 {
        engine.release_unwatched();
    }
    write(&engine, [row(1, 1), row(4, 1), deletion(range(4, 9), 1)]);
    assert_eq!(ended(), [true, false, false]);
    write(&engine, [deletion(range(0, 3), 1)]);
    assert_eq!(ended(), [true, true, false]);
    engine.drop_table(TABLE).expect("drop");
    assert_eq!(ended(), [true; 3]);
}

#[test]
fn index_is_freed_without_readers_and_scans_proceed_in_steps() {
    let engine = open(&MemFs::new());
    write(&engine, (0..40_000).map(|number| row(number, 1)));
    let cursor = now(&engine);
    write(&engine, [row(39_999, 2)]);
    for (periods, source) in [(1, ChangeSource::Index), (2, ChangeSource::Scan)] {
        for _ in 0..periods {
            engine.release_unwatched();
        }
        assert_eq!(engine.begin_changes(request(Some(&cursor))).expect("the table").source, source);
    }
    let first = page(&engine, request(Some(&cursor)), false);
    let second = page(&engine, request(Some(&first.next)), false);
    assert_eq!([first, second].map(|page| (page.entries.len(), page.more)), [(0, true), (1, false)]);
}

#[test]
fn ingested_rows_change_once_whatever_positions_their_blocks_have() {
    for (source_writes, own_writes) in [(1, 100), (100, 1)] {
        let (source, fs) = (open(&MemFs::new()), MemFs::new());
        for time in 1..=source_writes {
            write(&source, (1..=3).map(|number| row(number, time)));
        }
        source.flush(None).expect("flush");
        let engine = open(&fs);
        for time in 1..=own_writes {
            write(&engine, [row(9, time)]);
        }
        let before = now(&engine);
        let mut wait = engine.wait_for_changes(TABLE, &ALL, before.position);
        let mut has_ended = || Pin::new(&mut wait).poll(&mut Context::from_waker(Waker::noop())).is_ready();
        assert!(!has_ended());
        ingest(&engine, TABLE, &export(&source, TABLE, TokenRange::ALL, 1)).expect("ingest");
        assert!(has_ended());
        let after = now(&engine);
        assert_eq!((count(&engine, &before), count(&engine, &after)), (Ok(3), Ok(0)));
        drop(engine);
        let engine = open(&fs);
        engine.flush(None).and_then(|()| engine.compact(None)).expect("compact");
        assert_eq!((count(&engine, &before), count(&engine, &after)), (Ok(3), Ok(0)));
    }
}

#[test]
fn read_that_begins_during_an_ingestion_is_left_to_a_thread_that_may_wait() {
    let (source, engine) = (open(&MemFs::new()), open(&MemFs::new()));
    write(&source, [row(1, 5)]);
    let page = export(&source, TABLE, TokenRange::ALL, 4096).remove(0);
    let file = engine.append_blocks(TABLE, None, &page, &mut drop).expect("append");
    let source_now = || engine.begin_changes(request(None)).expect("the table").source;
    let mut during = None;
    engine.ingest(file, b"", || true, &mut |_, _| during = Some(source_now())).expect("ingest");
    assert_eq!((during, source_now()), (Some(ChangeSource::Scan), ChangeSource::Nothing));
}
