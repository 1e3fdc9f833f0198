//! The work of reading keys whose tokens are equal or adjacent.

use crate::support::{TABLES, latest, table_options};
use dunlin_storage::{Engine, EngineOptions, ReadMode};
use dunlin_testkit::fs::MemFs;
use dunlin_types::{Durability, KeyRef, Micros, RecordValue, Token};
use std::sync::Arc;

const SSTABLES: u64 = 4;
const KEYS: u64 = 1000;

/// Spreads the keys over several SSTables, and returns how many are searched to read each key and as many absent ones.
fn sstables_searched(token_of: fn(u64) -> u64) -> u64 {
    let fs = Arc::new(MemFs::new());
    let open = |secret: u64| {
        let options = EngineOptions { filter_secret: [secret as u8; 16], ..EngineOptions::default() };
        Engine::open(fs.clone(), options).expect("open")
    };
    open(0).create_table(TABLES[0], table_options(TABLES[0])).expect("create");
    let record = latest(RecordValue { written: Micros(1), expires: None, data: Some("value".into()) });
    for sstable in 0..SSTABLES {
        let engine = open(sstable);
        for n in (0..KEYS).filter(|n| n % SSTABLES == sstable) {
            let key = format!("key{n}");
            engine
                .merge(KeyRef::new(TABLES[0], Token(token_of(n)), &key), &record, Durability::Buffered)
                .expect("write");
        }
        engine.flush(None).expect("flush");
    }
    let engine = open(SSTABLES);
    for n in 0..2 * KEYS {
        let key = format!("key{n}");
        let found = engine.read(KeyRef::new(TABLES[0], Token(token_of(n)), &key), ReadMode::Blocking);
        assert_eq!(found.expect("read").record.is_some(), n < KEYS, "{key}");
    }
    engine.stats().unfiltered
}

#[test]
fn reads_search_no_more_sstables_for_keys_with_equal_or_adjacent_tokens() {
    let ordinary = sstables_searched(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    for crafted in [sstables_searched(|_| 42), sstables_searched(|n| n)] {
        assert!(crafted <= ordinary + KEYS / 5, "{crafted} SSTables searched, against {ordinary}");
    }
}
