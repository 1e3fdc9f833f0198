//! Tests of prepared statements that outlive their table.

use super::{BATCH, EXECUTE, NativeTestClient, TestParameters, cells, failure};
use crate::native::NativeServices;
use crate::text::tests::{TestNode, run};
use dunlin_native::response::NativeErrorKind;
use dunlin_native::wire::{put_bytes, put_short_bytes};
use dunlin_native::{NativeFrame, NativeResponse};
use std::sync::Arc;

const INSERT: &str = "INSERT INTO t (k, v) VALUES (1, ?)";
const VALUE: &[Option<&[u8]>] = &[Some(&42i64.to_be_bytes())];

async fn recreate(client: &mut NativeTestClient, value_type: &str) {
    client.query("DROP TABLE IF EXISTS t", TestParameters::default()).await;
    let create = format!("CREATE TABLE t (k int PRIMARY KEY, v {value_type})");
    assert!(matches!(
        client.query(&create, TestParameters::default()).await.message,
        NativeResponse::SchemaChange(_)
    ));
}

/// Most drivers fail if an upgraded node gives a statement another id.
#[test]
fn statement_id_equals_the_golden_file() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        client.query("CREATE TYPE item (a int, b text)", TestParameters::default()).await;
        recreate(&mut client, "map<text, frozen<item>>").await;
        let ids = [client.prepare(INSERT).await.id, client.prepare("SELECT * FROM t WHERE k = ?").await.id];
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/statement-ids");
        dunlin_testkit::golden::assert_equal(path, ids.concat());
    });
}

#[test]
fn id_depends_on_the_keyspace_only_for_unqualified_names_and_never_on_result_columns() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        recreate(&mut client, "bigint").await;
        let mut ids = Vec::new();
        for (text, is_kept) in [
            ("SELECT * FROM dunlin.t WHERE k = ?", true),
            ("SELECT * FROM system.local", true),
            ("DELETE FROM dunlin.t WHERE k = ?", true),
            ("TRUNCATE dunlin.t", true),
            ("BEGIN BATCH DELETE FROM dunlin.t WHERE k = 1 APPLY BATCH", true),
            ("BEGIN BATCH DELETE FROM dunlin.t WHERE k = 1; DELETE FROM t WHERE k = 1 APPLY BATCH", false),
            ("SELECT v FROM t", false),
            ("TRUNCATE t", false),
        ] {
            ids.push((text, is_kept, client.prepare(text).await.id));
        }

        let create =
            "CREATE KEYSPACE other WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}";
        for text in ["ALTER TABLE t ADD w int", create, "USE other"] {
            let response = client.query(text, TestParameters::default()).await.message;
            assert!(!matches!(response, NativeResponse::Error(_)), "{response:?}");
        }
        recreate(&mut client, "bigint").await;
        for (text, is_kept, id) in ids {
            assert_eq!(client.prepare(text).await.id == id, is_kept, "{text}");
        }
    });
}

#[test]
fn values_are_never_bound_to_changed_types() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let (mut client, mut other) =
            (NativeTestClient::new(&node, &native).await, NativeTestClient::new(&node, &native).await);
        let with = TestParameters { values: VALUE, ..TestParameters::default() };
        recreate(&mut other, "bigint").await;
        let old = client.prepare(INSERT).await.id;
        recreate(&mut other, "bigint").await;
        assert_eq!(
            client.execute(&old, with.clone()).await.message,
            NativeResponse::Void,
            "the types are the same"
        );

        recreate(&mut other, "double").await;
        let new = other.prepare(INSERT).await.id;
        let mut batch = vec![1, 0, 1, 1];
        put_short_bytes(&mut batch, &old);
        batch.extend([0, 1]);
        put_bytes(&mut batch, VALUE[0]);
        batch.extend([0, 4, 0]);
        // The second client's cache has never had the old statement, as on another node.
        for mut client in [client, NativeTestClient::new(&node, &Arc::default()).await] {
            let unprepared = NativeErrorKind::Unprepared(old.clone());
            assert_eq!(failure(client.execute(&old, with.clone()).await).0, unprepared);
            assert_eq!(failure(client.request(BATCH, batch.clone()).await).0, unprepared);
            assert_eq!(client.prepare(INSERT).await.id, new);
            assert_eq!(failure(client.execute(&old, with.clone()).await).0, NativeErrorKind::Invalid);
            assert_eq!(failure(client.request(BATCH, batch.clone()).await).0, NativeErrorKind::Invalid);
            assert_eq!(client.execute(&new, with.clone()).await.message, NativeResponse::Void);
        }
    });
}

#[test]
fn large_request_is_checked_against_schema_at_planning_time() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        recreate(&mut client, "bigint").await;
        let mut body = Vec::new();
        put_short_bytes(&mut body, &client.prepare(&format!("{INSERT}{}", " ".repeat(20_000))).await.id);
        TestParameters { values: VALUE, ..TestParameters::default() }.put(&mut body);
        let taken =
            client.handle_frame(NativeFrame { flags: 0, stream: 1, opcode: EXECUTE, body: body.into() });
        recreate(&mut client, "double").await;
        assert_eq!(failure(taken.into_response().await).0, NativeErrorKind::Invalid);
    });
}

#[test]
fn every_connection_learns_new_result_columns_and_keeps_its_id() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut clients =
            [NativeTestClient::new(&node, &native).await, NativeTestClient::new(&node, &native).await];
        recreate(&mut clients[0], "bigint").await;
        let old = clients[0].prepare("SELECT v FROM t").await;
        recreate(&mut clients[0], "double").await;
        let with = TestParameters { skips_metadata: true, ..TestParameters::default() };
        for client in &mut clients {
            let (kind, _) = failure(client.execute(&old.id, with.clone()).await);
            assert_eq!(kind, NativeErrorKind::Unprepared(old.id.clone()));
            let again = client.prepare("SELECT v FROM t").await;
            assert!(again.id == old.id && again.result != old.result);
            assert!(matches!(client.execute(&old.id, with.clone()).await.message, NativeResponse::Rows(_)));
        }
    });
}

#[test]
fn prepared_statements_follow_altered_columns() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        recreate(&mut client, "bigint").await;
        let (insert, all) = (client.prepare(INSERT).await.id, client.prepare("SELECT * FROM t").await.id);
        let with = TestParameters { values: VALUE, ..TestParameters::default() };
        client.execute(&insert, with.clone()).await;
        client.execute(&all, TestParameters::default()).await;
        // Column `v` gets a new id, but the markers of the INSERT stay the same.
        for change in ["ADD a text", "DROP v", "ADD v bigint"] {
            let altered = client.query(&format!("ALTER TABLE t {change}"), TestParameters::default()).await;
            assert!(matches!(altered.message, NativeResponse::SchemaChange(_)), "{altered:?}");
        }
        assert_eq!(client.execute(&insert, with).await.message, NativeResponse::Void);
        let (kind, _) = failure(client.execute(&all, TestParameters::default()).await);
        assert_eq!(kind, NativeErrorKind::Unprepared(all.clone()));
        client.prepare("SELECT * FROM t").await;
        let read = client.execute(&all, TestParameters::default()).await;
        let NativeResponse::Rows(rows) = read.message else { panic!("{read:?}") };
        assert_eq!(cells(&rows)[1..], [None, VALUE[0].map(Into::into)]);
    });
}

#[test]
fn prepared_select_is_valid_only_while_its_index_exists() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        recreate(&mut client, "bigint").await;
        let created = client.query("CREATE INDEX ON t (v)", TestParameters::default()).await.message;
        assert!(matches!(created, NativeResponse::SchemaChange(_)), "{created:?}");
        let id = client.prepare("SELECT k FROM t WHERE v = 1").await.id;
        let read = client.execute(&id, TestParameters::default()).await;
        assert!(matches!(read.message, NativeResponse::Rows(_)), "{read:?}");
        // Both statements report an update of the table.
        assert_eq!(client.query("DROP INDEX t_v_idx", TestParameters::default()).await.message, created);
        let (kind, _) = failure(client.execute(&id, TestParameters::default()).await);
        assert_eq!(kind, NativeErrorKind::Unprepared(id));
    });
}

#[test]
fn prepared_statements_keep_their_ids_when_a_type_is_altered_but_not_replaced() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        client.query("CREATE TYPE item (a int)", TestParameters::default()).await;
        recreate(&mut client, "frozen<item>").await;
        let old = client.prepare(INSERT).await.id;
        let with = TestParameters { values: &[Some(&[0, 0, 0, 4, 0, 0, 0, 7])], ..TestParameters::default() };
        for (script, is_kept) in [
            ("CREATE TYPE tag (t text); ALTER TYPE item ADD b frozen<tag>", true),
            ("ALTER TYPE tag ADD u int", true),
            ("ALTER TYPE item RENAME a TO c", true),
            ("DROP TABLE t; DROP TYPE item; CREATE TYPE item (a float)", false),
        ] {
            for text in script.split(';') {
                let changed = client.query(text, TestParameters::default()).await;
                assert!(matches!(changed.message, NativeResponse::SchemaChange(_)), "{changed:?}");
            }
            if !is_kept {
                recreate(&mut client, "frozen<item>").await;
            }
            for client in [&mut client, &mut NativeTestClient::new(&node, &Arc::default()).await] {
                let unprepared = NativeErrorKind::Unprepared(old.clone());
                assert_eq!(failure(client.execute(&old, with.clone()).await).0, unprepared);
                assert_eq!(client.prepare(INSERT).await.id == old, is_kept, "{script}");
                assert_eq!(client.execute(&old, with.clone()).await.message == NativeResponse::Void, is_kept);
            }
        }
    });
}
