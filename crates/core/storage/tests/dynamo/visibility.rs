//! Tests of the mechanisms that keep wrong data from readers: waiting for durability, and commit log
//! checksums.

use crate::support::{EngineDriver, TABLES, key, latest, tiny, value};
use dunlin_storage::fs::Fs;
use dunlin_storage::fuzzing::reseal_log;
use dunlin_storage::{Engine, LogPosition, ReadMode};
use dunlin_testkit::engine::EngineExt;
use dunlin_types::{Durability, KeyRef};
use std::sync::Arc;

#[test]
fn reads_wait_for_synced_writes_only() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    let (token, key) = key(1);
    let engine = driver.engine.as_ref().expect("open");
    let mut put = |counter, durability| {
        let record = latest(value(&mut driver.rng, counter));
        engine.merge(KeyRef::new(TABLES[0], token, &key), &record, durability).expect("write")
    };
    let visible = || {
        let (_, visible_at) = engine
            .scan(TABLES[0], dunlin_types::TokenRange::ALL, None, 9, 999, ReadMode::Blocking)
            .expect("scan");
        let found = engine.get(KeyRef::new(TABLES[0], token, &key)).expect("get").expect("found");
        assert_eq!(found.visible_at, visible_at);
        found.visible_at
    };
    put(1, Durability::Buffered);
    assert_eq!(visible(), LogPosition(0), "buffered");
    let position = put(2, Durability::Synced);
    assert!(position > engine.durable());
    assert_eq!(visible(), position);
    put(3, Durability::Buffered);
    assert_eq!(visible(), position);
    assert!(engine.commit().expect("commit") >= position);
    assert_eq!(visible(), LogPosition(0), "durable");
}

#[test]
fn resealed_log_accepts_corrupt_data() {
    let mut driver = EngineDriver::new(2, tiny());
    driver.start().expect("open");
    for _ in 0..20 {
        driver.write().expect("write");
    }
    driver.engine().commit().expect("commit");
    driver.sync_model();
    driver.stop(None);
    let logs: Vec<_> =
        driver.fs.list("commitlog").expect("list").into_iter().filter(|e| e.name.ends_with(".log")).collect();
    let path = format!("commitlog/{}", logs.last().expect("a segment").name);
    let mut wrong = 0;
    for offset in (600..1_500).step_by(10) {
        let fs = driver.fs.fork();
        fs.flip_bit(&path, offset, 0);
        reseal_log(&fs).expect("reseal the log");
        if let Ok(engine) = Engine::open(Arc::new(fs), tiny()) {
            wrong +=
                u32::from(crate::support::try_all(&engine).is_ok_and(|rows| rows != driver.durable_rows));
        }
    }
    assert!(wrong > 10, "{wrong}");
}
