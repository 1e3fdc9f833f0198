//! Tests of statements that are common in Cassandra applications.

use super::{NativeSession, NativeTestClient, PREPARE, QUERY, STARTUP, TestParameters, cells, failure, text};
use crate::text::tests::{TestNode, run};
use dunlin_native::NativeResponse;
use dunlin_native::wire::{put_bytes, put_int};
use std::sync::Arc;

#[test]
fn scan_resumes_from_token_of_key() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        for n in 0..10 {
            client
                .query(&format!("INSERT INTO kv (key, value) VALUES ('{n}', '')"), TestParameters::default())
                .await;
        }
        let all = cells(&client.rows("SELECT key FROM kv", TestParameters::default()).await);
        let id = client.prepare("SELECT key FROM kv WHERE token(key) >= token(?) LIMIT 3").await.id;
        let read = client
            .execute(&id, TestParameters { values: &[all[4].as_deref()], ..TestParameters::default() })
            .await;
        assert!(matches!(&read.message, NativeResponse::Rows(rows) if cells(rows) == all[4..7]), "{read:?}");
        for (from, to, expected) in [(2, 5, &all[3..5]), (5, 2, &[])] {
            let (from, to) = (text(&all[from]), text(&all[to]));
            let select = format!(
                "SELECT key FROM kv WHERE token(key) > token('{from}') AND token(key) < token('{to}')"
            );
            assert_eq!(cells(&client.rows(&select, TestParameters::default()).await), expected);
        }
    });
}

#[test]
fn functions_can_be_selected() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        client.query("CREATE TABLE t (k date PRIMARY KEY, a blob, b blob)", TestParameters::default()).await;
        client.query("INSERT INTO t (k, a) VALUES ('1970-01-02', 0x6869)", TestParameters::default()).await;
        let rows = client
            .rows("SELECT toTimestamp(k), blobAsText(a), blobAsInt(b) FROM t", TestParameters::default())
            .await;
        let types: Vec<_> = rows.columns.list().iter().map(|c| c.ty.to_string()).collect();
        assert_eq!(types, ["timestamp", "text", "int"]);
        assert_eq!(
            cells(&rows),
            [Some(86_400_000i64.to_be_bytes().to_vec().into()), Some("hi".into()), None]
        );
        for (item, message) in [
            ("blobAsInt(a)", "the 2-byte blob is not a valid int"),
            ("toDate(a)", "arg0(system.todate) has type blob, but must have one of: timeuuid, timestamp"),
        ] {
            assert_eq!(
                failure(client.query(&format!("SELECT {item} FROM t"), TestParameters::default()).await).1,
                message
            );
        }
        let probe =
            client.rows("SELECT now(), toDate(now()) FROM system.local", TestParameters::default()).await;
        assert_eq!(probe.columns.list()[0].name, "system.now()");
        assert_eq!(cells(&probe).iter().flatten().map(|cell| cell.len()).collect::<Vec<_>>(), [16, 4]);
    });
}

#[test]
fn batch_can_be_prepared_as_one_statement() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        let batch = |write: &str, times| format!("BEGIN UNLOGGED BATCH {}APPLY BATCH", write.repeat(times));
        let id = client.prepare(&batch("INSERT INTO kv (key, value) VALUES (?, 'x') ", 2)).await.id;
        let done = client
            .execute(&id, TestParameters { values: &[Some(b"a"), Some(b"b")], ..TestParameters::default() })
            .await;
        assert_eq!(done.message, NativeResponse::Void);
        assert_eq!(client.rows("SELECT key FROM kv", TestParameters::default()).await.count, 2);
        let id = client
            .prepare(&batch("DELETE FROM kv WHERE key = ? INSERT INTO lww (k) VALUES (?) ", 1))
            .await
            .id;
        client
            .execute(
                &id,
                TestParameters { values: &[Some(b"a"), Some(&[0; 8])], ..TestParameters::default() },
            )
            .await;
        for select in ["SELECT key FROM kv", "SELECT k FROM lww"] {
            assert_eq!(client.rows(select, TestParameters::default()).await.count, 1, "{select}");
        }
        let mut body = Vec::new();
        let text = batch("INSERT INTO t (a,b,c,d,e,f,g,h) VALUES (?,?,?,?,?,?,?,?) ", 8192);
        put_bytes(&mut body, Some(text.as_bytes()));
        let (_, message) = failure(client.request(PREPARE, body).await);
        assert!(message.contains("more than 65535 bind markers"), "{message}");
    });
}

#[test]
fn unset_value_keeps_cell_and_null_clears_it() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        client.query("CREATE TABLE t (k text PRIMARY KEY, a text, b text)", TestParameters::default()).await;
        client.query("INSERT INTO t (k, a, b) VALUES ('k', 'a', 'b')", TestParameters::default()).await;
        let mut body = Vec::new();
        put_bytes(&mut body, Some(b"INSERT INTO t (k, a, b) VALUES ('k', ?, ?)"));
        body.extend([0, 4, 1, 0, 2]);
        for length in [-2, -1] {
            put_int(&mut body, length);
        }
        assert_eq!(client.request(QUERY, body).await.message, NativeResponse::Void);
        assert_eq!(
            cells(&client.rows("SELECT a, b FROM t", TestParameters::default()).await),
            [Some("a".into()), None]
        );
    });
}

#[test]
fn describe_accepts_bare_name() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        for (short, long) in [
            ("DESC dunlin", "DESCRIBE KEYSPACE dunlin"),
            ("DESC KEYSPACE;", "DESCRIBE KEYSPACE dunlin"),
            ("DESC kv", "DESCRIBE TABLE dunlin.kv"),
            ("DESC dunlin.kv", "DESCRIBE TABLE dunlin.kv"),
            ("DESC FULL SCHEMA", "DESCRIBE SCHEMA"),
        ] {
            assert_eq!(
                client.rows(short, TestParameters::default()).await,
                client.rows(long, TestParameters::default()).await
            );
        }
    });
}

#[test]
fn session_has_no_keyspace_until_use() {
    run(async {
        let node = TestNode::start().await;
        let mut client =
            NativeTestClient { session: NativeSession::new(node.services.clone(), Arc::default()) };
        client.request(STARTUP, vec![0, 0]).await;
        for statement in ["CREATE TABLE t (k int PRIMARY KEY)", "DROP TABLE IF EXISTS kv", "SELECT * FROM kv"]
        {
            let (_, message) = failure(client.query(statement, TestParameters::default()).await);
            assert!(message.starts_with("No keyspace has been specified"), "{statement}: {message}");
        }
        let create =
            "CREATE KEYSPACE ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}";
        client.query(create, TestParameters::default()).await;
        client.query("CREATE TABLE ks.t (k int PRIMARY KEY)", TestParameters::default()).await;
        assert_eq!(
            client.rows("DESCRIBE TABLES", TestParameters::default()).await.count,
            3 + 34,
            "with the system tables"
        );
        client.query("USE ks", TestParameters::default()).await;
        assert_eq!(client.rows("DESCRIBE TABLES", TestParameters::default()).await.count, 1);
    });
}

#[test]
fn select_star_returns_key_then_columns_in_name_order() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        client.query("CREATE TABLE t (b text, k text PRIMARY KEY, a text)", TestParameters::default()).await;
        client.query("INSERT INTO t (k, a, b) VALUES ('k', 'a', 'b')", TestParameters::default()).await;
        let rows = client.rows("SELECT * FROM t", TestParameters::default()).await;
        assert_eq!(
            rows.columns.list().iter().map(|column| &column.name).collect::<Vec<_>>(),
            ["k", "a", "b"]
        );
        assert_eq!(cells(&rows).iter().map(text).collect::<Vec<_>>(), ["k", "a", "b"]);
    });
}

#[test]
fn unsupported_features_are_named_in_errors() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        client.query("CREATE TABLE t (k int PRIMARY KEY, a text, b int)", TestParameters::default()).await;
        for (statement, expected) in [
            ("SELECT * FROM t WHERE b = 3", "use ALLOW FILTERING"),
            ("ALTER TABLE t WITH comment = ?", "a bind marker is not supported here"),
        ] {
            let (_, message) = failure(client.query(statement, TestParameters::default()).await);
            assert!(message.contains(expected), "{statement}: {message}");
        }
    });
}
