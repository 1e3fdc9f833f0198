//! Tests of `POST /v1/statement`.

use super::*;
use crate::text::tests::audit;
use dunlin_query::ClientSettings;
use dunlin_query::tracking::audit::{AuditCategory, AuditStream};

const POST: &str = "POST /v1/statement";
const NUMBERS: &str = "CREATE TABLE t (k int, c int, v text, PRIMARY KEY (k, c))";

impl TestHttpClient {
    async fn post(&mut self, status: u16, body: Value) -> Value {
        self.expect(status, POST, &[], body.to_string()).await.json()
    }

    /// Runs a statement, and returns the rows of its first page.
    pub(super) async fn rows(&mut self, statement: &str, values: Value) -> Value {
        self.post(200, json!({"statement": statement, "values": values})).await["rows"].take()
    }

    /// Checks that a request gets status 400, with a detail that contains `expected`.
    async fn rejects(&mut self, headers: &[(&str, &str)], body: Value, expected: &str) {
        let problem = self.expect(400, POST, headers, body.to_string()).await.json();
        assert!(problem["detail"].as_str().unwrap().contains(expected), "{body}: {problem}");
        assert_eq!(problem["applied"], "no");
    }

    /// Returns the rows of each page of a statement.
    async fn pages(&mut self, mut body: Value) -> Vec<Vec<Value>> {
        let mut pages = Vec::new();
        while pages.is_empty() || !body["page"].is_null() {
            let result = self.post(200, body.clone()).await;
            pages.push(result["rows"].as_array().unwrap().clone());
            body["page"] = result["page"].clone();
        }
        pages
    }
}

#[test]
fn table_is_created_written_and_read_with_typed_values() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        let create =
            "CREATE TABLE users (id uuid PRIMARY KEY, email text, age int, tags set<text>, photo blob);";
        assert_eq!(
            client.post(200, json!({"statement": create})).await,
            json!({"columns": [], "rows": [], "page": null, "context": null, "applied": true})
        );
        client.post(409, json!({"statement": create})).await;
        client.rows("CREATE INDEX ON users (email)", json!(null)).await;

        let email = "'); DROP TABLE users; --\"";
        let insert =
            "INSERT INTO users (id, email, age, tags, photo) VALUES (uuid(), ?, ?, ?, ?) USING TTL ?";
        client.rows(insert, json!([email, null, ["b", "a"], "0xcafe", 100])).await;
        let select = "SELECT age, tags, photo FROM users WHERE email = :userEmail LIMIT :n";
        assert_eq!(
            client.post(200, json!({"statement": select, "values": {"userEmail": email, "n": 5}})).await,
            json!({
                "columns": [
                    {"name": "age", "type": "int"},
                    {"name": "tags", "type": "set<text>"},
                    {"name": "photo", "type": "blob"},
                ],
                "rows": [{"age": null, "tags": ["a", "b"], "photo": "0xcafe"}],
                "page": null, "context": null, "applied": true,
            })
        );

        let tables = "SELECT table_name FROM system_schema.tables WHERE keyspace_name = ? AND table_name = ?";
        assert_eq!(client.rows(tables, json!(["dunlin", "users"])).await, json!([{"table_name": "users"}]));
        assert!(client.rows("DESCRIBE TABLE users", json!([])).await.to_string().contains("CREATE INDEX"));
        assert_eq!(
            client.rows("SHOW VERSION", json!([])).await,
            json!([{"version": env!("CARGO_PKG_VERSION")}])
        );
    });
}

#[test]
fn invalid_request_says_what_to_change_and_writes_nothing() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        let insert = "INSERT INTO kv (key, value) VALUES (:k, :v)";
        for (values, expected) in [
            (json!(["a"]), "2 bind markers, but the request has 1 value"),
            (json!(["a", 1]), "value 2, for v"),
            (json!({"k": "a"}), "no member v"),
            (json!({"k": "a", "v": "x", "w": "y"}), "value w has no bind marker"),
            (json!({"k": "a", "K": "b", "v": "x"}), "given twice"),
            (json!("a"), "must be an array"),
        ] {
            client.rejects(&[], json!({"statement": insert, "values": values}), expected).await;
        }
        for (statement, expected) in [
            ("USE dunlin", "?keyspace="),
            ("CONSISTENCY ONE", "?consistency="),
            ("SERIAL CONSISTENCY", "?serial_consistency="),
            ("PAGING 5", "limit"),
            ("LOGIN 'a' 'b'", "basic authentication"),
            ("QUIT", "no sessions"),
            ("SELECT key, value AS key FROM kv", "rename one with AS"),
        ] {
            client.rejects(&[], json!({"statement": statement}), expected).await;
        }
        let mixed = "SELECT * FROM kv WHERE key = :a LIMIT :a";
        client.rejects(&[], json!({"statement": mixed, "values": {"a": "1"}}), "both text and int").await;
        client.rejects(&[], json!({"statement": "DROP TABLE kv", "values": [1]}), "0 bind markers").await;
        client.rejects(&[], json!({"statement": "SHOW VERSION", "limit": 0}), "limit must be").await;
        client.rejects(&[], json!({"statement": "SHOW VERSION", "value": []}), "unknown field").await;
        client.rejects(&[], json!(["SHOW VERSION"]), "expected a JSON object").await;

        let valid = json!({"statement": insert, "values": ["a", "x"]});
        for header in ["If-Match", "If-None-Match", "Dunlin-Context", "Dunlin-TTL"] {
            client.rejects(&[(header, "1")], valid.clone(), header).await;
        }
        client
            .rejects(&[], json!({"statement": insert, "values": ["a", "x"], "page": "x"}), "no pages")
            .await;
        client.expect(400, &format!("{POST}?ttl=5"), &[], valid.to_string()).await;
        client.expect(403, POST, &[("Origin", "https://other.example")], valid.to_string()).await;
        let misdirected =
            client.expect(421, POST, &[("Host", "upstream_name")], valid.to_string()).await.json();
        assert!(misdirected["detail"].as_str().unwrap().contains("proxy_set_header Host $http_host;"));
        assert_eq!(client.get(405, "/v1/statement").await.header("Allow"), "POST");
        client.get(404, "kv/a").await;

        let problem = client.post(400, json!({"statement": "SELECT *\nFORM kv"})).await;
        assert_eq!([&problem["code"], &problem["line"]], [&json!("SYNTAX"), &json!(2)]);
    });
}

#[test]
fn siblings_contexts_and_conditions_are_as_in_the_text_protocol() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        let read = json!({"statement": "SELECT value, CONTEXT(value) AS c FROM kv WHERE key = 'a'"});
        let missing = client.post(200, read.clone()).await;
        let write = "UPDATE kv USING CONTEXT ? SET value = ? WHERE key = 'a'";
        for value in ["x", "y"] {
            let written =
                client.post(200, json!({"statement": write, "values": [missing["context"], value]})).await;
            assert!(written["context"].is_string(), "{written}");
        }
        let rows = client.post(200, read).await["rows"].take();
        assert_eq!([&rows[0]["value"], &rows[1]["value"]], ["x", "y"]);
        client.rows(write, json!([rows[0]["c"], "z"])).await;

        let swap =
            json!({"statement": "UPDATE kv SET value = 'new' WHERE key = 'a' IF value = ?", "values": ["z"]});
        let response = client.expect(200, POST, &[], swap.to_string()).await;
        let applied = response.json();
        let stored =
            client.rows("SELECT CONTEXT(value) AS c, WRITETIME(value) AS t FROM kv", json!([])).await;
        assert_eq!(applied["context"], stored[0]["c"]);
        assert_eq!(response.header("Dunlin-Fencing-Token"), stored[0]["t"].to_string());
        assert_eq!([&applied["applied"], &applied["rows"]], [&json!(true), &json!([])]);
        let failed = client.post(200, swap).await;
        assert_eq!([&failed["applied"], &failed["rows"]], [&json!(false), &json!([{"value": "new"}])]);
        let absent = client.post(200, json!({"statement": "DELETE FROM kv WHERE key = 'b' IF EXISTS"})).await;
        assert_eq!(
            absent,
            json!({"columns": [], "rows": [], "page": null, "context": null, "applied": false})
        );
    });
}

#[test]
fn pages_end_at_the_limit_and_at_the_size_of_their_json() {
    run(async {
        let node =
            TestNode::with(ClientSettings { unsent_bytes: 200_000, ..ClientSettings::default() }).await;
        execute(&node, &[NUMBERS]).await;
        let mut client = TestHttpClient::connect(&node).await;
        // As JSON, a control character takes six bytes.
        let value = "\u{1}".repeat(10_000);
        for c in 0..7 {
            client.rows("INSERT INTO t (k, c, v) VALUES (1, ?, ?)", json!([c, value])).await;
            client.put(&format!("kv/{c}"), "x").await;
        }
        let sizes = |pages: &[Vec<Value>]| Vec::from_iter(pages.iter().map(Vec::len));

        let descending = "SELECT c FROM t WHERE k = ? ORDER BY c DESC LIMIT 5";
        let pages = client.pages(json!({"statement": descending, "values": [1], "limit": 2})).await;
        assert_eq!(sizes(&pages), [2, 2, 1]);
        assert_eq!(pages.concat(), [6, 5, 4, 3, 2].map(|c| json!({"c": c})));

        let keys = json!({"statement": "SELECT key FROM kv WHERE key IN ?", "values": [["1", "2", "3"]], "limit": 2});
        assert_eq!(sizes(&client.pages(keys).await), [2, 1]);

        let pages = client.pages(json!({"statement": "SELECT c, v FROM t"})).await;
        assert!(
            pages.len() > 1 && pages.concat() == Vec::from_iter((0..7).map(|c| json!({"c": c, "v": value})))
        );
        client.rejects(&[], json!({"statement": "SELECT c FROM t", "page": "x"}), "invalid page token").await;
    });
}

#[test]
fn watch_continues_from_its_page() {
    run(async {
        let node = TestNode::start().await;
        let (mut watcher, mut writer) =
            (TestHttpClient::connect(&node).await, TestHttpClient::connect(&node).await);
        let mut body =
            json!({"statement": "WATCH value FROM kv WHERE key = ? USING SINCE NOW", "values": ["a"]});
        body["page"] = watcher.post(200, body.clone()).await["page"].take();

        let write = async {
            node.until_polls_waiting(1).await;
            writer.put("kv/a", "x").await;
        };
        let (changes, ()) = futures::join!(watcher.post(200, body), write);
        assert_eq!(changes["rows"][0], json!({"[change]": "row", "key": "a", "value": "x", "[token]": null}));
        assert_eq!(changes["rows"][1]["[token]"], changes["page"]);
    });
}

#[test]
fn idempotency_key_deduplicates_writes_or_is_rejected() {
    run(async {
        let tables = [
            "CREATE TABLE hits (k int PRIMARY KEY, n counter)",
            "CREATE TABLE log (k int PRIMARY KEY, l list<int>)",
        ];
        let node = node_with(&tables).await;
        let mut client = TestHttpClient::connect(&node).await;
        for (key, statement) in [
            ("a", "UPDATE hits SET n = n + 1 WHERE k = 1"),
            ("b", "BEGIN COUNTER BATCH UPDATE hits SET n = n + 10 WHERE k IN (1, 2); APPLY BATCH"),
            ("c", "UPDATE log SET l = l + [1] WHERE k = 1"),
            (
                "d",
                "BEGIN BATCH UPDATE log SET l = l + [2] WHERE k = 1; UPDATE log SET l = l + [3] WHERE k = 2; APPLY BATCH",
            ),
            ("e", "INSERT INTO kv (key, value) VALUES ('a', 'x') IF NOT EXISTS"),
            ("f", "SELECT * FROM kv"),
        ] {
            for _ in 0..2 {
                let body = json!({"statement": statement}).to_string();
                assert_eq!(
                    client.expect(200, POST, &[("Idempotency-Key", key)], body).await.json()["applied"],
                    true
                );
            }
        }
        assert_eq!(
            client.rows("SELECT n FROM hits WHERE k IN (1, 2)", json!([])).await,
            json!([{"n": 11}, {"n": 10}])
        );
        assert_eq!(
            client.rows("SELECT l FROM log WHERE k IN (1, 2)", json!([])).await,
            json!([{"l": [1, 2]}, {"l": [3]}])
        );

        for statement in [
            "TRUNCATE kv",
            "UPDATE log SET l[0] = 5 WHERE k = 1",
            "DELETE FROM kv USING REQUEST '7b1d4d0e-2a52-4a0e-9d5c-0f3a5d1c2b4e' WHERE key = 'a'",
        ] {
            client
                .rejects(&[("Idempotency-Key", "g")], json!({"statement": statement}), "Idempotency-Key")
                .await;
        }
        client.get(200, "kv/a").await;
    });
}

#[test]
fn cached_plan_belongs_to_one_keyspace_and_schema() {
    run(async {
        let node = node_with(&[
            "CREATE KEYSPACE other WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
            "CREATE TABLE other.kv (key text PRIMARY KEY, n int)",
            "INSERT INTO other.kv (key, n) VALUES ('a', 1)",
            "INSERT INTO kv (key, value) VALUES ('a', 'x')",
        ])
        .await;
        let mut client = TestHttpClient::connect(&node).await;
        let text = "SELECT * FROM kv WHERE key = ?";
        let body = json!({"statement": text, "values": ["a"]}).to_string();
        for _ in 0..2 {
            assert_eq!(client.expect(200, POST, &[], &body).await.of_rows("value"), json!(["x"]));
            let other = client.expect(200, &format!("{POST}?keyspace=other"), &[], &body).await;
            assert_eq!(other.of_rows("n"), json!([1]));
        }
        assert!(node.services.plans.lock().get_text("other", text, &node.services.view().schema).is_some());
        client.expect(400, &format!("{POST}?consistency=ANY"), &[], &body).await;
        client.expect(503, &format!("{POST}?consistency=TWO"), &[], &body).await;

        client.rows("ALTER TABLE kv ADD extra int", json!([])).await;
        assert_eq!(client.rows(text, json!(["a"])).await, json!([{"key": "a", "extra": null, "value": "x"}]));
    });
}

#[test]
fn large_statement_is_bounded_by_the_memory_for_work() {
    run(async {
        let node = TestNode::with(ClientSettings { work_bytes: 4 << 20, ..ClientSettings::default() }).await;
        execute(&node, &[NUMBERS]).await;
        let mut client = TestHttpClient::connect(&node).await;
        let value = "a".repeat(500_000);
        client.rows("INSERT INTO kv (key, value) VALUES ('a', :v)", json!({"v": value})).await;
        client.rows(&format!("INSERT INTO kv (key, value) VALUES (?, '{value}')"), json!(["b"])).await;
        let rows = client.rows("SELECT value FROM kv WHERE key IN ('a', 'b')", json!([])).await;
        assert!(rows == json!([{"value": value}, {"value": value}]));

        let many = json!({"statement": "SELECT * FROM t WHERE k IN ?", "values": [vec![0; 200_000]]});
        client.post(413, many).await;
        let repeated = format!("SELECT * FROM kv WHERE value IN ({}) ALLOW FILTERING", [":v"; 40].join(", "));
        client.post(413, json!({"statement": repeated, "values": {"v": value}})).await;
        assert_eq!(node.services.work_budget.available(), 4 << 20);
    });
}

#[test]
fn roles_apply_to_cached_plans_and_no_password_or_value_is_kept() {
    run(async {
        let node = TestNode::start().await;
        let reader = create_reader(&node, "{}").await;
        let admin = format!("Basic {}", BASE64.encode(format!("admin:{SUPERUSER_PASSWORD}").as_bytes()));
        let (reader, admin) = ([("Authorization", reader.as_str())], [("Authorization", admin.as_str())]);
        let mut client = TestHttpClient::connect(&node).await;
        let categories =
            [AuditCategory::Rejected, AuditCategory::Role, AuditCategory::Write, AuditCategory::Login];
        audit::select(&node, &categories, &[], &[]);

        let write =
            json!({"statement": "INSERT INTO kv (key, value) VALUES ('a', ?)", "values": ["hidden-value"]});
        for (status, headers) in [(200, &admin[..]), (403, &reader), (401, &[])] {
            client.expect(status, POST, headers, write.to_string()).await;
        }
        for (status, text) in [
            (200, "CREATE ROLE ann WITH PASSWORD = 'hidden-password'"),
            (400, "CREATE ROLE bob WITH PASSWORD 'hidden-password' AND"),
            (400, "LOGIN 'ann' 'hidden-password'"),
        ] {
            client.expect(status, POST, &admin, json!({"statement": text}).to_string()).await;
            assert!(
                node.services.plans.lock().get_text("dunlin", text, &node.services.view().schema).is_none()
            );
        }

        let records = AuditStream::ALL.map(|stream| audit::take(&node, stream).join("\n")).join("\n");
        for expected in
            ["admin OK INSERT", "reader UNAUTHORIZED INSERT", "admin OK CREATE ROLE ann", "INVALID LOGIN"]
        {
            assert!(records.contains(expected), "{expected}: {records}");
        }
        assert!(!records.contains("hidden"), "{records}");
    });
}
