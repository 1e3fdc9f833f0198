//! Tests for function calls in place of literals.

use super::*;
use crate::value::value_text;
use dunlin_types::MonoTime;
use dunlin_types::runtime::{Clock, Rng};
use dunlin_types::schema::ColumnType;
use std::sync::atomic::{AtomicU64, Ordering};

/// Fake clock starting at noon on 2026-12-24, and a counter in place of random numbers.
struct FakeSources(AtomicU64);

impl Clock for FakeSources {
    fn mono(&self) -> MonoTime {
        MonoTime(0)
    }

    fn wall(&self) -> Micros {
        // Each clock read advances the time by one second.
        Micros(1_798_113_600_123_456 + self.random() * 1_000_000)
    }
}

impl Rng for FakeSources {
    fn random(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

fn with_sources(statement: &str) -> Result<Vec<Bytes>, String> {
    let mut schema = schema();
    for value_type in ColumnType::SCALARS.iter().take(18).map(|ty| ty.name()) {
        define(
            &mut schema,
            &format!("CREATE TABLE of_{value_type} (k {value_type} PRIMARY KEY, v {value_type})"),
        );
    }
    let fixed = Arc::new(FakeSources(AtomicU64::new(0)));
    let session = SessionState {
        sources: Some(FunctionSources::from_parts(fixed.clone(), fixed)),
        ..SessionState::default()
    };
    match plan(parse(statement).unwrap(), &schema, &session) {
        Ok(Operation::Write(write)) => Ok(vec![write.key.bytes().clone(), write.value.unwrap()]),
        Ok(Operation::Batch(writes)) => Ok(writes.into_iter().filter_map(|write| write.value).collect()),
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(error.message),
    }
}

#[test]
fn functions_can_replace_literals() {
    let check = |value_type: ColumnType, function: &str, expected: &str| {
        let name = value_type.name();
        let written = format!("INSERT INTO of_{name} (k, v) VALUES ({function}, {function})");
        let values = with_sources(&written).unwrap_or_else(|e| panic!("{written}: {e}"));
        assert_eq!(&*value_text(&value_type, &values[1]), expected, "{written}");
    };
    check(ColumnType::Timestamp, "currentTimestamp()", "2026-12-24T12:00:00.123Z");
    check(ColumnType::Timestamp, "toTimestamp(now())", "2026-12-24T12:00:00.123Z");
    check(ColumnType::Timestamp, "to_timestamp(current_date())", "2026-12-24T00:00:00.000Z");
    check(ColumnType::Timestamp, "dateOf(50554d6e-29bb-11e5-b345-feff819cdc9f)", "2015-07-14T00:00:18.805Z");
    check(
        ColumnType::Timestamp,
        "toTimestamp(13814000-1dd2-11b2-8000-000000000000)",
        "1970-01-01T00:00:00.000Z",
    );
    check(ColumnType::Date, "CURRENTDATE()", "2026-12-24");
    check(ColumnType::Date, "toDate('1969-12-31 23:00')", "1969-12-31");
    check(ColumnType::Time, "currentTime()", "12:00:00.123456");
    check(ColumnType::Bigint, "toUnixTimestamp(now())", "1798113600123");
    check(ColumnType::Blob, "textAsBlob('it''s')", "0x69742773");
    check(ColumnType::Blob, "int_as_blob(-2)", "0xfffffffe");
    check(ColumnType::Text, "blobAsText(0x6974)", "it");
    check(ColumnType::Text, "blobAsVarchar(textAsBlob('a'))", "a");
}

#[test]
fn calls_in_one_statement_share_a_time_but_get_distinct_uuids() {
    let ids = "BEGIN BATCH INSERT INTO of_uuid (k, v) VALUES (uuid(), uuid()); \
               INSERT INTO of_uuid (k, v) VALUES (uuid(), uuid()); INSERT INTO of_uuid (k, v) VALUES (now(), now()); \
               INSERT INTO of_timeuuid (k, v) VALUES (now(), now()); APPLY BATCH";
    let ids = with_sources(ids).unwrap();
    let ids: Vec<_> = ids.iter().map(|id| uuid::Uuid::from_slice(id).unwrap()).collect();
    assert_eq!(ids.iter().map(uuid::Uuid::get_version_num).collect::<Vec<_>>(), [4, 4, 1, 1]);
    assert!(ids[0] != ids[1] && ids[2] != ids[3]);
    assert_eq!(ids[2].get_timestamp().unwrap().to_unix(), ids[3].get_timestamp().unwrap().to_unix());
    assert_eq!(ids[3].get_node_id().unwrap()[0] & 1, 1, "a random node id must have the multicast bit set");
}

#[test]
fn type_mismatch_suggests_a_conversion_function() {
    let check = |value_type: &str, function: &str, message: &str| {
        let statement = format!("UPDATE of_{value_type} SET v = {function} WHERE k = {function}");
        assert_eq!(
            with_sources(&statement).unwrap_err(),
            format!("invalid value for key column k of type {value_type}: {message}")
        );
    };
    check("timestamp", "now()", "now() returns type timeuuid; use toTimestamp(now())");
    check("text", "0x61", "expected a string such as 'abc', found a blob");
    check("text", "textAsBlob('a')", "textAsBlob('a') returns type blob; use blobAsText(textAsBlob('a'))");
    check("int", "uuid()", "uuid() returns type uuid");
    check("int", "blobAsInt(0x00)", "the 1-byte blob passed to blobAsInt is not a valid int");
    check(
        "timestamp",
        "toTimestamp(uuid())",
        "toTimestamp takes a timeuuid, a timestamp or a date, not a uuid",
    );
    let request = "USING REQUEST '00000000-0000-0000-0000-000000000001'";
    let written =
        |key: &str| format!("INSERT INTO of_timestamp (k, v) VALUES ({key}, currentTimestamp()) {request}");
    assert_eq!(
        with_sources(&written("toTimestamp(now())")).unwrap_err(),
        "REQUEST deduplicates retries only if the key is the same, but toTimestamp(now()) returns a \
         different key each time: use a literal key"
    );
    assert!(with_sources(&written("toTimestamp('2026-12-24')")).is_ok());
    check_invalid(
        "SELECT * FROM fast.\"Blobs\" WHERE k = uuid()",
        "invalid value for key column k of type uuid: uuid() can only be evaluated on a node",
    );
}
