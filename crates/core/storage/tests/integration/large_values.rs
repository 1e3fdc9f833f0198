//! Reads of large records, which reference their cached block.

use crate::support::{TABLES, latest, table_options};
use dunlin_storage::{Engine, EngineOptions, ReadMode};
use dunlin_testkit::fs::MemFs;
use dunlin_types::{Durability, KeyRef, Micros, RecordValue, Token};
use std::sync::Arc;

#[test]
fn large_record_references_its_block_and_a_small_neighbour_does_not() {
    let engine = Engine::open(Arc::new(MemFs::new()), EngineOptions::default()).expect("open");
    // One table is compressed, and the other is not.
    for table in TABLES {
        engine.create_table(table, table_options(table)).expect("create");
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
