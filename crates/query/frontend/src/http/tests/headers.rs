//! Tests of the headers that select a representation, state a condition, or change the meaning of a write.

use super::*;

const BLOBS: &str = "CREATE TABLE bytes (k text PRIMARY KEY, v blob)";

#[test]
fn write_that_would_be_misread_is_refused_and_changes_nothing() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("kv/a", "kept").await;

        let list = r#"{"put": [{"key": "a", "value": "x"}]}"#;
        for (status, line, header, body) in [
            (400, "PUT kv/a", ("Content-Range", "bytes 2-3/4"), "pt"),
            (400, "PUT kv/a", ("Content-Range", "bytes */4"), ""),
            (400, "PUT kv/a", ("X-Update-Range", "append"), "x"),
            (400, "PUT kv/a", ("Upload-Offset", "2"), "pt"),
            (400, "PUT kv/a", ("Upload-Complete", "?0"), "ke"),
            (400, "PUT kv/a", ("X-HTTP-Method-Override", "DELETE"), ""),
            (400, "PUT kv/a", ("If-Unmodified-Since", "Sat, 01 Jan 2000 00:00:00 GMT"), "x"),
            (400, "PUT kv/a", ("Transfer-Encoding", "gzip, chunked"), "x"),
            (400, "PUT kv/a", ("Dunlin-TTL", "60"), "x"),
            (400, "DELETE kv/a", ("Range", "bytes=2-"), ""),
            (415, "PUT kv/a", ("Content-Encoding", "gzip"), "x"),
            (415, "PUT kv/a", ("Content-Encoding", "identity, br"), "x"),
            (415, "POST kv", ("Content-Encoding", "gzip"), list),
            (415, "PUT kv/a", ("Content-Transfer-Encoding", "base64"), "eA=="),
            (415, "PUT kv/a", ("Content-Type", "multipart/form-data; boundary=b"), "--b--"),
            (415, "PUT kv/a", ("Content-Type", "text/plain; charset=UTF-16LE"), "x\0"),
            (415, "PUT kv/a", ("Content-Type", "text/plain; charset=\"latin1\""), "é"),
        ] {
            let problem = client.expect(status, line, &[header], body).await.json();
            assert!(problem["detail"].as_str().unwrap().starts_with(header.0), "{problem}");
            assert_eq!(problem["applied"], "no");
        }
        assert_eq!(client.get(200, "kv/a").await.body, "kept");
    });
}

#[test]
fn headers_that_change_nothing_are_accepted() {
    run(async {
        let node = node_with(&[BLOBS]).await;
        let mut client = TestHttpClient::connect(&node).await;
        for (path, header, body) in [
            ("kv/a", ("Content-Encoding", "Identity"), "1"),
            ("kv/a", ("Transfer-Encoding", "chunked"), "2"),
            ("kv/a", ("Upload-Complete", "?1"), "3"),
            ("kv/a", ("Content-Type", "application/x-www-form-urlencoded"), "a=%20"),
            ("kv/a", ("Content-Type", "text/plain; charset=ISO-8859-1"), "ascii"),
            ("kv/a", ("Content-Type", "text/plain;charset=UTF-8"), "é"),
            ("bytes/a", ("Content-Type", "text/plain; charset=utf-16le"), "x\0"),
        ] {
            client.expect(204, &format!("PUT {path}"), &[header], body).await;
            assert_eq!(client.get(200, path).await.body, body);
        }
        client.expect(204, "DELETE kv/a", &[("Content-Encoding", "gzip")], "").await;
    });
}

#[test]
fn accept_goes_by_weight() {
    run(async {
        let node = node_with(&[BLOBS]).await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("kv/a", "milk").await;
        client.put("bytes/a", "milk").await;

        for (path, accept, is_row) in [
            ("kv/a", "text/plain, application/json;q=0.1", false),
            ("kv/a", "*/*, application/json;q=0", false),
            ("kv/a", "application/json ; Q=0.5 , text/*", false),
            ("kv/a", "application/*", false),
            ("kv/a", "text/event-stream;q=0, */*", false),
            ("kv/a", "text/html, *; q=.2, */*; q=.2", false),
            ("bytes/a", "application/octet-stream, application/json; q=0.5", false),
            ("bytes/a", "text/plain, application/json; q=0.5", true),
            ("kv/a", "text/plain, application/json, */*", true),
            ("kv/a", "Application/JSON; charset=utf-8", true),
            ("kv/a", "*/*, text/plain;q=0.2, application/json;q=0.5", true),
            ("kv/a", "text/event-stream;q=0.1, application/json", true),
        ] {
            let response = client.start(&format!("GET {path}"), &[("Accept", accept)], b"").await;
            let media_type = response.headers()["Content-Type"].to_str().unwrap();
            assert_ne!(media_type, "text/event-stream", "{accept}");
            assert_eq!(media_type == "application/json", is_row, "{accept}");
            response.into_body().collect().await.unwrap();
        }
    });
}

#[test]
fn if_match_takes_lists_and_weak_tags_and_applies_to_reads() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        for path in ["kv/1", "lww/1"] {
            let (get, put) = (&format!("GET {path}"), &format!("PUT {path}"));
            client.put(path, "1").await;
            let old = client.get(200, path).await.header("ETag").to_owned();
            let weak = format!("W/{old}");
            client.expect(200, get, &[("If-Match", &weak)], "").await;
            client.expect(304, get, &[("If-None-Match", "\"other\""), ("If-None-Match", &weak)], "").await;
            client.expect(204, put, &[("If-Match", &weak)], "2").await;

            for tags in [&*old, &weak, "\"other\"", &format!("\"other\", {old}"), ""] {
                client.expect(412, get, &[("If-Match", tags)], "").await;
                client.expect(412, put, &[("If-Match", tags)], "3").await;
                client.expect(412, &format!("DELETE {path}"), &[("If-Match", tags)], "").await;
            }

            let current = client.get(200, path).await;
            let list = format!("\"other\", {old}, {}", current.header("ETag"));
            // The second is a retry, which finds that the last tag has matched.
            for _ in 0..2 {
                client.expect(204, put, &[("If-Match", &list), ("Idempotency-Key", path)], "4.5").await;
            }
            client.expect(412, put, &[("If-Match", &list)], "5").await;
            client.expect(400, put, &[("If-Match", &format!("*, {old}"))], "5").await;
            client.expect(400, put, &[("If-Match", &[&*old; 17].join(","))], "5").await;
            assert_eq!(client.get(200, path).await.body, "4.5");
        }
        client.expect(404, "GET kv/missing", &[("If-Match", "*")], "").await;
        client.expect(400, "GET kv", &[("If-Match", "\"other\"")], "").await;
    });
}

#[test]
fn etag_belongs_to_one_representation() {
    run(async {
        let create = "CREATE TABLE t (k int PRIMARY KEY, a int) WITH conflicts = 'last_write_wins'";
        let node = node_with(&[create]).await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("t/1", "1").await;
        let mut read = client.get(200, "t/1").await;
        assert_eq!(read.header("Vary"), "Accept");
        assert!(read.header("Date").ends_with(" GMT"));
        client.expect(200, "GET t/1", &[AS_JSON, ("If-None-Match", read.header("ETag"))], "").await;

        for change in ["ALTER TABLE t ADD y int", "ALTER TABLE t ADD z int", "ALTER TABLE t DROP y"] {
            execute(&node, &[change]).await;
            read = client.expect(200, "GET t/1", &[("If-None-Match", read.header("ETag"))], "").await;
            client.expect(304, "GET t/1", &[("If-None-Match", read.header("ETag"))], "").await;
        }
        client.expect(204, "DELETE t/1", &[("If-Match", read.header("ETag"))], "").await;
    });
}

#[test]
fn request_must_name_a_known_host() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        client.get(404, "http://db.example/v1/dunlin/kv/a").await;
        client.get(421, "http://evil.example/v1/dunlin/kv/a").await;
        client.expect(400, "GET kv/a", &[("Host", "localhost"), ("Host", "localhost")], "").await;
        let nameless = Request::get("/v1/dunlin/kv/a").body(Full::default()).unwrap();
        client.0.ready().await.unwrap();
        assert_eq!(client.0.send_request(nameless).await.unwrap().status(), 400);
    });
}
