//! Tests of listings and of lists of keys.

use super::*;

#[test]
fn prefix_is_listed_in_pages_that_keep_siblings_together() {
    run(async {
        let node = node_with(&[FILES]).await;
        let mut client = TestHttpClient::connect(&node).await;
        for (base, scans) in [("kv", true), ("files/b", false)] {
            for name in ["%25", "%25/1", "%25/2", "%25/3", "%250", "x/1"] {
                client.put(&format!("{base}/{name}"), name).await;
            }
            client.expect(204, &format!("PUT {base}/%25/2"), &[("Dunlin-Context", "")], "sibling").await;

            let mut listed = Vec::new();
            let mut page = Some(String::new());
            while let Some(token) = page {
                let response = client.get(200, &format!("{base}/?prefix=%25/&limit=1&page={token}")).await;
                assert_eq!(response.headers.contains_key("Dunlin-Warning"), scans);
                let values = response.of_rows("values");
                assert!(values.get(1).is_none());
                listed.extend(values.get(0).cloned());
                page = response.json()["page"].as_str().map(str::to_owned);
            }
            listed.sort_by_key(Value::to_string);
            assert_eq!(json!(listed), json!([["%25/1"], ["%25/2", "sibling"], ["%25/3"]]));
        }

        client.expect(204, "DELETE files/b?prefix=%25/", &[], "").await;
        assert_eq!(
            client.get(200, "files/b").await.of_rows("key"),
            json!([["b", "%"], ["b", "%0"], ["b", "x/1"]])
        );
    });
}

#[test]
fn deletion_with_an_empty_prefix_keeps_the_static_columns() {
    run(async {
        let node = node_with(&[
            "CREATE TABLE files (bucket text, name text, owner text STATIC, data text, PRIMARY KEY (bucket, name))",
            "INSERT INTO files (bucket, name, owner, data) VALUES ('b', '', 'ann', 'x')",
        ])
        .await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("files/b/a", "x").await;
        assert_eq!(client.get(200, "files/b?prefix=").await.of_rows("key"), json!([["b", ""], ["b", "a"]]));

        client.expect(204, "DELETE files/b?prefix=", &[], "").await;
        assert_eq!(client.get(200, "files/b").await.of_rows("key"), json!([]));
        let reply = TextSession::new(Arc::clone(&node.services)).execute("SELECT owner FROM files").await;
        assert!(format!("{reply:?}").contains("ann"), "{reply:?}");
    });
}

#[test]
fn partition_with_static_columns_is_listed_and_emptied_although_its_keys_are_not_text() {
    run(async {
        let node = node_with(&[
            "CREATE TABLE pages (book text, number int, author text STATIC, body text, PRIMARY KEY (book, number))",
            "INSERT INTO pages (book, number, author, body) VALUES ('b', -1, 'ann', 'x')",
        ])
        .await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("pages/b/7", "x").await;
        for path in ["pages/b", "pages/b?prefix="] {
            assert_eq!(client.get(200, path).await.of_rows("key"), json!([["b", -1], ["b", 7]]));
        }
        client.get(400, "pages/b?prefix=7").await;

        client.expect(204, "DELETE pages/b?prefix=", &[], "").await;
        assert_eq!(client.get(200, "pages/b").await.of_rows("key"), json!([]));
        let reply = TextSession::new(Arc::clone(&node.services)).execute("SELECT author FROM pages").await;
        assert!(format!("{reply:?}").contains("ann"), "{reply:?}");
    });
}

#[test]
fn many_keys_are_written_and_read_with_their_contexts() {
    run(async {
        let node = node_with(&[FILES]).await;
        let mut client = TestHttpClient::connect(&node).await;
        let keys: Vec<Value> = (0..200).map(|n| json!([format!("b{}", n % 7), n.to_string()])).collect();
        let puts: Value = keys[1..].iter().map(|key| json!({"key": key, "value": key[1]})).collect();
        client
            .expect(204, "POST files", &[("Idempotency-Key", "load")], json!({"put": puts}).to_string())
            .await;

        let read = client.expect(200, "POST files", &[], json!({"get": keys}).to_string()).await;
        assert_eq!(read.of_rows("key"), json!(keys));
        assert_eq!([&read.of_rows("values")[0], &read.of_rows("values")[199]], [&json!([]), &json!(["199"])]);

        client.put("files/b0/0", "concurrent").await;
        let contexts = read.of_rows("context");
        let writes = json!({
            "put": [
                {"key": keys[0], "value": "x", "context": contexts[0]},
                {"key": keys[1], "value": "x", "context": contexts[1], "ttl": 1000},
                {"key": keys[2], "value": "x", "context": null},
            ],
            "delete": [{"key": keys[3], "context": contexts[3]}],
        });
        client.expect(204, "POST files", &[], writes.to_string()).await;
        for (status, path) in [(300, "b0/0"), (200, "b1/1"), (300, "b2/2"), (404, "b3/3")] {
            client.get(status, &format!("files/{path}")).await;
        }
    });
}

#[test]
fn list_with_an_invalid_entry_writes_nothing() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        let valid = json!({"key": "a", "value": "x"});
        for (status, body) in [
            (400, json!({"put": [valid, {"key": "b"}]})),
            (400, json!({"put": [valid, {"key": null, "value": "x"}]})),
            (400, json!({"put": [valid, {"key": "b", "value": "x", "context": "wrong"}]})),
            (400, json!({"put": [valid], "get": []})),
            (400, json!({"put": [valid], "remove": []})),
            (400, json!({"put": [valid], "delete": [["b"]]})),
            (413, json!({"put": vec![&valid; 1001]})),
            (204, json!({"put": []})),
        ] {
            client.expect(status, "POST kv", &[], body.to_string()).await;
        }
        client.get(404, "kv/a").await;
    });
}

#[test]
fn siblings_that_spell_their_key_differently_are_one_row() {
    run(async {
        let node = node_with(&[
            "CREATE TABLE t (k int, c decimal, v text, PRIMARY KEY (k, c)) WITH conflicts = 'siblings'",
        ])
        .await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("t/1/1.5", "a").await;
        client.expect(204, "PUT t/1/1.50", &[("Dunlin-Context", "")], "b").await;
        assert_eq!(client.get(200, "t/1").await.of_rows("values"), json!([["a", "b"]]));
    });
}

#[test]
fn counters_are_read_and_deleted() {
    run(async {
        let node = node_with(&[
            "CREATE TABLE t (k int PRIMARY KEY, n counter)",
            "UPDATE t SET n = n + 3 WHERE k IN (1, 2)",
        ])
        .await;
        let mut client = TestHttpClient::connect(&node).await;
        assert_eq!(client.get(200, "t").await.of_rows("values"), json!([[3], [3]]));
        client
            .expect(204, "POST t", &[("Idempotency-Key", "x")], r#"{"delete": [{"key": 1}, {"key": 2}]}"#)
            .await;
        client.get(404, "t/1").await;
    });
}

#[test]
fn list_that_writes_a_key_twice_is_refused() {
    run(async {
        let node = node_with(&["CREATE TABLE prices (k text, c decimal, v int, PRIMARY KEY (k, c))"]).await;
        let mut client = TestHttpClient::connect(&node).await;
        for (table, body) in [
            ("kv", r#"{"put": [{"key": "a", "value": "x"}, {"key": "\u0061", "value": "y"}]}"#),
            ("kv", r#"{"delete": [{"key": "a"}], "put": [{"key": "a", "value": "x"}]}"#),
            ("prices", r#"{"put": [{"key": ["a", 1.5], "value": 1}, {"key": ["a", 1.50], "value": 2}]}"#),
        ] {
            let problem = client.expect(400, &format!("POST {table}"), &[], body).await.json();
            assert!(problem["detail"].as_str().unwrap().contains("written twice"), "{problem}");
            assert_eq!(client.get(200, table).await.of_rows("key"), json!([]));
        }
        let read = client.expect(200, "POST kv", &[], r#"{"get": ["a", "a"]}"#).await;
        assert_eq!(read.of_rows("key"), json!(["a", "a"]));
    });
}

#[test]
fn client_that_asks_for_bytes_gets_no_json_with_a_status_of_success() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        let bytes = [("Accept", "application/octet-stream")];
        client.expect(204, "POST kv", &bytes, r#"{"put": [{"key": "a", "value": "x"}]}"#).await;
        client.expect(406, "GET kv", &bytes, "").await;
        client.expect(406, "POST kv", &bytes, r#"{"get": ["a"]}"#).await;
        client.expect(406, "POST /v1/statement", &bytes, r#"{"statement": "TRUNCATE kv"}"#).await;
        client.get(200, "kv/a").await;
    });
}

/// Checks that a list of these keys, each given by its path and as JSON, has what single reads of them have.
async fn assert_list_equals_single_reads(client: &mut TestHttpClient, table: &str, keys: &[(String, Value)]) {
    let mut expected = Vec::new();
    for (path, key) in keys {
        let (head, body) = client.start(&format!("GET {table}/{path}"), &[AS_JSON], b"").await.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let context = head.headers["Dunlin-Context"].to_str().unwrap();
        expected.push(match head.status.as_u16() {
            404 => json!({"key": key, "values": [], "deleted": false, "ttl": null, "context": context}),
            _ => serde_json::from_slice(&body).unwrap(),
        });
    }
    let body = json!({"get": Vec::from_iter(keys.iter().map(|(_, key)| key))}).to_string();
    for level in ["QUORUM", "SERIAL"] {
        let list = client.expect(200, &format!("POST {table}?consistency={level}"), &[], &body).await;
        assert_eq!(list.json()["rows"], json!(expected), "{table} at {level}");
    }
}

#[test]
fn list_has_the_state_and_context_of_each_key_in_the_order_of_the_request() {
    for mode in ["siblings", "last_write_wins"] {
        for key in ["(c)", "((k, c))", "(k, c)"] {
            run(async {
                let (columns, base) = if key == "(c)" { ("", "") } else { ("k text, ", "b/") };
                let statics = if key == "(k, c)" { "s text STATIC, " } else { "" };
                let create = format!(
                    "CREATE TABLE t ({columns}c text, {statics}v text, PRIMARY KEY {key}) WITH conflicts = '{mode}'"
                );
                let node = node_with(&[&create]).await;
                let mut client = TestHttpClient::connect(&node).await;
                for name in ["live", "two", "deleted", "conflict", "expired?ttl=5", "ranged"] {
                    client.put(&format!("t/{base}{name}"), name).await;
                }
                let blind = &[("Dunlin-Context", "")][..usize::from(mode == "siblings")];
                client.expect(204, &format!("PUT t/{base}two"), blind, "sibling").await;
                client.expect(204, &format!("DELETE t/{base}conflict"), blind, "").await;
                client.expect(204, &format!("DELETE t/{base}deleted"), &[], "").await;
                if !statics.is_empty() {
                    execute(&node, &["UPDATE t SET s = 'x' WHERE k IN ('b', 'other')"]).await;
                    client.expect(204, "DELETE t/b?prefix=r", &[], "").await;
                }
                node.advance_wall_clock(std::time::Duration::from_secs(6));

                let names =
                    ["two", "absent", "live", "live", "expired", "ranged", "deleted", "conflict", "two"];
                let of_name = |name| {
                    (format!("{base}{name}"), if base.is_empty() { json!(name) } else { json!(["b", name]) })
                };
                let mut keys = Vec::from(names.map(of_name));
                if !base.is_empty() {
                    keys.insert(3, ("other/live".to_owned(), json!(["other", "live"])));
                }
                assert_list_equals_single_reads(&mut client, "t", &keys).await;
            });
        }
    }
}

#[test]
fn list_tells_apart_partitions_but_not_rows_whose_keys_are_spelled_differently() {
    run(async {
        let node = node_with(&[
            "CREATE TABLE one (k decimal PRIMARY KEY, v text)",
            "CREATE TABLE two (k bigint, c decimal, v text, PRIMARY KEY (k, c)) WITH CLUSTERING ORDER BY (c DESC)",
        ])
        .await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("one/1.50", "x").await;
        client.put("two/-1/1.50", "x").await;
        for (table, keys, values) in [
            ("one", "[1.50, 1.5]", json!([["x"], []])),
            ("two", "[[-1, 1.5], [-1, 2], [-1, 1.500]]", json!([["x"], [], ["x"]])),
        ] {
            let list =
                client.expect(200, &format!("POST {table}"), &[], format!(r#"{{"get": {keys}}}"#)).await;
            assert_eq!(list.of_rows("values"), values);
        }
    });
}

#[test]
fn list_has_documents_and_counters_that_are_live_deleted_or_absent() {
    run(async {
        let node = node_with_default_tables(&[
            "UPDATE counts SET value += 2 WHERE key IN ('a', 'b')",
            "DELETE FROM counts WHERE key = 'b'",
        ])
        .await;
        let mut client = TestHttpClient::connect(&node).await;
        for key in ["a", "b", "c?ttl=5"] {
            client.put(&format!("docs/{key}"), r#"{"n": 1}"#).await;
        }
        client.expect(204, "DELETE docs/b", &[], "").await;
        node.advance_wall_clock(std::time::Duration::from_secs(6));
        let keys = ["d", "c", "b", "a"];
        assert_list_equals_single_reads(&mut client, "docs", &keys.map(|key| (key.to_owned(), json!(key))))
            .await;
        let counts = client.expect(200, "POST counts", &[], json!({"get": keys}).to_string()).await;
        assert_eq!(counts.of_rows("values"), json!([[], [], [], [2]]));
    });
}

#[test]
fn list_may_exceed_the_result_of_a_statement_but_not_the_limit_of_a_response() {
    run(async {
        let settings = dunlin_query::ClientSettings { unpaged_bytes: 20_000, ..Default::default() };
        let node = TestNode::with(settings).await;
        let mut client = TestHttpClient::connect(&node).await;
        let keys = Vec::from_iter((0..50).rev().map(|n| n.to_string()));
        let values = Vec::from_iter(keys.iter().map(|key| [format!("{key:>1000}")]));
        for (key, [value]) in keys.iter().zip(&values) {
            client.put(&format!("kv/{key}"), value).await;
        }
        let list = client.expect(200, "POST kv", &[], json!({"get": keys[..30]}).to_string()).await;
        assert!(list.of_rows("values") == json!(values[..30]));
        client.expect(413, "POST kv", &[], json!({"get": keys}).to_string()).await;
        client.expect(400, "POST kv", &[], r#"{"get": ["1", ""]}"#).await;
        assert_eq!(client.expect(200, "POST kv", &[], r#"{"get": []}"#).await.json(), json!({"rows": []}));
    });
}

/// Clients remove dot segments from a URL, so the manual advises these two ways to such keys.
#[test]
fn key_with_dot_segments_is_reached_in_a_body_or_with_encoded_slashes() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("kv/alice%2F..%2Fbob", "encoded").await;
        client.expect(204, "POST kv", &[], r#"{"put": [{"key": "..", "value": "dots"}]}"#).await;
        let rows = client.expect(200, "POST kv", &[], r#"{"get": ["alice/../bob", "..", "bob"]}"#).await;
        assert_eq!(rows.of_rows("values"), json!([["encoded"], ["dots"], []]));
    });
}
