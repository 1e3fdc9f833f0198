//! Tests of the memtable.

use crate::LogPosition;
use crate::cursor::{Cursor, SeekPosition};
use crate::memtable::{ChunkPool, Memtable, MemtableCursor};
use dunlin_types::record::LwwRecord;
use dunlin_types::{HostId, Micros, Record, RecordValue, Token};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

fn record(written: u64) -> Vec<u8> {
    // Later records are sometimes longer and sometimes shorter.
    let data = vec![u8::try_from(written).unwrap(); (written * 37 % 101) as usize];
    let value = RecordValue { written: Micros(written), expires: None, data: Some(data.into()) };
    Record::Latest(LwwRecord::new(HostId([1; 16]), value)).to_bytes().into()
}

proptest! {
    #[test]
    fn memtable_matches_btree_map(writes in prop::collection::vec((0..4u64, prop::collection::vec(0..3u8, 1..3), 0..50u64), 0..120)) {
        let memtable = Arc::new(Memtable::new(&Arc::new(ChunkPool::new(0))));
        let mut expected: BTreeMap<(u64, Vec<u8>), (u64, u64)> = BTreeMap::new();
        let mut grown = 0;
        for (n, (token, key, written)) in (1..).zip(writes) {
            // Some tokens share a shard, some do not.
            let token = token << if token % 2 == 0 { 61 } else { 3 };
            let (logged, visible) = (LogPosition(n - 1), LogPosition(n));
            grown += memtable.merge(Token(token), &key, &record(written), logged, visible).unwrap();
            let held = expected.entry((token, key)).or_default();
            *held = (held.0.max(written), n);
        }
        prop_assert_eq!(memtable.entries(), expected.len() as u64);
        prop_assert_eq!(memtable.bytes(), grown);
        for expected_count in [1, 1000] {
            let from = SeekPosition::start_of(Token(0));
            let mut cursor = MemtableCursor::new(memtable.clone(), from, Token(u64::MAX), expected_count);
            for ((token, key), (written, n)) in &expected {
                prop_assert!(cursor.advance().unwrap());
                prop_assert_eq!((cursor.token(), cursor.key()), (Token(*token), &key[..]));
                prop_assert_eq!((cursor.record(), cursor.position()), (&record(*written)[..], LogPosition(*n)));
                let found = memtable.get(Token(*token), key, |record, at| (record.to_vec(), at));
                prop_assert_eq!(found, Some((record(*written), LogPosition(*n))));
            }
            prop_assert!(!cursor.advance().unwrap() && !cursor.advance().unwrap());
        }
        prop_assert_eq!(memtable.get(Token(9), b"none", |_, _| ()), None);
    }
}

#[test]
fn growing_large_record_does_not_leak_memory() {
    let memtable = Memtable::new(&Arc::new(ChunkPool::new(0)));
    let mut grown = 0;
    for written in 1..=20 {
        let record = |bytes: usize| {
            let value =
                RecordValue { written: Micros(written), expires: None, data: Some(vec![7; bytes].into()) };
            Record::Latest(LwwRecord::new(HostId([1; 16]), value)).to_bytes()
        };
        let at = LogPosition(written);
        // Other keys with the same token precede it in the list.
        grown += memtable.merge(Token(5), &[u8::try_from(written).unwrap()], &record(1), at, at).unwrap();
        let record = record(100_000 * written as usize);
        grown += memtable.merge(Token(5), b"k", &record, at, at).unwrap();
        let held = memtable.get(Token(5), b"k", |held, _| held == &record[..]);
        assert_eq!(held, Some(true));
    }
    assert!(
        memtable.bytes() == grown && grown < 3_200_000,
        "{grown} bytes used for a 2,000,000-byte record plus spare capacity"
    );
}
