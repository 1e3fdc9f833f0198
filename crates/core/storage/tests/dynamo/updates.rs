//! Tests of the reads that writes depend on: they never wait for the disk, and are not stale.

use crate::support::{EngineDriver, TABLES, latest, tiny, update};
use dunlin_storage::{Engine, EngineError, EngineOptions, ReadMode};
use dunlin_testkit::engine::EngineExt;
use dunlin_types::record::SiblingSet;
use dunlin_types::{
    Actor, Context, Dot, Durability, Generation, HostId, KeyRef, Micros, Record, RecordValue, Token,
    TokenRange,
};

const AT: KeyRef<'static> = KeyRef { table: TABLES[0], token: Token(7), key: b"k" };

fn value(written: u64) -> RecordValue {
    RecordValue { written: Micros(written), expires: None, data: Some("v".into()) }
}

fn sibling(host: u8) -> Record {
    let dot = Dot { actor: Actor { host: HostId([host; 16]), generation: Generation(1) }, counter: 1 };
    Record::Siblings(SiblingSet::detached(&Context::new(), dot, value(1)))
}

/// Starts an engine whose block cache accepts no block, with `record` in an SSTable.
fn with_cold_record(record: &Record) -> EngineDriver {
    let mut driver = EngineDriver::new(1, EngineOptions { block_cache_bytes: 1, ..tiny() });
    driver.start().expect("open");
    write_and_flush(driver.engine(), record);
    driver
}

fn write_and_flush(engine: &Engine, record: &Record) {
    engine.merge(AT, record, Durability::Buffered).expect("write");
    engine.flush(None).expect("flush");
}

fn in_memory(engine: &Engine) -> Result<Option<Record>, EngineError> {
    engine.lock(AT.token).get(AT.table, AT.key)
}

#[test]
fn pinned_record_is_read_once_despite_flushes_and_compactions() {
    let mut all = sibling(1);
    let driver = with_cold_record(&all);
    let engine = driver.engine();
    let pin = engine.pin(AT);
    engine.merge(AT, &sibling(2), Durability::Buffered).expect("write");
    all.merge(&sibling(2));
    assert_eq!(engine.load(&pin, ReadMode::Memory), Err(EngineError::WouldBlock));
    assert_eq!(in_memory(engine), Err(EngineError::WouldBlock), "the writes alone are not the record");
    engine.load(&pin, ReadMode::Blocking).expect("load");
    let other = engine.pin(AT);
    drop(pin);
    for host in 3..12 {
        write_and_flush(engine, &sibling(host));
        driver.maintain();
        all.merge(&sibling(host));
        assert_eq!(in_memory(engine), Ok(Some(all.clone())));
    }
    drop(other);
    assert_eq!(in_memory(engine), Err(EngineError::WouldBlock));
    let mut seen = None;
    let change = |present| {
        seen = present;
        sibling(12)
    };
    update(engine, AT, change, Durability::Buffered).expect("an update that may wait for the disk");
    assert_eq!(seen, Some(all));
}

#[test]
fn deleted_range_does_not_survive_in_a_pinned_record() {
    let driver = with_cold_record(&sibling(1));
    let engine = driver.engine();
    let pin = engine.pin(AT);
    engine.load(&pin, ReadMode::Blocking).expect("load");
    engine.delete_range(AT.table, TokenRange::ALL).expect("delete");
    assert_eq!(in_memory(engine), Ok(None));
}

#[test]
fn write_time_lookup_does_not_find_a_later_write_that_was_flushed() {
    let driver = with_cold_record(&latest(value(100)));
    let engine = driver.engine();
    let lookup = engine.written_since(AT, Micros(50)).expect("begin");
    assert_eq!(lookup.finish(AT.key, ReadMode::Memory), Err(EngineError::WouldBlock));
    write_and_flush(engine, &latest(value(200)));
    assert_eq!(lookup.finish(AT.key, ReadMode::Blocking), Ok(Some(Micros(100))));
}
