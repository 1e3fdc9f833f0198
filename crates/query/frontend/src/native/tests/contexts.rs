//! Tests that a driver's ordinary use of contexts and conditions loses no concurrent write.

use super::conflicts::texts;
use super::payload::query_with_payload;
use super::{NativeTestClient, TestParameters, failure};
use crate::text::TextSession;
use crate::text::tests::{TestNode, run};
use std::sync::Arc;

const WITH_STATICS: &str =
    "CREATE TABLE t (p int, c int, s text STATIC, v text, PRIMARY KEY (p, c)) WITH conflicts = 'siblings'";

async fn query(client: &mut NativeTestClient, statement: &str) -> Vec<String> {
    texts(&client.query(statement, TestParameters::default()).await)
}

/// Returns the first of every two cells, in ascending order.
fn first_column(cells: &[String]) -> Vec<&str> {
    let mut column: Vec<_> = cells.iter().step_by(2).map(String::as_str).collect();
    column.sort_unstable();
    column
}

/// Returns a client of a table whose only row and static row both have the siblings `a` and `b`.
async fn with_static_siblings(node: &TestNode) -> NativeTestClient {
    let mut client = NativeTestClient::new(node, &Arc::default()).await;
    client.query(WITH_STATICS, TestParameters::default()).await;
    for value in ["a", "b"] {
        let insert =
            format!("INSERT INTO t (p, c, s, v) VALUES (1, 1, '{value}', '{value}') USING CONTEXT ''");
        query(&mut client, &insert).await;
    }
    client
}

#[test]
fn null_and_empty_contexts_supersede_nothing() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        let insert = |value: &str| format!("INSERT INTO kv (key, value) VALUES ('k', '{value}')");

        query(client, &(insert("a") + " USING CONTEXT ''")).await;
        query(client, &(insert("b") + " USING CONTEXT NULL")).await;
        for (value, context) in [("c", None), ("d", Some(&b""[..]))] {
            let id = client.prepare(&(insert(value) + " USING CONTEXT ?")).await.id;
            let written =
                client.execute(&id, TestParameters { values: &[context], ..TestParameters::default() }).await;
            assert_eq!(texts(&written).len(), 1, "the write returns its context");
        }
        query_with_payload(client, &insert("e"), "dunlin.context", b"").await;
        query(client, "DELETE FROM kv USING CONTEXT NULL WHERE key = 'k'").await;

        let read =
            query(client, "SELECT value, CONTEXT(value) FROM kv WHERE key = 'k' USING AFTER NULL").await;
        assert_eq!(first_column(&read), ["a", "b", "c", "d", "e"]);
    });
}

#[test]
fn asking_for_a_context_fails_where_the_response_would_have_none() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut with_static_siblings(&node).await;
        for statement in [
            "SELECT v FROM t",
            "SELECT v FROM t WHERE p = 1",
            "SELECT value FROM kv WHERE key IN ('a', 'b')",
            "SELECT value FROM kv WHERE key = 'a' AND value = 'b' ALLOW FILTERING",
            "SELECT count(*) FROM kv WHERE key = 'a'",
            "SELECT v FROM lww WHERE k = 1",
            "DELETE FROM lww WHERE k = 1",
            "DELETE FROM t WHERE p = 1",
            "DELETE FROM kv WHERE key IN ('a', 'b')",
            "DELETE FROM kv WHERE key = 'a' IF EXISTS",
        ] {
            let (_, message) = failure(query_with_payload(client, statement, "dunlin.context", b"").await);
            assert!(message.contains("context"), "{statement}: {message}");
        }
    });
}

#[test]
fn static_columns_are_shown_and_written_with_their_own_context() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut with_static_siblings(&node).await;
        let read = query(client, "SELECT s, CONTEXT(s) FROM t WHERE p = 1 LIMIT 1").await;
        assert_eq!(first_column(&read), ["a", "a", "b", "b"]);

        let of_row = query(client, "SELECT CONTEXT(v) FROM t WHERE p = 1 AND c = 1").await;
        let both =
            format!("UPDATE t USING CONTEXT '{}' SET s = 'x', v = 'x' WHERE p = 1 AND c = 1", of_row[0]);
        let (_, message) = failure(client.query(&both, TestParameters::default()).await);
        assert!(message.contains("static columns have their own"), "{message}");

        query(client, &format!("UPDATE t USING CONTEXT '{}' SET s = 'ab' WHERE p = 1", read[1])).await;
        let read = query(client, "SELECT DISTINCT s, CONTEXT(s) FROM t WHERE p = 1").await;
        assert_eq!(first_column(&read), ["ab"]);
    });
}

#[test]
fn condition_tests_and_returns_the_one_row_that_a_read_shows() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut with_static_siblings(&node).await;
        let swap = |old| format!("UPDATE t SET v = 'c' WHERE p = 1 AND c = 1 IF s = '{old}' AND v = '{old}'");
        let (refused, applied) = ("\0", "\u{1}");
        assert_eq!(query(client, "SELECT s, v FROM t").await, ["b", "b"]);

        assert_eq!(query(client, &swap("a")).await, [refused, "b", "b"]);
        for statement in [
            "INSERT INTO t (p, c) VALUES (1, 1) IF NOT EXISTS".to_owned(),
            format!("BEGIN BATCH UPDATE t SET s = 'c' WHERE p = 1; {}; APPLY BATCH", swap("a")),
        ] {
            assert_eq!(client.rows(&statement, TestParameters::default()).await.count, 1, "{statement}");
        }

        assert_eq!(query(client, &swap("b")).await, [applied]);
        assert_eq!(first_column(&query(client, "SELECT v, CONTEXT(v) FROM t").await), ["c"]);
    });
}

#[test]
fn token_from_before_a_truncation_serves_reads_but_not_writes() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        let insert = "INSERT INTO kv (key, value) VALUES ('k', 'v') USING CONTEXT";
        let token = query(client, &format!("{insert} ''")).await.remove(0);
        client.query("TRUNCATE kv", TestParameters::default()).await;

        assert!(
            query(client, &format!("SELECT value FROM kv WHERE key = 'k' USING AFTER '{token}'"))
                .await
                .is_empty()
        );
        let (_, message) =
            failure(client.query(&format!("{insert} '{token}'"), TestParameters::default()).await);
        assert!(message.contains("before the table was truncated"), "{message}");
    });
}

#[test]
fn deleted_cell_stays_hidden_when_its_dead_sibling_is_superseded() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        let create = "CREATE TABLE t (k int PRIMARY KEY, a text, b text, c text) WITH conflicts = 'siblings'";
        client.query(create, TestParameters::default()).await;
        let seen = query(client, "UPDATE t USING CONTEXT '' SET a = 'deleted' WHERE k = 1").await.remove(0);
        // This sibling inherits `a`, which the next one deletes.
        query(client, "UPDATE t USING CONTEXT '' SET b = 'kept' WHERE k = 1").await;
        query(client, &format!("DELETE FROM t USING CONTEXT '{seen}' WHERE k = 1")).await;

        for _ in 0..12 {
            query(client, &format!("DELETE b, c FROM t USING CONTEXT '{seen}' WHERE k = 1")).await;
            assert_eq!(query(client, "SELECT a, b FROM t").await, ["null", "kept"]);
        }
    });
}

#[test]
fn deletions_that_have_seen_nothing_hide_no_inherited_cell() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        for statement in [
            "CREATE TABLE t (k int PRIMARY KEY, a text, b text) WITH conflicts = 'siblings'",
            "INSERT INTO t (k, b) VALUES (1, 'inherited')",
            "UPDATE t SET a = 'own' WHERE k = 1",
        ] {
            client.query(statement, TestParameters::default()).await;
        }

        for statement in [
            "DELETE FROM t USING CONTEXT NULL WHERE k = 1",
            "DELETE b FROM t USING CONTEXT NULL WHERE k = 1",
            "INSERT INTO t (k, a, b) VALUES (1, 'own', null) USING CONTEXT NULL",
        ] {
            query(client, statement).await;
            assert_eq!(query(client, "SELECT a, b FROM t").await, ["own", "inherited"], "{statement}");
        }
    });
}

#[test]
fn condition_in_the_text_protocol_tests_the_static_value_that_a_row_shows() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut with_static_siblings(&node).await;
        TextSession::new(node.services.clone()).execute("UPDATE t SET s = 'c' WHERE p = 1 IF s = 'b'").await;
        assert_eq!(query(client, "SELECT s FROM t").await, ["c"]);
    });
}
