mod bound;
mod cache;
mod cassandra_6;
mod definitions;
mod described;
mod index_queries;
mod partitions;
mod patterns;
mod roles;
mod watch;

use super::*;
use crate::operation::{Partitions, SchemaChange, SelectOperation, WriteOperation};
use crate::schema::describe;
use bytes::Bytes;
use dunlin_cql::parse;
use dunlin_types::mutation::{Change, ChangeKind, Mutation};
use dunlin_types::schema::{Compaction, TableDef};
use dunlin_types::{Consistency, Durability, ErrorCode, HostId, Key, Micros, TableId, Token, TokenRange};
use std::sync::Arc;
use std::time::Duration;

fn define(schema: &mut Schema, statement: &str) {
    let stamp = (Micros(schema.stamp_max().0 + 1), HostId([1; 16]));
    match plan(parse(statement).unwrap(), schema, &SessionState::default()).unwrap() {
        Operation::Nothing => {}
        Operation::SchemaIfNeeded(change) if schema_has(schema, &change) => {}
        Operation::Schema(
            SchemaChange::CreateKeyspace(def) | SchemaChange::AlterKeyspace { to: def, .. },
        )
        | Operation::SchemaIfNeeded(SchemaChange::CreateKeyspace(def)) => {
            schema.set_keyspace(&def.name.clone(), stamp, Some(def));
        }
        Operation::Schema(SchemaChange::CreateTable(mut def))
        | Operation::SchemaIfNeeded(SchemaChange::CreateTable(mut def)) => {
            def.id = TableId(stamp.0.0);
            schema.set_table(&def.keyspace.clone(), &def.name.clone(), stamp, Some(def));
        }
        Operation::Schema(SchemaChange::AlterTable { to: def, .. }) => {
            schema.set_table(&def.keyspace.clone(), &def.name.clone(), stamp, Some(def));
        }
        other => panic!("not a definition: {other:?}"),
    }
}

fn schema_has(schema: &Schema, change: &SchemaChange) -> bool {
    match change {
        SchemaChange::CreateKeyspace(def) => schema.keyspace(&def.name).is_some(),
        SchemaChange::CreateTable(def) => schema.table(&def.keyspace, &def.name).is_some(),
        _ => false,
    }
}

fn schema() -> Schema {
    let mut schema = Schema::default();
    for statement in [
        "CREATE KEYSPACE dunlin WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
        "CREATE TABLE dunlin.kv (key text PRIMARY KEY, value text)",
        "CREATE TABLE lww (k bigint PRIMARY KEY, v double) WITH conflicts = 'last_write_wins' AND default_time_to_live = 60",
        "CREATE KEYSPACE fast WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1} AND durable_writes = false",
        "CREATE TABLE fast.\"Blobs\" (v blob, k uuid, PRIMARY KEY (k))",
    ] {
        define(&mut schema, statement);
    }
    schema
}

fn planned(statement: &str) -> Result<Operation, PlanError> {
    plan(parse(statement).unwrap_or_else(|e| panic!("{statement}: {e}")), &schema(), &SessionState::default())
}

fn check_invalid(statement: &str, message: &str) {
    match planned(statement) {
        Err(PlanError { code: ErrorCode::Invalid, message: found }) => {
            assert_eq!(found, message, "{statement}")
        }
        other => panic!("{statement}: {other:?}"),
    }
}

fn kv() -> Arc<TableDef> {
    schema().shared_table("dunlin", "kv").unwrap().clone()
}

fn key(text: &str) -> Key {
    Key::new(text.to_owned()).unwrap()
}

#[test]
fn writes_take_their_defaults_from_session_table_and_keyspace() {
    let mutation = |kind: ChangeKind, ttl_s| Mutation {
        partition: key("alice"),
        changes: [Change { ttl_s, ..kind.into() }].into(),
    };
    let cells = [(0, Some(Bytes::new())), (1, Some(Bytes::from_static(b"3 apples")))];
    let write =
        |cells: &[_]| ChangeKind::Write { row: Bytes::new(), cells: cells.into(), elements: Vec::new() };
    let expected = WriteOperation {
        lists: Vec::new(),
        cas: None,
        table: kv(),
        mutation: mutation(write(&cells), 0),
        contexts: Vec::new(),
        request: None,
        has_generated_key: false,
        generated: Default::default(),
        stamp: None,
        consistency: Consistency::Quorum,
        timeout: None,
        is_strict: false,
        durability: Durability::Synced,
    };
    for statement in [
        "INSERT INTO kv (key, value) VALUES ('alice', '3 apples')",
        "INSERT INTO dunlin.kv (value, key) VALUES ($$3 apples$$, 'alice');",
    ] {
        assert_eq!(planned(statement), Ok(Operation::Write(expected.clone())), "{statement}");
    }
    let update = WriteOperation { mutation: mutation(write(&cells[1..]), 0), ..expected.clone() };
    assert_eq!(planned("update KV set VALUE = '3 apples' where Key = 'alice'"), Ok(Operation::Write(update)));
    let delete = WriteOperation {
        mutation: mutation(ChangeKind::DeleteRow { row: Bytes::new() }, 0),
        ..expected.clone()
    };
    assert_eq!(planned("DELETE FROM kv WHERE key = 'alice'"), Ok(Operation::Write(delete)));
    let full = WriteOperation {
        mutation: mutation(write(&cells), 9),
        contexts: vec![(0, "AQ".into())],
        request: Some(uuid::Uuid::from_u128(1)),
        consistency: Consistency::All,
        timeout: Some(Duration::from_millis(500)),
        durability: Durability::Buffered,
        ..expected
    };
    let statement = "INSERT INTO kv (key, value) VALUES ('alice', '3 apples') USING CONSISTENCY all AND TTL 9 AND \
                     CONTEXT 'AQ' AND TIMEOUT 500ms AND DURABILITY buffered AND REQUEST \
                     '00000000-0000-0000-0000-000000000001'";
    assert_eq!(planned(statement), Ok(Operation::Write(full)));

    let Ok(Operation::Write(write)) = planned("INSERT INTO lww (k, v) VALUES (1, 2) USING TIMESTAMP 5")
    else {
        panic!()
    };
    assert_eq!((write.mutation.changes[0].ttl_s, write.mutation.changes[0].timestamp), (60, Some(Micros(5))));
    let Ok(Operation::Write(write)) = planned("INSERT INTO lww (k, v) VALUES (1, 2) USING TTL 0") else {
        panic!()
    };
    assert_eq!(write.mutation.changes[0].ttl_s, 0);
    let id = "550e8400-e29b-41d4-a716-446655440000";
    let statement = format!("INSERT INTO fast.\"Blobs\" (k, v) VALUES ({id}, 0x00)");
    let Ok(Operation::Write(write)) = planned(&statement) else { panic!() };
    assert_eq!(write.durability, Durability::Buffered);
}

#[test]
fn reads_by_key_are_planned() {
    let select = |statement| match planned(statement) {
        Ok(Operation::Select(select)) => select,
        other => panic!("{statement}: {other:?}"),
    };
    let one = select("SELECT * FROM kv WHERE key = 'a' USING CONSISTENCY ONE AND AFTER 'x'");
    assert_eq!((one.single_partition(), one.is_single_row), (Some(&key("a")), true));
    assert_eq!((one.consistency, one.after.as_deref()), (Consistency::One, Some("x")));
    let many = select("SELECT * FROM kv WHERE key IN ('b', 'a', 'b') LIMIT 1 ALLOW FILTERING");
    assert_eq!(many.partitions.keys(), [key("a"), key("b")]);
    assert_eq!((many.limit, many.is_single_row, many.consistency), (Some(1), false, Consistency::Quorum));
    let explain = Operation::Explain { table: kv(), key: key("a"), consistency: Consistency::Quorum };
    assert_eq!(planned("EXPLAIN SELECT * FROM kv WHERE key = 'a'"), Ok(explain));
}

#[test]
fn token_conditions_become_token_ranges() {
    let check = |condition: &str, expected: Option<(i64, i64)>| {
        let statement = format!("SELECT COUNT(*) FROM kv {condition} USING PAGE 'p'");
        let Ok(Operation::Select(SelectOperation {
            partitions: Partitions::Tokens(bounds),
            page_rows: Some(1000),
            page: Some(_),
            projection,
            ..
        })) = planned(&statement)
        else {
            panic!("{statement}")
        };
        let range = bounds.range.map(|range| (range.first.signed(), range.last.signed()));
        assert_eq!((range, projection.is_aggregate()), (expected, true), "{statement}");
    };
    check("WHERE TOKEN(key) = 5", Some((5, 5)));
    check("", Some((i64::MIN, i64::MAX)));
    check("WHERE TOKEN(key) > 5", Some((6, i64::MAX)));
    check("WHERE TOKEN(key) > 5 AND TOKEN(key) <= 9", Some((6, 9)));
    check("WHERE TOKEN(key) >= 5 AND TOKEN(key) < 9", Some((5, 8)));
    check("WHERE TOKEN(key) > 9223372036854775806", Some((i64::MAX, i64::MAX)));
    check("WHERE TOKEN(key) > 9223372036854775807", None);
    check("WHERE TOKEN(key) < -9223372036854775808", Some((i64::MIN, i64::MAX)));
    check("WHERE TOKEN(key) > 5 AND TOKEN(key) <= -9223372036854775808", Some((6, i64::MAX)));
    check("WHERE TOKEN(key) < -9223372036854775807", Some((i64::MIN, i64::MIN)));
    check("WHERE TOKEN(key) <= -1", Some((i64::MIN, -1)));
    check("WHERE TOKEN(key) > 9 AND TOKEN(key) < 9", None);
    assert!(planned("SELECT * FROM kv WHERE TOKEN(key) > 9223372036854775808").is_err());
}

#[test]
#[allow(clippy::too_many_lines, reason = "a list of cases")]
fn invalid_statements_get_descriptive_errors() {
    check_invalid("SELECT * FROM vk", "table vk does not exist in keyspace dunlin; did you mean kv?");
    check_invalid("SELECT * FROM other", "table other does not exist in keyspace dunlin; available: kv, lww");
    check_invalid("SELECT * FROM dunlim.kv", "keyspace dunlim does not exist; did you mean dunlin?");
    check_invalid(
        "SELECT * FROM fast.blobs",
        "table blobs does not exist in keyspace fast; did you mean \"Blobs\"?",
    );
    check_invalid("USE nowhere_near", "Keyspace 'nowhere_near' does not exist; available: dunlin, fast");
    check_invalid(
        "SELECT val FROM kv",
        "Undefined column name val in table dunlin.kv; available: key, value",
    );
    check_invalid(
        "SELECT * FROM kv WHERE value = 'x'",
        "value is not part of the primary key (key); the query may read far more rows than it returns: \
         to run it anyway, use ALLOW FILTERING",
    );
    check_invalid(
        "UPDATE kv SET key = 'x' WHERE key = 'y'",
        "key is part of the primary key, so it cannot be set or deleted",
    );
    check_invalid(
        "INSERT INTO kv (value) VALUES ('x')",
        "Some partition key parts are missing: key; INSERT must include the whole key",
    );
    check_invalid("INSERT INTO kv (key, value) VALUES ('x')", "INSERT lists 2 columns but 1 value");
    check_invalid("INSERT INTO kv (key, key) VALUES ('x', 'y')", "column key is specified more than once");
    check_invalid(
        "INSERT INTO kv (key, value) VALUES (null, 'x')",
        "key column key needs a value: it cannot be null or unset",
    );
    check_invalid(
        "INSERT INTO kv (key, value) VALUES ('x', 5)",
        "invalid value for value of type text: expected a string such as 'abc', found an integer 5",
    );
    check_invalid(
        "SELECT * FROM lww WHERE k = 'x'",
        "invalid value for k of type bigint: expected an integer such as 42, found a string",
    );
    check_invalid("SELECT * FROM kv WHERE key = ''", "key length must be 1 to 65535 bytes, got 0");
    check_invalid(
        "INSERT INTO kv (key, value) VALUES ('x', 'y') USING TIMESTAMP 1",
        "TIMESTAMP requires a last_write_wins table, but kv keeps siblings: use CONTEXT, or create the table \
         WITH conflicts = 'last_write_wins'",
    );
    let lww = "CONTEXT and AFTER require a siblings table, but lww uses last_write_wins";
    check_invalid("DELETE FROM lww USING CONTEXT 'x' WHERE k = 1", lww);
    check_invalid("SELECT * FROM lww WHERE k = 1 USING AFTER 'x'", lww);
    check_invalid(
        "DELETE FROM lww WHERE k = 1 IF CONTEXT != 'x'",
        "IF CONTEXT tests the whole row: compare it with =, and add no other condition",
    );
    check_invalid(
        "SELECT * FROM kv USING CONSISTENCY ANY",
        "consistency level ANY applies only to writes; the lowest level for reads is ONE",
    );
    check_invalid("SELECT * FROM kv USING TTL 5", "TTL applies only to writes, not to SELECT");
    check_invalid(
        "SELECT * FROM kv USING AFTER 'x'",
        "AFTER requires a single-key read: restrict every primary key column with =",
    );
    check_invalid("SELECT * FROM kv LIMIT 0", "LIMIT must be at least 1 and at most 2147483647");
    check_invalid(
        "SELECT * FROM kv WHERE key = 'a' USING TIMEOUT 0ms",
        "TIMEOUT must be greater than 0 and at most 120 s",
    );
    check_invalid("EXPLAIN SELECT * FROM kv", "EXPLAIN requires a single-key read: WHERE k = key");
    check_invalid(
        "CREATE TABLE t (k integer PRIMARY KEY, v text)",
        "Unknown type dunlin.integer; did you mean int?",
    );
    check_invalid(
        "CREATE TABLE t (k text PRIMARY KEY, v map<text, list<text>>)",
        "a collection or user type inside a collection must be frozen: use frozen<list<text>>",
    );
    check_invalid(
        "INSERT INTO lww (k, v) VALUES (1, 1e999)",
        "invalid value for v of type double: 1e999 is too large for a double",
    );
    check_invalid(
        "ALTER TABLE kv WITH conflicts = 'last_write_wins'",
        "the conflicts option cannot be changed after a table is created",
    );
    check_invalid(
        "TRUNCATE system.local",
        "system keyspace is not user-modifiable: its tables are read-only",
    );
    check_invalid(
        "BEGIN BATCH DELETE FROM kv WHERE key = 'a'; DELETE FROM kv WHERE k = 'b'; APPLY BATCH",
        "statement 2 of the batch: Undefined column name k in table dunlin.kv; available: key, value",
    );
}

#[test]
fn oversized_keys_and_values_are_rejected() {
    let session = SessionState { value_bytes_max: 8, ..SessionState::default() };
    let check = |statement: &str, message: Option<&str>| {
        let planned = plan(parse(statement).unwrap(), &schema(), &session);
        match (planned, message) {
            (Ok(_), None) => {}
            (Err(error), Some(message)) => {
                assert_eq!((error.code, error.message.as_str()), (ErrorCode::TooLarge, message));
            }
            (other, _) => panic!("{statement}: {other:?}"),
        }
    };
    let id = "550e8400-e29b-41d4-a716-446655440000";
    let text = "value too large: 9 bytes, the maximum is 8";
    check("INSERT INTO kv (key, value) VALUES ('a', '12345678')", None);
    check("INSERT INTO kv (key, value) VALUES ('a', '123456789')", Some(text));
    check("INSERT INTO kv (key, value) VALUES ('a', '1234567é')", Some(text));
    check("UPDATE kv SET value = $$123456789$$ WHERE key = 'a'", Some(text));
    check(&format!("INSERT INTO fast.\"Blobs\" (k, v) VALUES ({id}, 0x{})", "ab".repeat(8)), None);
    check(&format!("UPDATE fast.\"Blobs\" SET v = 0x{} WHERE k = {id}", "ab".repeat(9)), Some(text));
    check("INSERT INTO lww (k, v) VALUES (1, 1.5)", None);
    check(
        "BEGIN BATCH DELETE FROM kv WHERE key = 'a'; INSERT INTO kv (key, value) VALUES ('b', '123456789'); APPLY BATCH",
        Some(&format!("statement 2 of the batch: {text}")),
    );
    let long = "k".repeat(65_536);
    let key = "key length must be 1 to 65535 bytes, got 65536";
    check(&format!("SELECT * FROM kv WHERE key = '{}'", &long[1..]), None);
    check(&format!("SELECT * FROM kv WHERE key = '{long}'"), Some(key));
    check(&format!("SELECT * FROM kv WHERE key IN ('a', '{long}')"), Some(key));
    check(&format!("INSERT INTO kv (key, value) VALUES ('{long}', 'x')"), Some(key));
    check(&format!("UPDATE kv SET value = 'x' WHERE key = '{long}'"), Some(key));
    check(&format!("DELETE FROM kv WHERE key = '{long}'"), Some(key));
    check(
        &format!("BEGIN BATCH DELETE FROM kv WHERE key = '{long}'; APPLY BATCH"),
        Some(&format!("statement 1 of the batch: {key}")),
    );
}

/// Tests each limit in [`dunlin_cql::limits`] at its last valid and first invalid value.
#[test]
fn every_language_limit_is_enforced() {
    fn parse_and_plan(statement: &str) -> Result<(), String> {
        let parsed = parse(statement).map_err(|error| error.message)?;
        let planned = plan(parsed, &schema(), &SessionState::default());
        planned.map(|_| ()).map_err(|error| error.message)
    }
    fn check(max: usize, message: &str, statement: impl Fn(usize) -> String) {
        let good = parse_and_plan(&statement(max));
        assert_eq!(good.as_ref().err().filter(|e| e.contains(message)), None, "{message}");
        let bad = parse_and_plan(&statement(max + 1)).unwrap_err();
        assert!(bad.contains(message), "{bad:?} does not contain {message:?}");
    }
    let many = |n: usize, text: &str| vec![text; n].join(", ");
    check(64, "more than 64 options", |n| {
        format!("ALTER TABLE kv WITH {}", vec!["comment = 'x'"; n].join(" AND "))
    });
    check(64, "more than 64 entries", |n| {
        format!("ALTER KEYSPACE fast WITH replication = {{{}}}", many(n, "'class': 'x'"))
    });
    check(4097, "more than 4097 column", |n| format!("CREATE TABLE t ({})", many(n, "k text")));
    check(4096, "more than 4096 columns", |n| format!("INSERT INTO kv ({}) VALUES ('a')", many(n, "key")));
    check(4096, "more than 4096 values", |n| format!("INSERT INTO kv (key) VALUES ({})", many(n, "'a'")));
    check(4096, "more than 4096 items", |n| format!("SELECT {} FROM kv", many(n, "key")));
    check(32, "nested too deeply", |n| format!("CREATE TABLE t (k {}text)", "list<".repeat(n)));
    check(222, "1 to 222 letters", |n| {
        format!("CREATE TABLE {} (k text PRIMARY KEY, v text)", "t".repeat(n))
    });
    check(48, "1 to 48 letters", |n| {
        format!(
            "CREATE KEYSPACE {} WITH replication = {{'class': 'SimpleStrategy', 'replication_factor': 1}}",
            "k".repeat(n)
        )
    });
    check(255, "at most 255 bytes", |n| {
        format!("CREATE TABLE t ({} text PRIMARY KEY, v text)", "c".repeat(n))
    });
    check(16, "between 0 and 16", |n| {
        format!("ALTER KEYSPACE fast WITH replication = {{'class': 'NetworkTopologyStrategy', 'a': {n}}}")
    });
    check(16, "at most 32 replicas", |n| {
        format!("ALTER KEYSPACE fast WITH replication = {{'class': 'NetworkTopologyStrategy', 'a': 15, 'b': {}, 'c': 1}}", n.min(16))
            .replace("'c': 1", if n > 16 { "'c': 2" } else { "'c': 1" })
    });
    check(4096, "at most 4096 bytes", |n| format!("ALTER TABLE kv WITH comment = '{}'", "c".repeat(n)));
    check(630_720_000, "TTL must be between 0", |n| {
        format!("UPDATE kv USING TTL {n} SET value = 'x' WHERE key = 'a'")
    });
    check(630_720_000, "number from 0 to", |n| format!("ALTER TABLE kv WITH default_time_to_live = {n}"));
    check(120, "at most 120 s", |n| format!("SELECT * FROM kv USING TIMEOUT {n}s"));
    check(100_000, "between 1 and 100000 rows", |n| format!("PAGING {n}"));
    check(256 << 10, "longer than", |n| {
        format!("DELETE FROM kv USING CONTEXT '{}' WHERE key = 'a'", "x".repeat(n))
    });
    check(10_000, "more than 10000 keys", |n| format!("SELECT * FROM kv WHERE key IN ({})", many(n, "'a'")));
    check(10_000, "more than 10000 statements", |n| {
        format!("BEGIN BATCH {} APPLY BATCH", "DELETE FROM kv WHERE key = 'a'; ".repeat(n))
    });
}

#[test]
fn existing_and_missing_definitions_are_handled() {
    let statement = "CREATE TABLE IF NOT EXISTS kv (key text PRIMARY KEY, value text)";
    assert!(matches!(planned(statement), Ok(Operation::SchemaIfNeeded(SchemaChange::CreateTable(_)))));
    assert_eq!(planned("DROP TABLE IF EXISTS nothing"), Ok(Operation::Nothing));
    assert_eq!(planned("DROP KEYSPACE IF EXISTS nothing"), Ok(Operation::Nothing));
    let error = planned("CREATE TABLE kv (key text PRIMARY KEY, value text)").unwrap_err();
    assert_eq!(error.code, ErrorCode::AlreadyExists);
    assert!(error.message.contains("existing table \"kv\" to keyspace \"dunlin\""), "{error}");
    assert_eq!(planned("DROP TABLE kv"), Ok(Operation::Schema(SchemaChange::DropTable(kv()))));
    assert_eq!(planned("TRUNCATE TABLE kv"), Ok(Operation::Schema(SchemaChange::Truncate(kv()))));
    let if_exists = Operation::SchemaIfNeeded(SchemaChange::DropTable(kv()));
    assert_eq!(planned("DROP TABLE IF EXISTS kv"), Ok(if_exists));
}

#[test]
fn existing_table_is_compared_with_the_requested_one() {
    let requested = |statement: &str| match planned(statement) {
        Ok(Operation::SchemaIfNeeded(SchemaChange::CreateTable(def))) => def,
        other => panic!("{statement}: {other:?}"),
    };
    let same =
        requested("CREATE TABLE IF NOT EXISTS kv (key text PRIMARY KEY, value text) WITH comment = 'x'");
    assert_eq!(describe::table_differences(&kv(), &same), [""; 0]);
    let other = requested(
        "CREATE TABLE IF NOT EXISTS kv (key text PRIMARY KEY, \"V\" bigint) WITH default_time_to_live = 60",
    );
    assert_eq!(
        describe::table_differences(&kv(), &other),
        ["its value column list is (value text), not (\"V\" bigint)", "default_time_to_live is 0, not 60"]
    );
}

#[test]
fn compaction_can_be_set_and_altered() {
    let check = |statement: &str, expected: Compaction| match planned(statement) {
        Ok(Operation::Schema(SchemaChange::CreateTable(def) | SchemaChange::AlterTable { to: def, .. })) => {
            assert_eq!(def.compaction, expected, "{statement}");
        }
        other => panic!("{statement}: {other:?}"),
    };
    check("CREATE TABLE t (k text PRIMARY KEY, v text)", Compaction::Leveled);
    check("CREATE TABLE t (k text PRIMARY KEY, v text) WITH compaction = 'tiered'", Compaction::Tiered);
    check("ALTER TABLE kv WITH compaction = 'tiered'", Compaction::Tiered);
    check("ALTER TABLE kv WITH compaction = {'class': 'SizeTieredCompactionStrategy'}", Compaction::Tiered);
    check("ALTER TABLE kv WITH compaction = {'class': 'LeveledCompactionStrategy'}", Compaction::Leveled);
}

#[test]
fn batch_options_are_defaults_for_its_statements() {
    let statement = "BEGIN BATCH USING CONSISTENCY ONE AND TTL 5; INSERT INTO kv (key, value) VALUES ('a', 'b') USING TTL 6; \
                     UPDATE kv SET value = 'c' WHERE key = 'b'; DELETE FROM kv WHERE key = 'c' APPLY BATCH;";
    let Ok(Operation::Batch(batch)) = planned(statement) else { panic!() };
    let ttls: Vec<_> =
        batch.writes.iter().map(|write| (write.mutation.changes[0].ttl_s, write.consistency)).collect();
    assert_eq!(ttls, [(6, Consistency::One), (5, Consistency::One), (0, Consistency::One)]);
}

#[test]
fn system_table_reads_filter_and_project_rows() {
    let row = |(table, conflicts)| {
        ["ks", table, "", conflicts].map(|text: &str| Some(Bytes::copy_from_slice(text.as_bytes()))).to_vec()
    };
    let check = |items: &str, clauses: &str, expected: &str| {
        let Ok(Operation::System(query)) = planned(&format!("SELECT {items} FROM system.tables {clauses}"))
        else {
            panic!("{clauses}")
        };
        let rows = query
            .apply([("t1", "c2"), ("t2", "c1"), ("t3", "c2")].map(row).into_iter(), &Meter::unlimited())
            .unwrap()
            .into_rows(query.columns());
        let cells: Vec<_> = rows.concat().iter().map(|cell| cell.to_text().unwrap().to_string()).collect();
        assert_eq!(cells.join(" "), expected);
    };
    check("table_name, keyspace_name", "WHERE conflicts = 'c2' LIMIT 1", "t1 ks");
    check("COUNT(*)", "WHERE keyspace_name = 'ks' AND (conflicts, table_name) < ('c2', 't3')", "2");
    check("conflicts, COUNT(*), max(table_name)", "GROUP BY conflicts", "c2 2 t3 c1 1 t2");
}

#[test]
fn system_keyspaces_are_reserved_and_read_only() {
    check_invalid(
        "SELECT * FROM system_auth.role",
        "table role does not exist in keyspace system_auth; did you mean roles?",
    );
    let create = |name| {
        format!(
            "CREATE KEYSPACE {name} WITH replication = {{'class': 'SimpleStrategy', 'replication_factor': 1}}"
        )
    };
    check_invalid(
        &create("system_views"),
        "System keyspace 'system_views' is not user-modifiable: choose another name",
    );
    planned(&create("system_logs")).unwrap();
    check_invalid(
        "TRUNCATE system_schema.tables",
        "system_schema keyspace is not user-modifiable: its tables are read-only",
    );
    check_invalid(
        "SELECT * FROM system.peer",
        "table peer does not exist in keyspace system; did you mean peers?",
    );
}

#[test]
fn signed_tokens_cover_the_same_ring() {
    let session = SessionState { protocol: ClientProtocol::Native, ..SessionState::default() };
    let check = |bounds: &str, first: u64, last: u64| {
        let statement = parse(&format!("SELECT * FROM kv WHERE {bounds}")).unwrap();
        let Ok(Operation::Select(SelectOperation { partitions: Partitions::Tokens(scan), .. })) =
            plan(statement, &schema(), &session)
        else {
            panic!("{bounds}")
        };
        assert_eq!(scan.range, Some(TokenRange { first: Token(first), last: Token(last) }), "{bounds}");
    };
    check("TOKEN(key) <= -1", 0, (1 << 63) - 1);
    check("TOKEN(key) <= 0", 0, 1 << 63);
    check("TOKEN(key) > -1 AND TOKEN(key) <= -9223372036854775808", 1 << 63, u64::MAX);
    check("TOKEN(key) < -9223372036854775808 AND TOKEN(key) >= 0", 1 << 63, u64::MAX);
    check("TOKEN(key) > -1 AND TOKEN(key) <= 9223372036854775807", 1 << 63, u64::MAX);
}
