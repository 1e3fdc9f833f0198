//! Tests that the APIs for encoded records read and write the same data as those for decoded records.

use crate::support::{EngineDriver, TABLES, key, latest, tiny};
use bytes::Bytes;
use dunlin_storage::{EngineError, ReadMode};
use dunlin_testkit::engine::{EngineExt, RangeDigest};
use dunlin_types::record::SiblingSet;
use dunlin_types::{
    Actor, CheckedRecord, Context, Durability, Generation, HostId, KeyRef, Micros, Record, RecordValue,
    Token, TokenRange,
};
use std::ops::ControlFlow;

fn value(written: u64) -> RecordValue {
    RecordValue {
        written: Micros(written),
        expires: None,
        data: Some(Bytes::from(vec![b'x'; written as usize % 50])),
    }
}

fn siblings(counter: u64) -> Record {
    let mut set = SiblingSet::default();
    let actor = Actor { host: HostId([1; 16]), generation: Generation(1) };
    set.write(&Context::new(), actor, counter, value(counter));
    Record::Siblings(set)
}

#[test]
fn encoded_and_decoded_apis_agree() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.start().expect("open");
    let engine = driver.engine();
    for n in 0..60u64 {
        let (token, key) = key(n % 20);
        let (one, other) = (latest(value(n)), siblings(n + 1));
        engine
            .lock(token)
            .merge(
                TABLES[0],
                key.as_bytes(),
                &CheckedRecord::parse(&one.to_bytes()).expect("a record"),
                Durability::Synced,
            )
            .expect("write");
        engine.merge(KeyRef::new(TABLES[1], token, &key), &other, Durability::Synced).expect("write");
        if n % 25 == 24 {
            engine.flush(None).expect("flush");
        }
    }
    for n in 0..25 {
        let (token, key) = key(n);
        for table in TABLES {
            let found = engine.get(KeyRef::new(table, token, &key)).expect("get");
            let bytes =
                engine.read(KeyRef::new(table, token, key.as_bytes()), ReadMode::Blocking).expect("get");
            assert_eq!(bytes.record.as_ref().map(|_| bytes.visible_at), found.as_ref().map(|f| f.visible_at));
            assert_eq!(bytes.record, found.map(|f| f.record.to_bytes()), "{n}");
        }
    }
    for table in TABLES {
        let (scanned, _) =
            engine.scan(table, TokenRange::ALL, None, 100, usize::MAX, ReadMode::Blocking).expect("scan");
        let mut visited = Vec::new();
        let visitor = |token: Token, key: &[u8], record: &[u8]| {
            visited.push((token, key.to_vec(), record.to_vec()));
            if visited.len() == 15 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        engine.visit(table, TokenRange::ALL, visitor).expect("visit");
        let expected = scanned.entries.iter().take(15);
        let expected = expected.map(|e| {
            (e.token, e.key.as_bytes().to_vec(), e.record.decode().expect("a record").to_bytes().to_vec())
        });
        assert_eq!(visited, expected.collect::<Vec<_>>());
    }
}

#[test]
fn malformed_key_or_record_is_rejected() {
    let mut driver = EngineDriver::new(2, tiny());
    driver.start().expect("open");
    let engine = driver.engine();
    let good = siblings(3).to_bytes();
    let put = |key: &[u8], record: &[u8]| {
        engine.lock(Token(5)).merge(
            TABLES[1],
            key,
            &CheckedRecord::parse(record).expect("a record"),
            Durability::Synced,
        )
    };
    for cut in 0..good.len() {
        assert!(CheckedRecord::parse(&good[..cut]).is_err(), "{cut}");
    }
    assert!(matches!(put(b"", &good), Err(EngineError::Malformed { .. })));
    assert!(matches!(put(&[7; 70_000], &good), Err(EngineError::Malformed { .. })));
    let stored =
        || engine.read(KeyRef::new(TABLES[1], Token(5), b"key"), ReadMode::Blocking).expect("read").record;
    assert_eq!(stored(), None);
    put(b"key", &good).expect("a record");
    assert_eq!(stored(), Some(good));
}

#[test]
fn digest_depends_on_content_not_on_storage_layout() {
    let mut driver = EngineDriver::new(3, tiny());
    driver.start().expect("open");
    let engine = driver.engine();
    let digest = |range| engine.digest(TABLES[0], range).expect("digest");
    let empty: RangeDigest = digest(TokenRange::ALL);
    assert_eq!((empty.entries, empty.bytes), (0, 0));
    for n in 0..40 {
        let (token, key) = key(n);
        engine
            .merge(KeyRef::new(TABLES[0], token, &key), &latest(value(n + 1)), Durability::Synced)
            .expect("write");
        if n % 10 == 9 {
            engine.flush(None).expect("flush");
        }
    }
    let before = digest(TokenRange::ALL);
    assert_eq!(before.entries, 40);
    let middle = Token(u64::MAX / 2);
    let (low, high) = (
        TokenRange { first: Token(0), last: middle },
        TokenRange { first: Token(middle.0 + 1), last: Token(u64::MAX) },
    );
    assert_eq!(digest(low).entries + digest(high).entries, 40);
    assert_eq!(digest(low).bytes + digest(high).bytes, before.bytes);
    engine.compact(None).expect("compact");
    assert_eq!(digest(TokenRange::ALL), before);
    let (token, key) = key(7);
    engine
        .merge(KeyRef::new(TABLES[0], token, &key), &latest(value(3)), Durability::Synced)
        .expect("an older write");
    assert_eq!(digest(TokenRange::ALL), before);
    engine.merge(KeyRef::new(TABLES[0], token, &key), &latest(value(99)), Durability::Synced).expect("write");
    let after = digest(TokenRange::ALL);
    assert!(after.entries == 40 && after.digest != before.digest);
}
