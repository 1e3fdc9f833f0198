//! Tests of watches.

use super::*;
use futures::FutureExt;

struct TestEvents {
    body: Incoming,
    unread: String,
    last_id: String,
}

impl TestEvents {
    async fn open(stream: DuplexStream, line: &str, headers: &[(&str, &str)]) -> TestEvents {
        let response = TestHttpClient::over(stream).await.start(line, headers, b"").await;
        assert_eq!(response.headers()["Content-Type"], "text/event-stream");
        TestEvents { body: response.into_body(), unread: String::new(), last_id: String::new() }
    }

    /// Returns the data of the next event.
    async fn next(&mut self) -> Value {
        loop {
            let Some(end) = self.unread.find("\n\n") else {
                let bytes = self.body.frame().await.unwrap().unwrap().into_data().unwrap();
                self.unread += str::from_utf8(&bytes).unwrap();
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
    async fn change(&mut self) -> Value {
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
