//! Bundles are atomic and isolated, and a partition may span many blocks.

use super::{
    PARTITION, TABLE, all_rows, bundle, deletion, open, range, read, row, rows_of, suffix, write,
    write_sstable,
};
use crate::support::{table_options, tiny};
use dunlin_storage::{Engine, EngineError, EngineOptions, ReadMode};
use dunlin_testkit::fs::MemFs;
use dunlin_types::partition::{Slice, key};
use dunlin_types::{Durability, KeyRef};
use std::collections::BTreeSet;
use std::sync::Arc;

#[test]
fn crash_leaves_all_of_a_bundle_or_none() {
    let version = |written| (0..30).map(move |number| row(number, written)).collect::<Vec<_>>();
    let mut recovered = BTreeSet::new();
    for seed in 0..40 {
        let fs = MemFs::new();
        let engine = open(&fs);
        write_sstable(&engine, version(1));
        for written in 2..4 {
            write(&engine, version(written));
            engine.write_out().expect("write to the OS");
        }
        drop(engine);
        fs.crash(seed);
        let rows = rows_of(&read(&open(&fs), &all_rows(false)));
        let written = rows[0].1.written_max().0;
        assert_eq!(rows, version(written), "seed {seed}");
        recovered.insert(written);
    }
    assert!(recovered.len() > 1, "the crashes must lose different parts of the log");
}

#[test]
fn concurrent_slice_sees_all_of_a_bundle_or_none() {
    let engine = open(&MemFs::new());
    let version = |written: u64| (0..40).map(move |number| row(number + written % 7, written));
    write(&engine, version(1));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for written in 2..400 {
                write(&engine, version(written).chain([deletion(range(0, 99), written - 1)]));
                if written.is_multiple_of(100) {
                    engine.flush(None).expect("flush");
                }
            }
        });
        for reversed in [false, true].into_iter().cycle().take_while(|_| !writer.is_finished()) {
            let rows = rows_of(&read(&engine, &all_rows(reversed)));
            assert_eq!(rows, version(rows[0].1.written_max().0).collect::<Vec<_>>());
        }
    });
}

#[test]
fn malformed_writes_are_rejected_before_they_are_logged() {
    let engine = open(&MemFs::new());
    let too_long = bundle([row(1, 1), (vec![key::ROW; 65_533].into(), row(1, 1).1)]);
    let of_row = [PARTITION.key, &suffix(1)].concat();
    for (key, record) in
        [(PARTITION.key, too_long), (&of_row, bundle([row(1, 1)])), (&of_row, deletion(range(0, 1), 1).1)]
    {
        let result = engine.merge(KeyRef { key, ..PARTITION }, &record, Durability::Synced);
        assert!(matches!(result, Err(EngineError::Malformed { .. })), "{result:?}");
    }
    assert!(engine.failure().is_none() && read(&engine, &all_rows(false)).members().is_empty());
}

#[test]
fn bundle_updates_its_pinned_members() {
    let engine = open(&MemFs::new());
    let keys = [2, 0, 1].map(|number| [PARTITION.key, &suffix(number)].concat());
    let pins = keys.each_ref().map(|key| engine.pin(KeyRef { key, ..PARTITION }));
    for pin in &pins {
        engine.load(pin, ReadMode::Blocking).expect("load");
    }
    write_sstable(&engine, [row(0, 5), row(2, 6)]);
    let found = keys.map(|key| engine.lock(PARTITION.token).get(TABLE, &key).expect("pinned"));
    assert_eq!(found, [Some(row(2, 6).1), Some(row(0, 5).1), None]);
}

#[test]
fn repeated_slice_needs_no_file() {
    // The cache has room for the blocks beside the index.
    let options = EngineOptions { memtable_bytes: 1 << 20, block_cache_bytes: 64 << 10, ..tiny() };
    let engine = Engine::open(Arc::new(MemFs::new()), options).expect("open");
    engine.create_table(TABLE, table_options(TABLE)).expect("create");
    write_sstable(&engine, (0..500).map(|number| row(number, 1)));
    let slice = Slice { rows: 3, ..all_rows(true) };
    assert_eq!(engine.slice(PARTITION, &slice, ReadMode::Memory), Err(EngineError::WouldBlock));
    let from_file = engine.slice(PARTITION, &slice, ReadMode::Blocking).expect("slice");
    assert!(engine.stats().cache_misses <= 2, "only the last blocks are read");
    assert_eq!(engine.slice(PARTITION, &slice, ReadMode::Memory), Ok(from_file));
}

#[test]
fn largest_partitions_are_summed_over_sstables() {
    let fs = MemFs::new();
    let engine = open(&fs);
    for name in 1..=20 {
        let rows = bundle((0..u64::from(name)).map(|number| row(number, 1)));
        engine.merge(KeyRef { key: &[0, 1, name], ..PARTITION }, &rows, Durability::Synced).expect("write");
    }
    write_sstable(&engine, (0..15).map(|number| row(number, 1)));
    write_sstable(&engine, (15..30).map(|number| row(number, 1)));
    drop(engine);
    let largest = open(&fs).largest_partitions(TABLE, 2, ReadMode::Blocking).expect("the table");
    let size = 6 + row(0, 1).1.to_bytes().len() as u64;
    let found: Vec<_> = largest.iter().map(|p| (p.key[0], p.records, p.bytes)).collect();
    assert_eq!(found, [(b'p', 30, 30 * size), (20, 20, 20 * size)]);
}

#[test]
fn table_size_counts_partitions_and_not_rows() {
    let fs = MemFs::new();
    let engine = open(&fs);
    write_sstable(&engine, (0..15).map(|number| row(number, 1)));
    let bytes = 15 * (6 + row(0, 1).1.to_bytes().len() as u64);
    assert_eq!(engine.table_size(TABLE).expect("the table"), (1, bytes));
    let rows = bundle((0..5).map(|number| row(number, 1)));
    let other = KeyRef { token: dunlin_types::Token(!PARTITION.token.0), key: &[0, 1, 1], ..PARTITION };
    engine.merge(other, &rows, Durability::Synced).expect("write");
    let (partitions, with_memtable) = engine.table_size(TABLE).expect("the table");
    assert!(partitions == 2 && with_memtable > bytes, "{partitions} partitions of {with_memtable} bytes");
}
