//! Tests of watches.

use super::*;
use crate::http::routes;
use futures::FutureExt;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(super) struct TestEvents {
    body: Incoming,
    unread: String,
    last_id: String,
}

impl TestEvents {
    pub async fn open(stream: DuplexStream, line: &str, headers: &[(&str, &str)]) -> TestEvents {
        let response = TestHttpClient::over(stream).await.start(line, headers, b"").await;
        assert_eq!(response.headers()["Content-Type"], "text/event-stream");
        TestEvents { body: response.into_body(), unread: String::new(), last_id: String::new() }
    }

    async fn receive(&mut self) {
        let mut bytes = Vec::new();
        // A frame may end within a character.
        while bytes.is_empty() || str::from_utf8(&bytes).is_err() {
            bytes.extend(self.body.frame().await.unwrap().unwrap().into_data().unwrap());
        }
        self.unread += str::from_utf8(&bytes).unwrap();
    }

    /// Returns the data of the next event.
    async fn next(&mut self) -> Value {
        loop {
            let Some(end) = self.unread.find("\n\n") else {
                self.receive().await;
                continue;
            };
            let event: String = self.unread.drain(..end + 2).collect();
            let field = |name| event.lines().find_map(|line| line.strip_prefix(name));
            if let Some(id) = field("id: ") {
                self.last_id = id.to_owned();
            }
            if let Some(data) = field("data: ") {
                return serde_json::from_str(data).unwrap();
            }
        }
    }

    /// Returns the next event that is not the end of a page.
    pub async fn change(&mut self) -> Value {
        for _ in 0..10 {
            let event = self.next().await;
            if event["change"] != "more" && event["change"] != "caught_up" {
                return event;
            }
        }
        panic!("no change has arrived");
    }
}

#[test]
fn watch_resumes_after_its_last_event() {
    run(async {
        for (index, path) in
            ["files/b/a1?watch", "files/b?watch&prefix=a", "files/b?watch", "files?watch"].iter().enumerate()
        {
            let node = node_with(&[FILES]).await;
            let mut client = TestHttpClient::connect(&node).await;
            client.put("files/b/a1", "old").await;
            if index < 2 {
                client.put("files/b/other", "unwatched").await;
            }

            let line = &format!("GET {path}");
            let mut events = TestEvents::open(open(&node, pending()), line, &[]).await;
            assert_eq!(events.change().await, json!({"change": "reset"}));
            assert_eq!(events.change().await["values"], json!(["old"]));
            client.expect(204, "PUT files/b/a1", &[("Dunlin-Context", "")], "two\n\nlines").await;
            assert_eq!(events.change().await["values"], json!(["old", "two\n\nlines"]));

            client.expect(204, "DELETE files/b/a1", &[], "").await;
            let mut resumed =
                TestEvents::open(open(&node, pending()), line, &[("Last-Event-ID", &events.last_id)]).await;
            let event = resumed.change().await;
            assert_eq!([&event["change"], &event["key"]], [&json!("delete"), &json!(["b", "a1"])]);
        }
    });
}

/// nginx sends HTTP/1.0 to its upstream by default, which has no chunks.
#[test]
fn watch_streams_to_a_proxy_and_tells_it_not_to_buffer() {
    run(async {
        let node = node_with(&["INSERT INTO kv (key, value) VALUES ('a', 'milk')"]).await;
        for version in ["1.0", "1.1"] {
            let mut stream = open(&node, pending());
            let request = format!("GET /v1/dunlin/kv/a?watch HTTP/{version}\r\nHost: localhost\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut received = Vec::new();
            while !String::from_utf8_lossy(&received).contains("milk") {
                assert_ne!(stream.read_buf(&mut received).await.unwrap(), 0);
            }
            assert!(String::from_utf8_lossy(&received).contains("\r\nX-Accel-Buffering: no\r\n"));
        }
    });
}

#[test]
fn watch_follows_range_deletions_and_changes_of_its_table() {
    run(async {
        let node = node_with(&[&FILES.replace("siblings", "last_write_wins")]).await;
        let mut client = TestHttpClient::connect(&node).await;
        let accept = [("Accept", "text/event-stream")];
        let mut events = TestEvents::open(open(&node, pending()), "GET files?since=now", &accept).await;

        client.expect(204, "DELETE files/b?prefix=a", &[], "").await;
        assert_eq!(
            events.change().await,
            json!({"change": "clear", "partition": ["b"], "from": ["a"], "before": ["b"]})
        );

        execute(&node, &["ALTER TABLE files ADD size int"]).await;
        client.put("files/c/x", r#"{"size": 1}"#).await;
        assert_eq!(events.change().await["values"], json!([{"data": null, "size": 1}]));

        execute(&node, &["DROP TABLE files"]).await;
        assert_eq!(events.change().await["code"], "INVALID");
        assert!(events.body.frame().await.is_none());
        client.expect(400, "GET kv?watch", &[("Last-Event-ID", "wrong")], "").await;
    });
}

#[test]
fn watch_since_now_skips_no_change_if_a_column_is_added_during_its_first_poll() {
    run(async {
        let node = node_with(&[FILES]).await;
        let session = HttpSession::new(Arc::clone(&node.services), Arc::default(), None);
        let request = Request::get("/v1/dunlin/files?watch&since=now").header("Host", "localhost");
        let (head, ()) = request.body(()).unwrap().into_parts();
        let access = routes::check_access(&session, &head).await;

        // The pause comes after the statement is built, and before it is planned.
        session.entrance.client.pause_until(node.services.runtime().mono().after(Duration::from_millis(100)));
        let mut response = pin!(routes::respond(session, access, head, Ok(Bytes::new())));
        assert!(response.as_mut().now_or_never().is_none());
        execute(&node, &["ALTER TABLE files ADD size int"]).await;
        let mut body = response.await.into_body();

        // The second poll starts only when the body is read.
        execute(&node, &["INSERT INTO files (bucket, name, size) VALUES ('b', 'a', 1)"]).await;
        let mut events = String::new();
        for _ in 0..2 {
            events += str::from_utf8(body.frame().await.unwrap().unwrap().data_ref().unwrap()).unwrap();
        }
        assert!(events.contains(r#""values":[{"data":null,"size":1}]"#), "{events}");
    });
}

#[test]
fn watch_waits_for_the_rate_limit_of_its_role() {
    run(async {
        let node = TestNode::start().await;
        let credentials = create_reader(&node, "{'requests_per_second': 1}").await;
        let login = [("Authorization", credentials.as_str())];

        // The first poll costs three requests, so the second would have to wait longer than a statement may.
        let insert = |key: u32| format!("INSERT INTO kv (key, value) VALUES ('{key}', 'x')");
        let inserts = Vec::from_iter((0..200).map(insert));
        execute_as_superuser(&node, &Vec::from_iter(inserts.iter().map(String::as_str))).await;
        let mut events = TestEvents::open(open(&node, pending()), "GET kv?watch", &login).await;
        while events.next().await["change"] != "caught_up" {}

        execute_as_superuser(&node, &[&insert(200)]).await;
        loop {
            let event = events.change().await;
            assert_eq!(event["change"], "row", "{event}");
            if event["key"] == "200" {
                break;
            }
        }
    });
}

#[test]
fn page_for_which_there_was_no_memory_is_sent_later() {
    run(async {
        let node = TestNode::start().await;
        let mut events = TestEvents::open(open(&node, pending()), "GET kv?watch&since=now", &[]).await;
        let budget = &node.services.unsent_budget;
        let reserved = budget.reserve(budget.available());

        TestHttpClient::connect(&node).await.put("kv/large", "a".repeat(300_000)).await;
        while !events.unread.contains(": overloaded") {
            events.receive().await;
        }
        drop(reserved);
        assert_eq!(events.change().await["key"], "large");
    });
}

/// Opens a stream of changes of `kv`, and reads its first page.
async fn open_idle(node: &TestNode, headers: &[(&str, &str)]) -> TestEvents {
    let mut events = TestEvents::open(open(node, pending()), "GET kv?watch&since=now", headers).await;
    assert_eq!(events.next().await["change"], "caught_up");
    events
}

/// Returns the number of rounds since the last call, once `polls` are waiting and the rounds have ceased.
async fn take_rounds(node: &TestNode, polls: u64) -> u64 {
    node.until_polls_waiting(polls).await;
    let mut total = 0;
    loop {
        tokio::time::sleep(Duration::from_millis(10)).await;
        match node.services.watch.stats.rounds.swap(0, Ordering::Relaxed) {
            0 => return total,
            rounds => total += rounds,
        }
    }
}

#[test]
fn streams_share_their_rounds_and_one_that_stalls_or_leaves_delays_no_other() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        let mut stalled = open_idle(&node, &[]).await;
        client.put("kv/large", "a".repeat(900_000)).await;
        node.until_polls_waiting(0).await;

        let mut streams = Vec::new();
        for _ in 0..20 {
            client.put("kv/earlier", "x").await;
            streams.push(open_idle(&node, &[]).await);
        }
        take_rounds(&node, 20).await;

        for key in ["a", "b", "c"] {
            client.put(&format!("kv/{key}"), "x").await;
            for events in &mut streams {
                while events.change().await["key"] != key {}
            }
            assert!(streams.iter().all(|events| events.last_id == streams[0].last_id));
            // One round has the change, and the next waits. On a slow machine, the end of a wait may add some.
            let rounds = take_rounds(&node, 20).await;
            assert!((2..8).contains(&rounds), "{rounds} rounds");
        }

        streams.drain(..19);
        client.put("kv/d", "x").await;
        assert_eq!(streams[0].change().await["key"], "d");

        assert_eq!(stalled.change().await["key"], "large");
        while stalled.change().await["key"] != "c" {}
    });
}

#[test]
fn streams_share_the_memory_of_an_event() {
    run(async {
        let node = TestNode::start().await;
        let mut streams = Vec::new();
        for _ in 0..10 {
            streams.push(open_idle(&node, &[]).await);
        }
        take_rounds(&node, 10).await;

        let budget = &node.services.unsent_budget;
        let (before, value) = (budget.available(), "a".repeat(900_000));
        TestHttpClient::connect(&node).await.put("kv/large", value.clone()).await;
        take_rounds(&node, 0).await;
        let used = before - budget.available();
        assert!((value.len()..4 * value.len()).contains(&used), "{used} bytes");

        for events in &mut streams {
            assert_eq!(events.change().await["values"], json!([value]));
        }
        take_rounds(&node, 10).await;
        assert_eq!(budget.available(), before);
    });
}

#[test]
fn streams_of_different_roles_share_a_page_and_keep_their_own_permissions() {
    run(async {
        let node = TestNode::start().await;
        let reader = create_reader(&node, "{}").await;
        let admin = format!("Basic {}", BASE64.encode(format!("admin:{SUPERUSER_PASSWORD}").as_bytes()));
        let mut revoked = open_idle(&node, &[("Authorization", &reader)]).await;
        let mut kept = open_idle(&node, &[("Authorization", &admin)]).await;

        take_rounds(&node, 2).await;
        execute_as_superuser(&node, &["INSERT INTO kv (key, value) VALUES ('open', 'x')"]).await;
        assert_eq!(revoked.change().await, kept.change().await);
        assert_eq!(revoked.last_id, kept.last_id);

        let insert = "INSERT INTO kv (key, value) VALUES ('secret', 'x')";
        execute_as_superuser(&node, &["REVOKE SELECT ON dunlin.kv FROM reader", insert]).await;
        assert_eq!(revoked.change().await["code"], "UNAUTHORIZED");
        assert!(revoked.body.frame().await.is_none());
        assert_eq!(kept.change().await["key"], "secret");

        let resume = [("Authorization", reader.as_str()), ("Last-Event-ID", &kept.last_id)];
        TestHttpClient::connect(&node).await.expect(403, "GET kv?watch", &resume, "").await;
    });
}

#[test]
fn drain_ends_a_watch() {
    run(async {
        let node = TestNode::start().await;
        let (drain, drained) = tokio::sync::oneshot::channel::<()>();
        let mut events =
            TestEvents::open(open(&node, drained.map(drop)), "GET kv?watch&since=now", &[]).await;
        node.until_polls_waiting(1).await;
        drop(drain);
        assert_eq!(events.change().await["code"], "NOT_READY");
        assert!(events.body.frame().await.is_none());
    });
}
