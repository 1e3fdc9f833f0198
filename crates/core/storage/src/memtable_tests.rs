//! Tests of the memtable.

use crate::LogPosition;
use crate::cursor::{Cursor, SeekPosition};
use crate::memtable::{BatchCursor, ChunkPool, Memtable, MemtableCursor, MemtablePostingScan, StoredRecord};
use crate::terms::TermExtractor;
use bytes::Bytes;
use dunlin_testkit::engine::sibling;
use dunlin_types::record::raw::latest_value;
use dunlin_types::record::row::{RawRow, Row, RowCell};
use dunlin_types::record::{LwwRecord, SiblingSet};
use dunlin_types::schema::IndexId;
use dunlin_types::{CheckedRecord, HostId, Micros, Record, RecordBytes, RecordValue, Token};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

fn record(written: u64) -> Vec<u8> {
    // Later records are sometimes longer and sometimes shorter.
    let data = vec![u8::try_from(written).unwrap(); (written * 37 % 101) as usize];
    let value = RecordValue { written: Micros(written), expires: None, data: Some(data.into()) };
    Record::Latest(LwwRecord::new(HostId([1; 16]), value)).to_bytes().into()
}

fn checked(record: &[u8]) -> CheckedRecord<'_> {
    CheckedRecord::parse(record).unwrap()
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
            grown += memtable.merge(Token(token), &key, &checked(&record(written)), logged, visible, |_, _| ()).unwrap();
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
        grown += memtable
            .merge(Token(5), &[u8::try_from(written).unwrap()], &checked(&record(1)), at, at, |_, _| ())
            .unwrap();
        let record = record(100_000 * written as usize);
        grown += memtable.merge(Token(5), b"k", &checked(&record), at, at, |_, _| ()).unwrap();
        let held = memtable.get(Token(5), b"k", |held, _| held == &record[..]);
        assert_eq!(held, Some(true));
    }
    assert!(memtable.bytes() == grown && grown < 2_100_000, "{grown} bytes used for a 2,000,000-byte record");
}

/// Returns a write that adds elements to a set, after clearing it if `clears` is set.
fn set_write(written: u64, elements: std::ops::Range<u64>, clears: bool) -> Record {
    let cell = |path: Vec<u8>, written| {
        let data = (!path.is_empty()).then(Default::default);
        let value = RecordValue { written: Micros(written), expires: None, data };
        RowCell { column: 2, path: path.into(), origin: HostId([1; 16]).into(), value }
    };
    let added = elements.map(|element| cell(element.to_le_bytes().to_vec(), written));
    let row: Row = added.chain(clears.then(|| cell(Vec::new(), written - 1))).collect();
    Record::Latest(LwwRecord::from_row(&row))
}

fn merge(memtable: &Memtable, record: &Record) -> u64 {
    memtable
        .merge(Token(5), b"k", &checked(&record.to_bytes()), LogPosition(0), LogPosition(1), |_, _| ())
        .unwrap()
}

proptest! {
    #[test]
    fn operands_read_as_the_merged_row(steps in prop::collection::vec((0..20u8, 1..50u64, 0..60u64), 1..60)) {
        let memtable = Arc::new(Memtable::new(&Arc::new(ChunkPool::new(0))));
        let mut expected = set_write(25, 0..30, false);
        let mut grown = merge(&memtable, &expected);
        for (kind, written, element) in steps {
            let write = match kind {
                0 => Record::decode_slice(&record(written)).unwrap(),
                _ => set_write(written, element..element + 1, kind == 1),
            };
            grown += merge(&memtable, &write);
            expected.merge(&write);
            let latest = memtable.lock(Token(5)).unwrap().entries(Token(5)).unwrap().written_max(b"k");
            prop_assert_eq!(latest, Ok(Some(expected.written_max())));
            if kind == 2 {
                prop_assert_eq!(memtable.get(Token(5), b"k", |found, _| found.to_vec()).unwrap(), expected.to_bytes());
            }
        }
        prop_assert_eq!(memtable.bytes(), grown);
        let mut cursor = MemtableCursor::new(memtable, SeekPosition::start_of(Token(0)), Token(9), 1);
        prop_assert!(cursor.advance().unwrap());
        prop_assert_eq!(cursor.record(), expected.to_bytes());
    }
}

#[test]
fn additions_rewrite_a_constant_number_of_bytes_on_average() {
    let memtable = Memtable::new(&Arc::new(ChunkPool::new(0)));
    let (mut size, mut written, mut rewritten) = (0, 0, 0);
    for n in 1..10_000 {
        let write = set_write(n, n..n + 1, false);
        merge(&memtable, &write);
        let bytes = write.to_bytes().len();
        let now = memtable.lock(Token(5)).unwrap().entries(Token(5)).unwrap().unmerged_bytes(b"k").unwrap();
        rewritten += if now < size + bytes { now } else { 0 };
        (size, written) = (now, written + bytes);
    }
    assert!(rewritten < 2 * written, "{rewritten} bytes rewritten for {written}");
    assert!((size as u64..4 * written as u64).contains(&memtable.bytes()));
}

struct ElementIndex;

impl TermExtractor for ElementIndex {
    fn id(&self) -> IndexId {
        IndexId(1)
    }

    fn terms(&self, _: &[u8], record: &[u8], emit: &mut dyn FnMut(&[u8])) {
        let mut row = RawRow::open(latest_value(record).unwrap().unwrap()).unwrap();
        let cells = std::iter::from_fn(|| row.next_cell().unwrap());
        for cell in cells.filter(|cell| cell.value.data.is_some()) {
            emit(cell.path);
        }
    }
}

#[test]
fn index_lists_operands_and_removes_the_overwritten_elements_of_small_rows() {
    for (size, is_large) in [(50, false), (500, true)] {
        let memtable =
            Arc::new(Memtable::new(&Arc::new(ChunkPool::new(0))).successor(&[Arc::new(ElementIndex)]));
        let is_listed = |element: u64| {
            let (term, from) = (element.to_le_bytes().to_vec(), SeekPosition::start_of(Token(0)));
            BatchCursor::over(MemtablePostingScan::new(
                &memtable,
                IndexId(1),
                &(term.clone()..=term),
                from,
                Token(9),
            ))
            .advance()
            .unwrap()
        };
        merge(&memtable, &set_write(1, 0..size, false));
        merge(&memtable, &set_write(2, 600..601, false));
        assert_eq!([0, 600, 601].map(is_listed), [true, true, false]);
        merge(&memtable, &set_write(9, 601..602, true));
        assert_eq!([0, 600, 601].map(is_listed), [is_large, is_large, true]);
    }
}

#[test]
fn overwrites_of_a_collection_leave_nothing_behind() {
    let memtable = Memtable::new(&Arc::new(ChunkPool::new(0)));
    merge(&memtable, &set_write(1, 0..100, false));
    let overwrite = |n| set_write(n, n..n + 2, true);
    let grown: u64 = (2..=5000).map(|n| merge(&memtable, &overwrite(n))).sum();
    assert!(grown < 16 << 10, "{grown}");
    assert_eq!(memtable.get(Token(5), b"k", |found, _| found.to_vec()).unwrap(), overwrite(5000).to_bytes());
}

fn shared(memtable: &Memtable) -> Bytes {
    match memtable.lock(Token(5)).unwrap().entries(Token(5)).unwrap().get_stored(b"k").unwrap().0 {
        StoredRecord::Large(large) => large.bytes().clone(),
        StoredRecord::Small(_) => panic!("the record is in the arena"),
    }
}

#[test]
fn large_record_keeps_the_buffer_of_its_write() {
    let memtable = Memtable::new(&Arc::new(ChunkPool::new(0)));
    for counter in 1..=2 {
        let write = RecordBytes::from_record(&sibling(counter, counter - 1, 100_000));
        let at = LogPosition(counter);
        memtable.merge(Token(5), b"k", &write.checked().unwrap(), at, at, |_, _| ()).unwrap();
        assert_eq!(shared(&memtable).as_ptr(), write.as_slice().as_ptr());
    }
    assert!((100_000..110_000).contains(&memtable.bytes()));
}

#[test]
fn write_beside_large_siblings_seldom_rewrites_them() {
    let memtable = Memtable::new(&Arc::new(ChunkPool::new(0)));
    let size = || memtable.lock(Token(5)).unwrap().entries(Token(5)).unwrap().unmerged_bytes(b"k").unwrap();
    for counter in 1..=90 {
        merge(&memtable, &sibling(counter, 0, 10_000));
    }
    let rewrites = (91..731).filter(|counter| {
        let before = size();
        merge(&memtable, &sibling(*counter, counter - 1, 10_000));
        size() < before + 10_000
    });
    assert_eq!(rewrites.count(), 8);
    assert!(memtable.bytes() < 4_000_000, "{}", memtable.bytes());
}

proptest! {
    #[test]
    fn large_siblings_read_as_their_merge(
        steps in prop::collection::vec((1..200u64, 0..200u64, 0..10u8), 1..200),
    ) {
        let memtable = Memtable::new(&Arc::new(ChunkPool::new(0)));
        let mut expected = Record::Siblings(SiblingSet::default());
        let mut grown = 0;
        for (counter, replaced, kind) in steps {
            let write = sibling(counter, replaced % counter, [10, 3000, 20_000][counter as usize % 3]);
            grown += merge(&memtable, &write);
            expected.merge(&write);
            if kind == 0 {
                prop_assert!(memtable.get(Token(5), b"k", |found, _| found == expected.to_bytes()).unwrap());
            }
        }
        prop_assert!(memtable.get(Token(5), b"k", |found, _| found == expected.to_bytes()).unwrap());
        prop_assert_eq!(memtable.bytes(), grown);
    }
}
