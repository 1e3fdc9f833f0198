//! Tests of clients that want bytes: siblings, ranges, and values that exist only as JSON.

use super::*;

const AS_BYTES: (&str, &str) = ("Accept", "application/octet-stream");
const BLOBS: &str = "CREATE TABLE bytes (k text PRIMARY KEY, v blob) WITH conflicts = 'siblings'";

#[test]
fn siblings_are_read_one_by_one_until_the_key_changes() {
    run(async {
        let node = node_with(&[BLOBS]).await;
        let mut client = TestHttpClient::connect(&node).await;
        client.get(404, "bytes/a?sibling=0").await;
        for value in [b"\xff\x01", b"\xff\x02"] {
            client.expect(204, "PUT bytes/a", &[("Dunlin-Context", "")], value).await;
        }

        let conflict = client.expect(409, "GET bytes/a", &[AS_BYTES, ("Range", "bytes=0-0")], "").await;
        assert_eq!(
            (&conflict.json()["code"], &conflict.json()["siblings"]),
            (&json!("HAS_SIBLINGS"), &json!(2))
        );
        let unchanged = ("If-Match", conflict.header("ETag"));
        for (at, value) in [b"\xff\x01", b"\xff\x02"].iter().enumerate() {
            let sibling =
                client.expect(200, &format!("GET bytes/a?sibling={at}"), &[unchanged, AS_JSON], "").await;
            assert_eq!((&sibling.body[..], sibling.header("Content-Type")), (&value[..], AS_BYTES.1));
        }
        let part = client.expect(206, "GET bytes/a?sibling=1", &[("Range", "bytes=1-")], "").await;
        assert_eq!(part.body, "\x02");
        client.expect(404, "GET bytes/a?sibling=2", &[unchanged], "").await;

        client.expect(204, "PUT bytes/a", &conflict.context(), "merged").await;
        for at in 0..2 {
            client.expect(412, &format!("GET bytes/a?sibling={at}"), &[unchanged], "").await;
        }

        // A value beside a concurrent deletion is a sibling too.
        client.expect(204, "DELETE bytes/a", &conflict.context(), "").await;
        assert_eq!(client.get(409, "bytes/a").await.json()["deleted"], true);
        assert_eq!(client.get(200, "bytes/a?sibling=0").await.body, "merged");
    });
}

#[test]
fn siblings_are_an_error_for_a_client_that_would_take_their_json_for_the_value() {
    run(async {
        let node = node_with_default_tables(&[]).await;
        let mut client = TestHttpClient::connect(&node).await;
        let paths = ["blobs/a", "kv/a", "docs/a"];
        for path in paths {
            for value in [r#"{"n": 1}"#, r#"{"n": 2}"#] {
                client.expect(204, &format!("PUT {path}"), &[("Dunlin-Context", "")], value).await;
            }
        }
        for (accept, statuses) in [
            ("", [409, 300, 300]),
            ("*/*", [409, 300, 300]),
            ("application/*", [409, 300, 300]),
            ("image/webp, image/*, */*;q=0.8", [409, 300, 300]),
            ("application/octet-stream, text/plain", [409, 409, 406]),
            ("*/*, application/json;q=0", [409, 409, 406]),
            ("application/json, text/plain, */*", [300, 300, 300]),
            ("application/octet-stream, application/json;q=0.5", [300, 300, 300]),
        ] {
            for (path, status) in paths.into_iter().zip(statuses) {
                for method in ["GET", "HEAD"] {
                    client.expect(status, &format!("{method} {path}"), &[("Accept", accept)], "").await;
                }
            }
        }
    });
}

#[test]
fn range_selects_bytes_of_the_value() {
    run(async {
        let node = node_with(&[BLOBS]).await;
        let mut client = TestHttpClient::connect(&node).await;
        for path in ["kv/a", "bytes/a"] {
            let get = &format!("GET {path}");
            client.put(path, "0123456789").await;
            for (range, status, body, positions) in [
                ("bytes=2-4", 206, "234", Some("bytes 2-4/10")),
                ("bytes=8-", 206, "89", Some("bytes 8-9/10")),
                ("bytes=9-99999999999999999999", 206, "9", Some("bytes 9-9/10")),
                ("bytes=-3", 206, "789", Some("bytes 7-9/10")),
                ("bytes=-30", 206, "0123456789", Some("bytes 0-9/10")),
                ("bytes=10-", 416, "", Some("bytes */10")),
                ("bytes=-0", 416, "", Some("bytes */10")),
                ("bytes=0-1,4-5", 200, "0123456789", None),
                ("bytes=4-2", 200, "0123456789", None),
                ("lines=0-1", 200, "0123456789", None),
            ] {
                let read = client.expect(status, get, &[("Range", range)], "").await;
                assert!(status == 416 || read.body == body, "{range}: {:?}", read.body);
                assert_eq!(read.headers.get("Content-Range").map(|text| text.to_str().unwrap()), positions);
                assert_eq!(read.header("Accept-Ranges"), "bytes");
            }

            let (range, first) = (("Range", "bytes=0-0"), client.get(200, path).await);
            let tag = first.header("ETag");
            client.expect(206, get, &[range, ("If-Range", tag)], "").await;
            assert_eq!(
                client.expect(200, &format!("HEAD {path}"), &[range], "").await.header("Content-Length"),
                "10"
            );
            client.expect(200, get, &[range, ("If-Range", &format!("W/{tag}"))], "").await;
            client.expect(200, get, &[range, ("If-Range", "Sat, 01 Jan 2000 00:00:00 GMT")], "").await;
            client.expect(304, get, &[range, ("If-None-Match", tag)], "").await;
            client.expect(200, get, &[range, AS_JSON], "").await.json();

            client.put(path, "new").await;
            assert_eq!(client.expect(200, get, &[range, ("If-Range", tag)], "").await.body, "new");
            client.expect(412, get, &[range, ("If-Match", tag)], "").await;

            client.put(path, "").await;
            client.expect(416, get, &[range], "").await;
            client.expect(200, get, &[("Range", "bytes=-1")], "").await;
        }
    });
}

#[test]
fn json_is_not_sent_to_a_client_that_excludes_it() {
    run(async {
        let node = node_with(&[
            BLOBS,
            "CREATE TABLE photos (k text PRIMARY KEY, data blob, kind text)",
            "CREATE TABLE tags (k text PRIMARY KEY, v set<int>)",
            "CREATE TABLE members (k text PRIMARY KEY)",
            "INSERT INTO photos (k, data) VALUES ('a', 0x01)",
            "INSERT INTO tags (k) VALUES ('a')",
            "INSERT INTO members (k) VALUES ('a')",
            "INSERT INTO bytes (k, v) VALUES ('a', 0x01)",
            "INSERT INTO bytes (k) VALUES ('null')",
        ])
        .await;
        let mut client = TestHttpClient::connect(&node).await;
        for accept in [AS_BYTES.1, "image/*", "text/plain", "*/*, application/json;q=0"] {
            let accept = &[("Accept", accept)];
            for path in ["photos/a", "photos/a?sibling=0", "tags/a", "members/a"] {
                client.expect(406, &format!("GET {path}"), accept, "").await;
            }
            client.expect(404, "GET photos/missing", accept, "").await;
            client.expect(404, "GET bytes/null", accept, "").await;
            client.expect(400, "GET bytes/", accept, "").await;
            assert_eq!(client.expect(200, "GET bytes/a", accept, "").await.body, "\x01");
        }
        for accept in ["", "*/*", "application/*", "image/*, */*;q=0.1", "text/html, *; q=.2, */*; q=.2"] {
            let read = client.expect(200, "GET photos/a", &[("Accept", accept)], "").await;
            assert_eq!(read.json()["data"], "0x01");
        }
    });
}
