//! Tests of the table metadata that drivers read.

use super::{NativeTestClient, QUERY, TestNode, TestParameters, cells, run, text};
use dunlin_native::NativeFrame;
use dunlin_native::wire::put_bytes;
use std::sync::Arc;

#[test]
fn keys_options_and_system_tables_are_listed() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        let create = "CREATE TABLE t (a int, b int, c int, s int STATIC, PRIMARY KEY ((b, a), c)) \
             WITH CLUSTERING ORDER BY (c DESC) AND read_repair = 'none' AND min_index_interval = 64";
        client.query(create, TestParameters::default()).await;
        let mut select = async |items: &str, from: &str, table: &str| {
            let query = format!("SELECT {items} FROM system_schema.{from} WHERE table_name = '{table}'");
            let rows = client.rows(&query, TestParameters::default()).await;
            cells(&rows).iter().map(text).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            select("column_name, kind, toJson(position), clustering_order", "columns", "t").await,
            "a partition_key 1 none b partition_key 0 none c clustering 0 desc s static -1 none"
        );
        assert_eq!(select("read_repair, toJson(min_index_interval)", "tables", "t").await, "NONE 64");
        assert_eq!(select("keyspace_name", "tables", "local").await, "system");
        assert!(select("column_name, kind", "columns", "peers_v2").await.contains("peer_port clustering"));
    });
}

#[test]
fn indexes_are_listed_and_described() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        for create in ["CREATE INDEX ON kv (value)", "CREATE INDEX building ON kv (value) USING 'SAI'"] {
            client.query(create, TestParameters::default()).await;
        }
        for (query, ending) in [
            (
                "SELECT kind, toJson(options) FROM system_schema.indexes",
                r#"CUSTOM {"class_name": "SAI", "target": "value"} COMPOSITES {"target": "value"}"#,
            ),
            (r#"SELECT table_name, index_name FROM system."IndexInfo" LIMIT 1"#, "dunlin kv_value_idx"),
            (
                "SELECT index_name, toJson(is_building) FROM system_views.sai_column_indexes",
                "building true kv_value_idx false",
            ),
            (
                "DESCRIBE system_views.settings",
                "value text\n) WITH comment = 'The configuration in effect on this node';\n*/",
            ),
            ("DESCRIBE building", "CREATE CUSTOM INDEX building ON dunlin.kv (value) USING 'SAI';"),
            ("DESCRIBE TABLE kv", "index kv_value_idx CREATE INDEX kv_value_idx ON dunlin.kv (value);"),
        ] {
            let rows = client.rows(query, TestParameters::default()).await;
            let found = cells(&rows).iter().map(text).collect::<Vec<_>>().join(" ");
            assert!(found.ends_with(ending), "{found}");
        }
    });
}

#[test]
fn user_types_are_listed_as_declared_and_as_tuples_in_dropped_columns() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        for statement in [
            "CREATE TYPE item (a int, b set<int>)",
            "CREATE TABLE t (k frozen<item> PRIMARY KEY, s set<int>, v list<frozen<item>>)",
            "ALTER TABLE t DROP v",
        ] {
            client.query(statement, TestParameters::default()).await;
        }
        for (select, expected) in [
            ("type_name, toJson(field_types) FROM system_schema.types", r#"item ["int", "set<int>"]"#),
            ("type FROM system_schema.columns WHERE table_name = 't'", "frozen<item> set<int>"),
            ("type FROM system_schema.dropped_columns", "list<frozen<tuple<int, frozen<set<int>>>>>"),
        ] {
            let rows = client.rows(&format!("SELECT {select}"), TestParameters::default()).await;
            assert_eq!(cells(&rows).iter().map(text).collect::<Vec<_>>().join(" "), expected);
        }
    });
}

#[test]
fn internals_are_described_as_they_were_imported() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        let keyspace = r#"CREATE KEYSPACE "Shop" WITH replication = {'class': 'SimpleStrategy'}"#;
        client.query(keyspace, TestParameters::default()).await;
        let create = r#"CREATE TABLE "Shop".t (k int PRIMARY KEY, a int, b text) WITH cdc = true"#;
        assert!(client.query(create, TestParameters::default()).await.extras.warnings[0].contains("WATCH"));
        let alterations = [
            r#"ALTER TABLE "Shop".t DROP a USING TIMESTAMP 5;"#,
            r#"ALTER TABLE "Shop".t ADD a int;"#,
            r#"ALTER TABLE "Shop".t DROP b USING TIMESTAMP 7;"#,
        ];
        for statement in alterations {
            client.query(statement, TestParameters::default()).await;
        }
        let rows = client.rows(r#"DESCRIBE TABLE "Shop".t WITH INTERNALS"#, TestParameters::default()).await;
        let found = cells(&rows).iter().map(text).collect::<Vec<_>>().join(" ");
        assert!(found.starts_with(r#""Shop" table t "#) && found.contains("cdc = true"), "{found}");
        assert!(
            found.contains("a int,\n    b text\n) WITH ID = ") && found.ends_with(&alterations.join("\n")),
            "{found}"
        );
    });
}

#[test]
fn reads_of_system_tables_and_descriptions_are_traced() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        for statement in ["SELECT release_version FROM system.local", "DESCRIBE KEYSPACES"] {
            let mut body = Vec::new();
            put_bytes(&mut body, Some(statement.as_bytes()));
            TestParameters::default().put(&mut body);
            let frame = NativeFrame { flags: 2, stream: 1, opcode: QUERY, body: body.into() };
            let id = client.handle_frame(frame).into_response().await.extras.trace.unwrap();
            let id = uuid::Uuid::from_bytes(id);
            let events = format!("SELECT activity FROM system_traces.events WHERE session_id = {id}");
            assert_eq!(client.rows(&events, TestParameters::default()).await.count, 2);
        }
    });
}
