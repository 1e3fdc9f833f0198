//! Reads of large records, which reference their cached block, and skip the versions that add nothing.

use crate::support::{TABLES, latest, table_options};
use dunlin_storage::{Engine, EngineOptions, ReadMode};
use dunlin_testkit::engine::sibling;
use dunlin_testkit::fs::MemFs;
use dunlin_types::record::SiblingSet;
use dunlin_types::{
    Actor, Context, Durability, Generation, HostId, KeyRef, Micros, Record, RecordValue, Token,
};
use proptest::prelude::*;
use std::sync::Arc;

fn engine_with_key() -> (Engine, KeyRef<'static>) {
    let engine = Engine::open(Arc::new(MemFs::new()), EngineOptions::default()).expect("open");
    for table in TABLES {
        engine.create_table(table, table_options(table)).expect("create");
    }
    (engine, KeyRef::new(TABLES[0], Token(1), "key"))
}

#[test]
fn large_record_references_its_block_and_a_small_neighbour_does_not() {
    let (engine, _) = engine_with_key();
    // One table is compressed, and the other is not.
    for table in TABLES {
        let at = |token| KeyRef::new(table, Token(token), "key");
        let records = [(1, 10, false), (2, 200_000, true)].map(|(token, bytes, is_shared)| {
            let data = Some(vec![7; bytes].into());
            let record = latest(RecordValue { written: Micros(1), expires: None, data });
            engine.merge(at(token), &record, Durability::Buffered).expect("write");
            (token, record.to_bytes(), is_shared)
        });
        engine.flush(None).expect("flush");
        for (token, record, is_shared) in records {
            let read = || engine.read(at(token), ReadMode::Blocking).expect("read").record.expect("a record");
            let (first, second) = (read(), read());
            assert!(first == record && second == record, "token {token}");
            assert_eq!(first.as_ptr() == second.as_ptr(), is_shared, "token {token}");
        }
    }
}

#[test]
fn version_that_newer_ones_include_is_read_only_once() {
    let (engine, at) = engine_with_key();
    let mut all = SiblingSet::default();
    let mut write = |host: u8, counter: u64| {
        let mut set = SiblingSet::default();
        let actor = Actor { host: HostId([host; 16]), generation: Generation(1) };
        let mut earlier = Context::new();
        earlier.advance(actor, counter - 1);
        let value = RecordValue { written: Micros(counter), expires: None, data: Some(vec![1; 5000].into()) };
        set.write(&earlier, actor, counter, value);
        all.merge(&set);
        engine.merge(at, &Record::Siblings(set), Durability::Buffered).expect("write");
        Record::Siblings(all.clone()).to_bytes()
    };
    let blocks_read = |expected| {
        let blocks = || engine.stats().cache_hits + engine.stats().cache_misses;
        let before = blocks();
        assert_eq!(engine.read(at, ReadMode::Blocking).expect("read").record, Some(expected));
        blocks() - before
    };

    // The older SSTable has a sibling, and the newer one a version that the memtable supersedes.
    for (host, counter) in [(1, 2), (2, 2)] {
        write(host, counter);
        engine.flush(None).expect("flush");
    }
    let expected = write(2, 3);
    let (first, second) = (blocks_read(expected.clone()), blocks_read(expected));
    assert!(0 < second && second < first, "{first}, {second}");

    assert_eq!(blocks_read(write(1, 3)), second);
    let expected = write(2, 4);
    assert_eq!(blocks_read(expected.clone()), 0);
    engine.flush(None).expect("flush");
    assert!(blocks_read(expected) > 0);
}

/// Reads a record as an update does.
fn read_for_update(engine: &Engine, at: KeyRef<'_>) -> Option<Record> {
    let get = || engine.lock(at.token).get(at.table, at.key);
    get().unwrap_or_else(|_| {
        let pin = engine.pin(at);
        engine.load(&pin, ReadMode::Blocking).expect("load");
        get().expect("a pinned record is in memory")
    })
}

#[test]
fn update_beside_large_siblings_does_not_copy_them() {
    let (engine, at) = engine_with_key();
    let write = |counter, replaced| {
        engine.merge(at, &sibling(counter, replaced, 10_000), Durability::Buffered).expect("write");
        read_for_update(&engine, at).expect("a record")
    };
    let first_value = |record: &Record| match record {
        Record::Siblings(set) => set.values()[0].1.data.as_ref().expect("a value").as_ptr(),
        other => panic!("{other:?}"),
    };
    for counter in 1..=90 {
        write(counter, 0);
    }
    // The other siblings are in the memtable, and then in an SSTable.
    for counter in [91, 93] {
        let (before, after) = (write(counter, counter - 1), write(counter + 1, counter));
        assert_eq!(first_value(&before), first_value(&after), "write {counter}");
        engine.flush(None).expect("flush");
    }
}

#[test]
fn update_reads_a_superseded_version_only_once() {
    let (engine, at) = engine_with_key();
    engine.merge(at, &sibling(1, 0, 100_000), Durability::Buffered).expect("write");
    engine.flush(None).expect("flush");
    let newest = sibling(2, 1, 100_000);
    engine.merge(at, &newest, Durability::Buffered).expect("write");

    let blocks = || engine.stats().cache_hits + engine.stats().cache_misses;
    let blocks_read = [(); 2].map(|()| {
        let before = blocks();
        assert!(read_for_update(&engine, at).as_ref() == Some(&newest));
        blocks() - before
    });
    assert!(blocks_read[0] > 0 && blocks_read[1] == 0, "{blocks_read:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn update_and_read_find_the_merge_of_all_siblings(
        steps in prop::collection::vec((1..40u64, 0..40u64, 0..10u8), 1..60),
    ) {
        let (engine, at) = engine_with_key();
        let mut expected = Record::Siblings(SiblingSet::default());
        for (counter, replaced, next) in steps {
            let write = sibling(counter, replaced % counter, [10, 3000, 20_000][counter as usize % 3]);
            engine.merge(at, &write, Durability::Buffered).expect("write");
            expected.merge(&write);
            let read = || engine.read(at, ReadMode::Blocking).expect("read").record;
            match next {
                0 => engine.flush(None).expect("flush"),
                1 => prop_assert!(read() == Some(expected.to_bytes())),
                _ => {}
            }
            prop_assert!(read_for_update(&engine, at).as_ref() == Some(&expected));
        }
    }
}
