//! Tests for prepared statements and bound values.

use super::partitions::{MIXED, clustered};
use super::*;
use dunlin_cql::parse_with_markers;
use dunlin_types::BoundValue::{self, Null, Unset};

fn session() -> SessionState {
    SessionState { protocol: ClientProtocol::Native, ..SessionState::default() }
}

fn prepared(text: &str) -> PreparedStatement {
    PreparedStatement::new(parse_with_markers(text).unwrap(), &clustered(MIXED), &session()).expect(text)
}

fn bound(text: &str, values: &[BoundValue]) -> Result<Operation, PlanError> {
    prepared(text).bind(values, &clustered(MIXED), &session(), &Meter::unlimited())
}

/// Concatenates 32-bit integers, from which lists and tuples of `int` can be built too.
fn ints(numbers: &[i32]) -> BoundValue {
    BoundValue::Value(numbers.iter().flat_map(|n| n.to_be_bytes()).collect())
}

#[test]
fn bound_values_plan_like_literals() {
    let rows = "SELECT v FROM t WHERE k = 1 AND j = 1 AND";
    for (text, value, literal) in [
        ("INSERT INTO lww (k, v) VALUES (?, 0.5)", ints(&[-1, -5]), "-5"),
        ("UPDATE lww SET v = ? WHERE k = 1", Null, "null"),
        ("UPDATE lww SET v = ? WHERE k = 1", ints(&[]), "blobAsDouble(0x)"),
        ("UPDATE lww USING TTL ? SET v = 1 WHERE k = 1", ints(&[9]), "9"),
        ("UPDATE lww USING TTL ? SET v = 1 WHERE k = 1", Null, "0"),
        ("UPDATE lww USING TTL ? SET v = 1 WHERE k = 1", Unset, "60"),
        ("BEGIN BATCH USING TIMESTAMP ? DELETE FROM lww WHERE k = 1 APPLY BATCH", ints(&[0, 7]), "7"),
        ("SELECT v FROM t WHERE k = 1 AND j IN ?", ints(&[2, 4, 9, 4, -1]), "(-1, 9)"),
        (&format!("{rows} (a, b) > ?"), ints(&[4, 1, 4, 2]), "(1, 2)"),
        (&format!("{rows} (a, b) IN ?"), ints(&[1, 16, 4, 1, 4, 2]), "((1, 2))"),
    ] {
        assert_eq!(
            bound(text, &[value]).expect(text),
            bound(&text.replace('?', literal), &[]).unwrap(),
            "{text}"
        );
    }
    let insert = bound("INSERT INTO lww (k, v) VALUES (1, ?)", &[Unset]).unwrap();
    assert_eq!(Ok(insert), bound("INSERT INTO lww (k) VALUES (1)", &[]));
}

#[test]
fn invalid_bound_values_are_rejected() {
    let long = [&[10_001][..], &[4, 1].repeat(10_001)].concat();
    for (text, value, message) in [
        ("UPDATE lww SET v = 1 WHERE k = ?", ints(&[1]), "bigint"),
        ("UPDATE lww SET v = ? WHERE k = 1", ints(&[1]), "double"),
        ("UPDATE lww SET v = 1 WHERE k = ?", Unset, "k needs a value"),
        ("UPDATE lww USING TIMESTAMP ? SET v = 1 WHERE k = 1", Null, "TIMESTAMP must be"),
        ("SELECT v FROM t LIMIT ?", Null, "LIMIT must be at least 1"),
        ("SELECT v FROM t WHERE k = 1 AND j IN ?", ints(&[2, 4, 1]), "list"),
        ("SELECT v FROM t WHERE k = 1 AND j IN ?", ints(&long), "10000"),
        ("DELETE FROM t WHERE k = 1 AND j = 1 AND (a, b) = ?", ints(&[4, 1]), "b needs a value"),
    ] {
        let error = bound(text, &[value]).expect_err(text);
        assert!(error.code == ErrorCode::Invalid && error.message.contains(message), "{text}: {error}");
    }
}

#[test]
fn markers_have_cassandras_names_types_and_partition_key_indexes() {
    let check = |text: &str, markers: &str, partition: &[usize]| {
        let prepared = prepared(text);
        let found: Vec<_> =
            prepared.markers().iter().map(|marker| format!("{} {}", marker.name, marker.ty.name())).collect();
        assert_eq!(
            (found.join(", ").as_str(), &prepared.partition_markers()[..]),
            (markers, partition),
            "{text}"
        );
    };
    check("INSERT INTO t (s, j, k) VALUES (:x, ?, ?) USING TTL ?", "x int, j int, k int, [ttl] int", &[2, 1]);
    check(
        "UPDATE kv USING CONTEXT ? SET value = ? WHERE key = ?",
        "[context] text, value text, key text",
        &[2],
    );
    check("INSERT INTO t JSON ? USING TIMESTAMP ?", "[json] text, [timestamp] bigint", &[]);
    check("SELECT * FROM t WHERE k = ? AND j IN ? AND (a, b) > ?", "k int, in(j) list, (a,b) tuple", &[]);
    check(
        "SELECT * FROM t WHERE TOKEN(k, j) > ? PER PARTITION LIMIT ? LIMIT ?",
        "partition key token bigint, [per_partition_limit] int, [limit] int",
        &[],
    );
    check(
        "BEGIN BATCH DELETE FROM kv WHERE key = ? DELETE FROM lww WHERE k = ? APPLY BATCH",
        "key text, k bigint",
        &[],
    );
}

#[test]
fn mapped_address_is_shortened_only_in_text_over_the_native_protocol() {
    let mut schema = schema();
    define(&mut schema, "CREATE TABLE visits (k inet PRIMARY KEY, v int)");
    let key_of = |protocol, statement: &str, values: &[BoundValue]| {
        let session = SessionState { protocol, ..SessionState::default() };
        let statement = parse_with_markers(statement).unwrap();
        let prepared = PreparedStatement::new(statement, &schema, &session).unwrap();
        match prepared.bind(values, &schema, &session, &Meter::unlimited()).unwrap() {
            Operation::Write(write) => write.mutation.partition.as_bytes().to_vec(),
            other => panic!("{other:?}"),
        }
    };
    let mapped = [0_u8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255, 192, 0, 2, 1];
    let value = BoundValue::Value(Bytes::copy_from_slice(&mapped));
    assert_eq!(key_of(ClientProtocol::Native, "INSERT INTO visits (k) VALUES (?)", &[value]), mapped);
    for statement in [
        "INSERT INTO visits (k) VALUES ('::ffff:192.0.2.1')",
        r#"INSERT INTO visits (k) VALUES (fromJson('"::ffff:192.0.2.1"'))"#,
        r#"INSERT INTO visits JSON '{"k": "::ffff:192.0.2.1"}'"#,
    ] {
        assert_eq!(key_of(ClientProtocol::Native, statement, &[]), mapped[12..], "{statement}");
        assert_eq!(key_of(ClientProtocol::Text, statement, &[]), mapped, "{statement}");
    }
}

#[test]
fn json_names_a_column_or_key_twice_only_over_the_native_protocol() {
    let mut schema = schema();
    define(
        &mut schema,
        "CREATE TABLE shapes (k int PRIMARY KEY, m map<int, int>, l list<frozen<map<text, int>>>)",
    );
    for insert in [
        r#"JSON '{"k": 1, "k": 2}'"#,
        r#"JSON '{"k": 1, "K": 2}'"#,
        r#"JSON '{"k": 1, "m": {"1": 1, "1": 2}}'"#,
        r#"JSON '{"k": 1, "m": {"1": 1, "01": 2}}'"#,
        r#"JSON '{"k": 1, "m": "{\"1\": 1, \"1\": 2}"}'"#,
        r#"(k, l) VALUES (1, from_json('[{"x": 1, "x": 2}]'))"#,
    ] {
        let plan = |protocol| {
            let session = SessionState { protocol, ..SessionState::default() };
            let statement = parse_with_markers(&format!("INSERT INTO shapes {insert}")).unwrap();
            PreparedStatement::new(statement, &schema, &session)?.bind(
                &[],
                &schema,
                &session,
                &Meter::unlimited(),
            )
        };
        assert!(plan(ClientProtocol::Native).is_ok(), "{insert}");
        assert!(plan(ClientProtocol::Text).unwrap_err().message.contains("twice"), "{insert}");
    }
}
