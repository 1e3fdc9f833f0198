//! Tests of requests for one key.

use super::*;
use std::time::Duration;

#[test]
fn values_come_back_as_they_were_written() {
    run(async {
        let node = node_with(&[
            "CREATE TABLE bytes (k blob PRIMARY KEY, v blob)",
            "CREATE TABLE tags (k int PRIMARY KEY, v set<int>)",
            "CREATE TABLE readings (k int PRIMARY KEY, v list<double>)",
            "CREATE TABLE members (k int PRIMARY KEY)",
            r#"CREATE TABLE "Wide" (k int, c date, context text, "N" double, s int STATIC, PRIMARY KEY (k, c))"#,
        ])
        .await;
        let mut client = TestHttpClient::connect(&node).await;
        let binary: Vec<u8> = (0..=255).cycle().take(100_000).collect();

        for (path, value, media_type) in [
            ("kv/it's%20a/b", "it's;\né".as_bytes(), "text/plain; charset=utf-8"),
            ("kv/empty", b"", "text/plain; charset=utf-8"),
            ("lww/-7", b"1.5", "text/plain; charset=utf-8"),
            ("bytes/0xff00", &binary, "application/octet-stream"),
            ("tags/1", b"[1, 2]", "application/json"),
            ("tags/2", b"[]", "application/json"),
            ("readings/1", br#"[1.5, "NaN", "-Infinity"]"#, "application/json"),
            ("members/1", b"{}", "application/json"),
            ("Wide/1/2027-01-02", br#"{"N":"NaN","context":null}"#, "application/json"),
        ] {
            client.get(404, path).await;
            client.put(path, value).await;
            let read = client.get(200, path).await;
            assert_eq!((&read.body[..], read.header("Content-Type")), (value, media_type), "{path}");

            let head = client.expect(200, &format!("HEAD {path}"), &[], "").await;
            assert_eq!((head.body.len(), head.context()), (0, read.context()));
            client.expect(204, &format!("DELETE {path}"), &[("If-Match", read.header("ETag"))], "").await;
            client.get(404, path).await;
        }
    });
}

#[test]
fn context_supersedes_exactly_what_was_read() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;

        let missing = client.get(404, "kv/cart").await;
        assert_eq!(missing.json()["code"], "NOT_FOUND");
        client.expect(204, "PUT kv/cart", &missing.context(), "milk").await;
        let written = client.expect(204, "PUT kv/cart", &missing.context(), "tea").await;
        client.expect(204, "PUT kv/cart", &written.context(), "bread").await;
        let conflict = client.get(300, "kv/cart").await;
        assert_eq!(conflict.json()["values"], json!(["milk", "bread"]));

        client.expect(204, "DELETE kv/cart", &conflict.context(), "").await;
        client.expect(204, "PUT kv/cart", &conflict.context(), "both").await;
        let conflict = client.get(300, "kv/cart").await;
        let context = conflict.header("Dunlin-Context");
        let row =
            json!({"key": "cart", "values": ["both"], "deleted": true, "ttl": null, "context": context});
        assert_eq!(conflict.json(), row);

        client.expect(204, "DELETE kv/cart", &conflict.context(), "").await;
        let deleted = client.expect(404, "GET kv/cart", &[AS_JSON], "").await;
        assert_eq!([&deleted.json()["values"], &deleted.json()["deleted"]], [&json!([]), &json!(false)]);
        client.expect(204, "PUT kv/cart", &deleted.context(), "new").await;
        assert_eq!(client.expect(200, "GET kv/cart", &[AS_JSON], "").await.json()["values"], json!(["new"]));

        assert_eq!(
            client.expect(400, "PUT kv/other", &conflict.context(), "x").await.json()["code"],
            "BAD_CONTEXT"
        );
    });
}

#[test]
fn conditions_hold_in_both_conflict_modes() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        for path in ["kv/1", "lww/1"] {
            let (get, put) = (&format!("GET {path}"), &format!("PUT {path}"));
            client.expect(412, put, &[("If-Match", "*")], "1").await;
            client.expect(204, put, &[("If-None-Match", "*")], "1").await;
            let failed = client.expect(412, put, &[("If-None-Match", "*")], "2").await.json();
            assert_eq!([&failed["code"], &failed["applied"]], ["CONDITION_FAILED", "no"]);

            let read = client.get(200, path).await;
            let tag = read.header("ETag");
            client.expect(304, get, &[("If-None-Match", tag)], "").await;
            client.expect(204, put, &[("If-Match", tag)], "1").await;
            client.expect(412, put, &[("If-Match", tag)], "3").await;
            client.expect(204, put, &[("If-Match", "*")], "4.5").await;
            assert_eq!(client.expect(200, get, &[("If-None-Match", tag)], "").await.body, "4.5");
        }
    });
}

#[test]
fn retry_with_an_idempotency_key_is_not_applied_again() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        for id in ["order 17", "6f1c2a54-8d0e-4b7a-9c31-5e2f7a9b0d14"] {
            client.expect(204, "PUT kv/a", &[("Idempotency-Key", id)], "first").await;
            client.put("kv/a", "second").await;
            client.expect(204, "PUT kv/a", &[("Idempotency-Key", id)], "first").await;
            assert_eq!(client.get(200, "kv/a").await.body, "second");
        }
        for _ in 0..2 {
            client.expect(204, "PUT kv/b", &[("Idempotency-Key", "b"), ("If-None-Match", "*")], "x").await;
        }
    });
}

#[test]
fn ttl_is_shown_and_renewed_until_the_key_expires() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("kv/a?ttl=1000", "x").await;
        client.expect(204, "PATCH kv/a?ttl=5000", &[], "").await;

        node.advance_wall_clock(Duration::from_secs(2000));
        let left: u32 = client.get(200, "kv/a").await.header("Dunlin-TTL").parse().unwrap();
        assert!((2000..=3000).contains(&left), "{left}");

        node.advance_wall_clock(Duration::from_secs(4000));
        client.expect(404, "PATCH kv/a?ttl=5000", &[], "").await;
        client.get(404, "kv/a").await;

        // A row that has outlived its value is missing for conditions too.
        client.put("kv/a", "x").await;
        execute(&node, &["UPDATE kv SET value = null WHERE key = 'a'"]).await;
        client.get(404, "kv/a").await;
        client.expect(412, "PUT kv/a", &[("If-Match", "*")], "y").await;
        client.expect(204, "PUT kv/a", &[("If-None-Match", "*")], "y").await;

        client.expect(204, "PUT kv/a", &[("Dunlin-Context", "")], "sibling").await;
        client.expect(412, "PUT kv/a", &[("If-None-Match", "*")], "z").await;
        client.expect(204, "PUT kv/a", &[("If-Match", "*")], "z").await;
    });
}

#[test]
fn mistakes_are_problems_that_change_nothing() {
    run(async {
        let node = node_with(&[FILES, "CREATE TABLE wide (k int PRIMARY KEY, a int, b int)"]).await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("kv/a", "kept").await;
        client.put("files/b/a", "kept").await;

        let none = ("Accept", "*/*");
        for (status, line, header, body, detail) in [
            (400, "GET /kv/a", none, &b""[..], "/v1/KEYSPACE/TABLE/KEY"),
            (400, "GET carts/a", none, b"", "table carts does not exist"),
            (400, "GET /v1/system/local", none, b"", "system keyspace"),
            (400, "GET lww/x", none, b"", "column k"),
            (400, "GET kv/%ff", none, b"", "UTF-8"),
            (400, "GET kv/a?consistency=most", none, b"", "consistency"),
            (400, "PUT kv/a?tll=5", none, b"x", "tll"),
            (400, "PUT kv/a?ttl=-1", none, b"x", "TTL"),
            (400, "PATCH kv/missing?ttl=-1", ("If-Match", "\"x\""), b"", "TTL"),
            (400, "PUT kv/a?ttl=1&ttl=2", none, b"x", "twice"),
            (400, "PUT kv/a", none, b"\xff", "blobs"),
            (400, "PUT kv/a", ("Dunlin-Context", "undefined"), b"x", "context"),
            (400, "PUT kv/a", ("If-None-Match", "\"x\""), b"x", "If-None-Match"),
            (400, "PUT lww/1", ("Dunlin-Context", "x"), b"1", "If-Match"),
            (400, "PUT wide/1", none, br#"{"c": 1}"#, "a, b"),
            (400, "PUT wide/1", none, br#"{"a": 1} x"#, "invalid JSON"),
            (400, "PATCH kv/a", none, b"x", "ttl"),
            (400, "DELETE kv/", none, b"", "key length"),
            (400, "DELETE files/b", none, b"", "prefix"),
            (400, "DELETE files/b?prefix=", ("If-Match", "*"), b"", "one key"),
            (400, "DELETE files/b/?prefix=", none, b"", "prefix"),
            (400, "GET kv/a?sibling=-1", none, b"", "position"),
            (400, "DELETE kv/a?sibling=0", none, b"", "sibling"),
            (400, "DELETE kv?prefix=", none, b"", "bucket"),
            (400, "GET kv?watch&prefix=a", none, b"", "bucket"),
            (405, "DELETE kv", none, b"", "key column key"),
            (405, "POST kv/a", none, b"x", "PUT"),
            (503, "PUT kv/a?consistency=two", none, b"x", "TWO"),
        ] {
            let response = client.expect(status, line, &[header], body).await;
            let problem = response.json();
            assert_eq!(response.header("Content-Type"), "application/problem+json");
            assert_eq!([&problem["status"], &problem["applied"]], [&json!(status), &json!("no")]);
            assert!(problem["detail"].as_str().unwrap().contains(detail), "{line}: {problem}");
        }

        client.expect(204, "DELETE files/b/", &[], "").await;
        for path in ["kv/a", "files/b/a"] {
            assert_eq!(client.get(200, path).await.body, "kept");
        }
    });
}

#[test]
fn key_whose_value_has_expired_is_not_renewed() {
    run(async {
        let node =
            node_with(&["CREATE TABLE leases (k text PRIMARY KEY, v text) WITH default_time_to_live = 2"])
                .await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("leases/a?ttl=600", "ann").await;
        execute(&node, &["UPDATE leases SET v = 'bob' WHERE k = 'a'"]).await;
        node.advance_wall_clock(Duration::from_secs(5));

        let missing = client.get(404, "leases/a").await;
        client.expect(404, "PATCH leases/a?ttl=60", &[], "").await;
        client.expect(412, "PATCH leases/a?ttl=60", &[("If-Match", missing.header("ETag"))], "").await;
    });
}

#[test]
fn another_body_under_a_used_idempotency_key_is_refused() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        let id = &[("Idempotency-Key", "order-7")];
        client.expect(204, "PUT kv/a", id, "pending").await;
        assert_eq!(client.expect(400, "PUT kv/a", id, "paid").await.json()["applied"], "no");
        client.expect(400, "DELETE kv/a", id, "").await;
        client.expect(400, "POST kv", id, r#"{"put": [{"key": "a", "value": "paid"}]}"#).await;
        assert_eq!(client.get(200, "kv/a").await.body, "pending");
    });
}
