//! Tests of table creation and drop, data directory locking, and concurrent use of one engine.

use crate::support::{
    EngineDriver, EngineTestRng, TABLES, all, key, latest, table_options, tiny, update, value,
};
use dunlin_storage::fs::{Fs, OsFs};
use dunlin_storage::{CompactionOptions, Engine, EngineError, EngineOptions, MaintenanceLane};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::record::row::Row;
use dunlin_types::record::{LwwRecord, Origin, SiblingSet};
use dunlin_types::{
    Actor, Context, Durability, Generation, HostId, KeyRef, Micros, Record, RecordValue, TableId,
};
use std::sync::Arc;

#[test]
fn dropped_tables_stay_dropped() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    for _ in 0..100 {
        driver.write().expect("write");
    }
    driver.engine().flush(None).expect("flush");
    for _ in 0..20 {
        driver.write().expect("write");
    }
    driver.engine().commit().expect("commit");
    driver.engine().drop_table(TABLES[0]).expect("drop");
    driver.engine().drop_table(TABLES[0]).expect("dropping twice is a no-op");
    let (token, key) = key(1);
    let record = latest(value(&mut driver.rng, 1));
    let unknown = EngineError::UnknownTable(TABLES[0]);
    assert_eq!(
        driver.engine().merge(KeyRef::new(TABLES[0], token, &key), &record, Durability::Synced),
        Err(unknown.clone())
    );
    assert_eq!(driver.engine().get(KeyRef::new(TABLES[0], token, &key)), Err(unknown.clone()));
    assert_eq!(driver.engine().flush(Some(TABLES[0])), Err(unknown));
    assert!(!driver.fs.files().iter().any(|(path, _)| path.contains("/t11/")));
    driver.fs.crash(5);
    let engine = Engine::open(Arc::new(driver.fs.clone()), tiny()).expect("open");
    assert_eq!(engine.tables(), [TABLES[1]]);
    // A new table with the same name has the same directory but a different id.
    let again = TableId(0x33);
    engine.create_table(again, table_options(TABLES[0])).expect("create");
    assert_eq!(engine.get(KeyRef::new(again, token, &key)), Ok(None));
    engine.merge(KeyRef::new(again, token, &key), &record, Durability::Synced).expect("write");
    engine.flush(None).expect("flush");
    drop(engine);
    let engine = Engine::open(Arc::new(driver.fs.clone()), tiny()).expect("open");
    assert_eq!(engine.get(KeyRef::new(again, token, &key)).expect("get").map(|f| f.record), Some(record));
    // A keyspace's directory is removed with its last table.
    engine.tables().into_iter().try_for_each(|table| engine.drop_table(table)).expect("drop");
    assert!(driver.fs.list("tables").expect("list").is_empty());
}

/// TRUNCATE creates the new table before dropping the old one, and both use the same directory.
#[test]
fn dropping_table_keeps_directory_of_its_successor() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    let again = TableId(0x33);
    driver.engine().create_table(again, table_options(TABLES[0])).expect("create");
    driver.engine().drop_table(TABLES[0]).expect("drop");
    let (token, key) = key(1);
    let record = latest(value(&mut driver.rng, 1));
    driver.engine().merge(KeyRef::new(again, token, &key), &record, Durability::Synced).expect("write");
    driver.engine().flush(None).expect("flush");
    assert_eq!(
        driver.engine().get(KeyRef::new(again, token, &key)).expect("get").map(|f| f.record),
        Some(record)
    );
}

#[test]
fn data_directory_is_locked_by_one_engine() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    let open = || Engine::open(Arc::new(driver.fs.clone()), tiny());
    assert!(matches!(open(), Err(EngineError::Locked(_))));
    driver.engine = None;
    assert!(open().is_ok());
}

#[test]
fn written_since_skips_older_sstables() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    let engine = driver.engine();
    let (token, key) = key(1);
    let write = |at: u64| {
        let value = RecordValue { written: Micros(at), expires: None, data: Some("v".into()) };
        engine.merge(KeyRef::new(TABLES[0], token, &key), &latest(value), Durability::Synced).expect("write");
    };
    let since = |at: u64| {
        engine
            .written_since(KeyRef::new(TABLES[0], token, &key), Micros(at))
            .and_then(|lookup| lookup.finish(key.as_bytes(), dunlin_storage::ReadMode::Blocking))
            .expect("written_since")
            .map(|at| at.0)
    };
    assert_eq!(since(0), None);
    write(100);
    assert_eq!((since(100), since(101)), (Some(100), None));
    engine.flush(None).expect("flush");
    assert_eq!((since(7), since(100)), (Some(100), Some(100)), "read from the SSTable");
    let looked_up = || (engine.stats().filtered, engine.stats().unfiltered);
    let before = looked_up();
    assert_eq!(since(101), None);
    write(200);
    assert_eq!((since(150), since(201)), (Some(200), None));
    assert_eq!(looked_up(), before, "no SSTable may be searched");
}

/// Regression: a read skipped older SSTables that held other cells of its row.
#[test]
fn single_cell_does_not_hide_the_other_cells_of_a_flushed_row() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    let (engine, (token, key)) = (driver.engine(), key(1));
    let at = KeyRef::new(TABLES[0], token, &key);
    let value = |written, data| RecordValue { written: Micros(written), expires: None, data: Some(data) };
    let cells = Row::encode_write([(2, Some("added".into()))].into_iter());
    let mut row = Record::Latest(LwwRecord::row(Origin::Client, &value(100, cells)));
    let single = latest(value(200, "v".into()));
    engine.merge(at, &row, Durability::Synced).expect("write");
    engine.flush(None).expect("flush");
    engine.merge(at, &single, Durability::Synced).expect("write");
    row.merge(&single);
    assert_eq!(engine.get(at).expect("read").map(|found| found.record), Some(row));
}

#[test]
fn log_segments_are_released_and_reused() {
    let mut driver = EngineDriver::new(9, tiny());
    driver.start().expect("open");
    for n in 0..900 {
        driver.write().expect("write");
        if n % 5 == 0 {
            driver.engine().commit().expect("commit");
            driver.maintain();
        }
    }
    let stats = driver.engine().stats();
    assert!(stats.log.bytes <= 40 << 10, "{stats:?}");
    assert!(stats.log.segments_reused > 3, "{stats:?}");
    assert!(stats.flushes > 5 && stats.compactions > 1, "{stats:?}");
    assert!(stats.tables.iter().all(|t| t.sstables < 12 && t.sstable_entries > 0), "{stats:?}");
    driver.sync_model();
    driver.check_reads();
}

/// Runs four committing writers and a maintenance thread concurrently on a real disk.
#[test]
fn threads_share_an_engine() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let fs = Arc::new(OsFs::new(dir.path()).expect("open"));
    let options =
        EngineOptions { log_segment_bytes: 64 << 10, memtable_bytes: 48 << 10, ..EngineOptions::small() };
    let engine = Engine::open(fs.clone(), options.clone()).expect("open");
    for &t in &TABLES {
        engine.create_table(t, table_options(t)).expect("create");
    }
    let writing = std::sync::atomic::AtomicUsize::new(4);
    std::thread::scope(|scope| {
        for writer in 0..4u8 {
            let (engine, writing) = (&engine, &writing);
            scope.spawn(move || {
                let actor = Actor { host: HostId([writer; 16]), generation: Generation(1) };
                for n in 1..=400u64 {
                    let (token, key) = key(n % 50);
                    let value = RecordValue {
                        written: Micros(n),
                        expires: None,
                        data: Some(vec![writer; 20].into()),
                    };
                    let add = |present: Option<Record>| {
                        let mut set = match present {
                            Some(Record::Siblings(set)) => set,
                            _ => SiblingSet::default(),
                        };
                        // Supersede only this writer's own earlier write.
                        let mut own = Context::new();
                        own.advance(actor, n);
                        set.write(&own, actor, n, value.clone());
                        Record::Siblings(set)
                    };
                    update(engine, KeyRef::new(TABLES[1], token, &key), add, Durability::Synced)
                        .expect("update");
                    let record = Record::Latest(LwwRecord::new(actor.host, value.clone()));
                    let position = engine
                        .merge(KeyRef::new(TABLES[0], token, &key), &record, Durability::Synced)
                        .expect("merge");
                    if n % 20 == 0 {
                        assert!(engine.commit().expect("commit") >= position);
                    }
                }
                writing.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
            });
        }
        scope.spawn(|| {
            while writing.load(std::sync::atomic::Ordering::SeqCst) > 0 {
                engine.flush(None).expect("flush");
                while engine.maintenance(MaintenanceLane::Any).expect("maintenance").worked {}
            }
        });
    });
    engine.commit().expect("commit");
    let check = |engine: &Engine| {
        let rows = all(engine);
        assert_eq!(rows.len(), 100);
        for ((table, _, _), record) in &rows {
            match record {
                Record::Siblings(set) => assert!(*table == TABLES[1] && set.values().len() == 4),
                Record::Latest(latest) => assert_eq!(latest.origin, HostId([3; 16]).into()),
                other => panic!("unexpected record: {other:?}"),
            }
        }
        rows
    };
    let rows = check(&engine);
    drop(engine);
    let engine = Engine::open(fs, options).expect("open");
    assert_eq!(check(&engine), rows);
}

/// A sort of more than 20 items can panic if a key changes meanwhile, as the number of a table's SSTables does.
#[test]
fn tables_are_ranked_for_compaction_while_flushes_end() {
    const FLUSHES: u64 = 4000;
    let compaction = CompactionOptions { level0_min: 4, level0_max: 200, ..tiny().compaction };
    let options = EngineOptions { compaction, ..EngineOptions::small() };
    let engine = Engine::open(Arc::new(MemFs::new()), options).expect("open");
    let tables: Vec<TableId> = (1..=32).map(TableId).collect();
    for &t in &tables {
        engine.create_table(t, table_options(t)).expect("create");
    }
    std::thread::scope(|scope| {
        let flusher = scope.spawn(|| {
            let mut rng = EngineTestRng(1);
            for n in 0..FLUSHES {
                let (table, (token, key)) = (tables[rng.below(32) as usize], key(n));
                let record =
                    latest(RecordValue { written: Micros(n), expires: None, data: Some("v".into()) });
                engine.merge(KeyRef::new(table, token, &key), &record, Durability::Buffered).expect("merge");
                engine.flush(Some(table)).expect("flush");
            }
        });
        while !flusher.is_finished() {
            engine.maintenance(MaintenanceLane::Compaction).expect("maintenance");
        }
    });
    assert_eq!(engine.stats().tables.iter().map(|table| table.sstable_entries).sum::<u64>(), FLUSHES);
}
