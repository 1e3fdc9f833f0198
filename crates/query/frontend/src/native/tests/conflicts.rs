//! Tests of conflict handling for clients written for Cassandra.

use super::payload::query_with_payload;
use super::{NativeTestClient, ResponseEnvelope, TestParameters, cells, text};
use crate::text::TextSession;
use crate::text::tests::{TestNode, run};
use dunlin_native::NativeResponse;
use std::sync::Arc;
use std::time::Duration;

#[test]
fn the_default_conflict_mode_depends_on_the_protocol() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        let create = |name: &str| format!("CREATE TABLE IF NOT EXISTS {name} (k int PRIMARY KEY, v int)");
        TextSession::new(node.services.clone()).execute(&create("by_text")).await;
        client.query(&create("by_driver"), TestParameters::default()).await;
        client.query(&(create("explicit") + " WITH conflicts = 'siblings'"), TestParameters::default()).await;

        // An existing table keeps its mode, and the client gets a warning.
        let again = client.query(&create("by_text"), TestParameters::default()).await;
        assert!(matches!(again.message, NativeResponse::SchemaChange(_)), "{again:?}");
        assert!(again.extras.warnings[0].ends_with("conflicts is siblings, not last_write_wins"));
        assert!(
            client.query(&create("by_driver"), TestParameters::default()).await.extras.warnings.is_empty()
        );

        for (table, mode) in
            [("by_text", "siblings"), ("by_driver", "last_write_wins"), ("explicit", "siblings")]
        {
            let described =
                cells(&client.rows(&format!("DESCRIBE TABLE {table}"), TestParameters::default()).await);
            // Cassandra must be able to execute the description of a last-write-wins table.
            assert_eq!(text(&described[3]).contains("conflicts = "), mode == "siblings", "{table}");
        }
    });
}

/// Applies statements to a key as concurrent writes, each later than the one before. `CTX` stands for the context.
async fn write_concurrently(node: &TestNode, client: &mut NativeTestClient, key: &str, statements: &[&str]) {
    let select = format!("SELECT CONTEXT(a) FROM t WHERE k = '{key}'");
    let context = cells(&client.rows(&select, TestParameters::default()).await);
    for statement in statements {
        node.advance_wall_clock(Duration::from_secs(1));
        let using = format!("USING CONTEXT '{}'", text(&context[0]));
        let statement = format!("{} WHERE k = '{key}'", statement.replace("CTX", &using));
        client.rows(&statement, TestParameters::default()).await;
    }
}

pub(super) fn texts(response: &ResponseEnvelope) -> Vec<String> {
    let NativeResponse::Rows(rows) = &response.message else { panic!("{response:?}") };
    cells(rows).iter().map(|cell| text(cell).to_owned()).collect()
}

#[test]
fn every_kind_of_read_returns_one_row_per_key_unless_contexts_are_requested() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        let create = "CREATE TABLE t (k text PRIMARY KEY, a text) WITH conflicts = 'siblings'";
        client.query(create, TestParameters::default()).await;
        // The latest value is a duplicate of the oldest.
        let writes = ["UPDATE t CTX SET a = 'x'", "UPDATE t CTX SET a = 'y'", "UPDATE t CTX SET a = 'x'"];
        for key in ["1", "2", "3"] {
            write_concurrently(&node, client, key, &writes).await;
        }

        for (rest, keys, counted, warning) in [
            ("WHERE k = '1'", 1, 1, "2 values of this key"),
            ("WHERE k IN ('1', '2', '9')", 2, 2, "4 values of 2 keys"),
            ("WHERE k IN ('1', '2') LIMIT 1", 1, 2, "2 values of one key"),
            ("LIMIT 2", 2, 3, "4 values of 2 keys"),
            ("", 3, 3, "6 values of 3 keys"),
        ] {
            let select = format!("SELECT a FROM t {rest}");
            let plain = client.query(&select, TestParameters::default()).await;
            assert_eq!(texts(&plain), vec!["x"; keys], "{rest}");
            assert!(plain.extras.warnings[0].starts_with(warning), "{plain:?}");
            let count =
                client.rows(&format!("SELECT COUNT(*) FROM t {rest}"), TestParameters::default()).await;
            assert_eq!(cells(&count)[0].as_deref(), Some(&u64::to_be_bytes(counted)[..]), "{rest}");
            let all =
                client.rows(&format!("SELECT a, CONTEXT(a) FROM t {rest}"), TestParameters::default()).await;
            assert_eq!(all.count, 2 * keys, "{rest}");
            assert_eq!(
                texts(&query_with_payload(client, &select, "dunlin.request", b"").await).len(),
                2 * keys,
                "{rest}"
            );
        }

        let first = client
            .rows("SELECT a FROM t", TestParameters { page_size: Some(2), ..TestParameters::default() })
            .await;
        let with = TestParameters { page_size: Some(2), page: first.page, ..TestParameters::default() };
        assert_eq!((first.count, client.rows("SELECT a FROM t", with).await.count), (2, 1));
    });
}

#[test]
fn concurrent_updates_of_a_row_merge_by_column() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        let create = "CREATE TABLE t (k text PRIMARY KEY, a text, b text) WITH conflicts = 'siblings'";
        client.query(create, TestParameters::default()).await;
        let (set_a, set_b) = ("UPDATE t CTX SET a = 'A'", "UPDATE t CTX SET b = 'B'");
        for (key, writes, expected) in [
            ("1", [set_a, set_b], ["A", "B"]),
            ("2", [set_a, "UPDATE t CTX SET a = 'later'"], ["later", "old"]),
            ("3", ["DELETE a FROM t CTX", set_b], ["null", "B"]),
            ("4", ["UPDATE t CTX SET a = 'A', b = 'B'", "DELETE FROM t CTX"], ["A", "B"]),
        ] {
            client
                .query(
                    &format!("INSERT INTO t (k, a, b) VALUES ('{key}', 'old', 'old')"),
                    TestParameters::default(),
                )
                .await;
            write_concurrently(&node, client, key, &writes).await;
            let read = client
                .query(&format!("SELECT a, b FROM t WHERE k = '{key}'"), TestParameters::default())
                .await;
            assert_eq!(texts(&read), expected, "{writes:?}");
        }
    });
}
