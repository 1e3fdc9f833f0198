//! Round-trip tests of every column type, as a key and as a value.

use super::{TestNode, run};
use crate::text::TextSession;
use dunlin_types::schema::ColumnType;
use std::sync::Arc;

async fn execute(session: &mut TextSession, statement: &str) -> String {
    String::from_utf8(session.execute(statement).await.to_bytes()).unwrap()
}

/// Returns an example literal of the type and its expected output form.
pub(crate) fn example(value_type: &ColumnType) -> (&'static str, &'static str) {
    match value_type {
        ColumnType::Text => ("'it''s'", "it's"),
        ColumnType::Ascii => ("$$plain$$", "plain"),
        ColumnType::Blob => ("0xCAFE", "0xcafe"),
        ColumnType::Bigint => ("-9223372036854775808", "-9223372036854775808"),
        ColumnType::Int => ("-2147483648", "-2147483648"),
        ColumnType::Smallint => ("32767", "32767"),
        ColumnType::Tinyint => ("-128", "-128"),
        ColumnType::Varint => {
            ("123456789012345678901234567890123456789012", "123456789012345678901234567890123456789012")
        }
        ColumnType::Decimal => ("0.12345678901234567890123", "0.12345678901234567890123"),
        ColumnType::Double => ("1e3", "1000.0"),
        ColumnType::Float => ("0.1", "0.1"),
        ColumnType::Boolean => ("TRUE", "true"),
        ColumnType::Timestamp => ("'2026-12-24 11:00+0100'", "2026-12-24T10:00:00.000Z"),
        ColumnType::Date => ("'2026-12-24'", "2026-12-24"),
        ColumnType::Time => ("'10:00:00.123'", "10:00:00.123"),
        ColumnType::Inet => ("'::1'", "::1"),
        ColumnType::Uuid => ("550E8400-e29b-41d4-a716-446655440000", "550e8400-e29b-41d4-a716-446655440000"),
        ColumnType::Timeuuid => {
            ("50554d6e-29bb-11e5-b345-feff819cdc9f", "50554d6e-29bb-11e5-b345-feff819cdc9f")
        }
        other => panic!("no example of {other}"),
    }
}

#[test]
fn every_type_round_trips_as_key_and_value() {
    run(async {
        let node = TestNode::start().await;
        let mut session = TextSession::new(Arc::clone(&node.services));
        for value_type in ColumnType::SCALARS.iter().take(18) {
            let (name, (written, shown)) = (value_type.name(), example(value_type));
            let create = format!("CREATE TABLE of_{name} (k {name} PRIMARY KEY, v {name})");
            assert!(execute(&mut session, &create).await.starts_with("OK"), "{name}");
            let insert = format!("INSERT INTO of_{name} (k, v) VALUES ({written}, {written})");
            let inserted = execute(&mut session, &insert).await;
            assert!(inserted.starts_with("OK"), "{insert}: {inserted}");
            let rows = format!("COLUMNS\tk\tv\nROW\t{shown}\t{shown}\nEND\trows=1\n");
            let by_key = format!("SELECT * FROM of_{name} WHERE k = {written}");
            assert_eq!(execute(&mut session, &by_key).await, rows, "{by_key}");
            // The output form denotes the same key.
            let again = match value_type {
                ColumnType::Text => "$$it's$$".to_owned(),
                ColumnType::Ascii
                | ColumnType::Timestamp
                | ColumnType::Date
                | ColumnType::Time
                | ColumnType::Inet => {
                    format!("'{shown}'")
                }
                _ => shown.to_owned(),
            };
            let shown_key = format!("SELECT * FROM of_{name} WHERE k = {again}");
            assert_eq!(execute(&mut session, &shown_key).await, rows, "{shown_key}");
        }
    });
}

#[test]
fn functions_use_node_clock_and_rng() {
    run(async {
        let node = TestNode::start().await;
        let mut session = TextSession::new(Arc::clone(&node.services));
        execute(&mut session, "CREATE TABLE visits (id timeuuid PRIMARY KEY, at timestamp)").await;
        for _ in 0..2 {
            let visit = "INSERT INTO visits (id, at) VALUES (now(), currentTimestamp())";
            assert!(execute(&mut session, visit).await.starts_with("OK"));
        }
        let visits = execute(&mut session, "SELECT at FROM visits").await;
        assert_eq!(visits.matches("ROW\t2026-01-01T00:00:").count(), 2, "{visits}");
    });
}

#[test]
fn partition_keys_with_different_bytes_are_different_rows() {
    run(async {
        let node = TestNode::start().await;
        let mut session = TextSession::new(Arc::clone(&node.services));
        for conflicts in ["last_write_wins", "siblings"] {
            for (ty, keys) in [
                ("decimal", ["19.90", "19.9"]),
                ("double", ["-0.0", "0.0"]),
                ("inet", ["'::ffff:192.0.2.1'", "'192.0.2.1'"]),
            ] {
                let table = format!("{conflicts}_{ty}");
                let create = format!(
                    "CREATE TABLE {table} (k {ty} PRIMARY KEY, v int) WITH conflicts = '{conflicts}'"
                );
                assert!(execute(&mut session, &create).await.starts_with("OK"), "{create}");
                for (v, k) in keys.iter().enumerate() {
                    let insert = format!("INSERT INTO {table} (k, v) VALUES ({k}, {v})");
                    assert!(execute(&mut session, &insert).await.starts_with("OK"), "{insert}");
                }
                for (v, k) in keys.iter().enumerate() {
                    let select = format!("SELECT * FROM {table} WHERE k = {k}");
                    let shown = k.trim_matches('\'');
                    let rows = format!("COLUMNS\tk\tv\nROW\t{shown}\t{v}\nEND\trows=1\n");
                    assert_eq!(execute(&mut session, &select).await, rows, "{select}");
                }
            }
        }
    });
}

#[test]
fn decimal_clustering_value_keeps_its_scale_when_the_latest_write_expires() {
    run(async {
        let node = TestNode::start().await;
        let mut session = TextSession::new(Arc::clone(&node.services));
        for table in ["last_write_wins", "siblings"] {
            let columns = "k int, c decimal, a int, b int, PRIMARY KEY (k, c)";
            for statement in [
                format!("CREATE TABLE {table} ({columns}) WITH conflicts = '{table}'"),
                format!("INSERT INTO {table} (k, c, a) VALUES (1, 19.900, 2)"),
                format!("UPDATE {table} USING TTL 1 SET b = 3 WHERE k = 1 AND c = 19.90"),
            ] {
                assert!(execute(&mut session, &statement).await.starts_with("OK"), "{statement}");
            }
            node.advance_wall_clock(std::time::Duration::from_secs(2));
            let rows = execute(&mut session, &format!("SELECT c, a FROM {table} WHERE k = 1")).await;
            assert!(rows.contains("ROW\t19.90\t2\n"), "{rows}");
        }
    });
}
