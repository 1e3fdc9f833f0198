//! A read finds a write that has returned, although it skips an empty memtable without taking a lock.

#[allow(dead_code, unused_imports, reason = "the test uses only part of the memtable")]
#[path = "../../src/memtable/mod.rs"]
mod memtable;

use crate::LogPosition;
use dunlin_testkit::loom_sync::{RwLock, model, spawn};
use dunlin_types::record::LwwRecord;
use dunlin_types::{CheckedRecord, HostId, Micros, Record, RecordValue, Token};
use loom::sync::atomic;
use memtable::{ChunkPool, Memtable};
use std::sync::Arc;

fn write_and_read(memtable: &Memtable, written: u64) {
    let value = RecordValue { written: Micros(written), expires: None, data: Some("v".into()) };
    let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value)).to_bytes();
    let at = LogPosition(written);
    memtable.merge(Token(1), b"k", &CheckedRecord::parse(&record).unwrap(), at, at, |_, _| ()).unwrap();
    assert_eq!(memtable.get(Token(1), b"k", |_, visible| visible >= at), Some(true));
}

#[test]
fn both_writers_of_the_first_key_read_it() {
    model(3, || {
        let memtable = Arc::new(Memtable::new(&Arc::new(ChunkPool::new(0))));
        let other = memtable.clone();
        let writer = spawn(move || write_and_read(&other, 1));
        write_and_read(&memtable, 2);
        writer.join().unwrap();
        assert_eq!((memtable.entries(), memtable.start()), (1, Some(LogPosition(1))));
    });
}
