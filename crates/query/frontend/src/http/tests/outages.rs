//! Tests of watches that resume on a node that cannot serve them. `EventSource` gives up after any status but 200.

use super::*;
use crate::{ClientListener, Protocol};
use dunlin_query::ClientSettings;
use dunlin_types::NotReadyReason;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

const RESUME: (&str, &str) = ("Last-Event-ID", "an-id");

#[test]
fn watch_that_resumes_on_a_starting_node_gets_its_error_as_an_event() {
    run(async {
        let node = TestNode::start().await;
        let mut client = TestHttpClient::connect(&node).await;
        node.readiness().set_not_ready(NotReadyReason::Starting, "n2 is missing");
        // The node may not know the table yet.
        client.expect(200, "GET later?watch", &[RESUME], "").await;
        node.readiness().clear(NotReadyReason::Starting);

        let reader = create_reader(&node, "{}").await;
        let login = ("Authorization", reader.as_str());
        client.expect(401, "GET kv?watch", &[RESUME], "").await;
        node.readiness().set_not_ready(NotReadyReason::Starting, "n2 is missing");
        let page = [login, RESUME, ("Origin", "https://shop.example"), ("Accept", "text/event-stream")];
        let stream = client.expect(200, "GET kv", &page, "").await;
        assert_eq!(stream.header("Content-Type"), "text/event-stream");
        assert_eq!(stream.header("Access-Control-Allow-Origin"), "https://shop.example");
        let event = str::from_utf8(&stream.body).unwrap();
        assert!(event.starts_with("event: problem\n") && event.contains("NOT_READY"), "{event}");

        client.expect(503, "GET kv?watch", &[login], "").await;
        client.expect(503, "GET kv/a", &[login, RESUME], "").await;
        client.expect(503, "DELETE kv/a?watch", &[login, RESUME], "").await;
    });
}

#[test]
fn watch_that_resumes_at_the_connection_limit_is_closed_without_a_status() {
    run(async {
        let node = TestNode::with(ClientSettings { connections: 1, ..ClientSettings::default() }).await;
        let (any, workers) = ("127.0.0.1:0".parse().unwrap(), vec![Arc::clone(&node.services)]);
        let listener = ClientListener::bind(any, workers, Protocol::Http(Arc::default()), None).unwrap();
        let address = listener.local_addr();
        let (_drain, drained) = watch::channel(false);
        tokio::spawn(listener.serve(drained, Duration::ZERO));

        // One is admitted. The others never send a request, and must not keep later ones from their response.
        let mut silent = Vec::new();
        for _ in 0..30 {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let response = async |header: &str| {
            let mut stream = TcpStream::connect(address).await.unwrap();
            let request = format!("GET /v1/dunlin/kv?watch HTTP/1.1\r\nHost: localhost\r\n{header}\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            response
        };
        assert_eq!(response("Last-Event-Id: an-id").await, "");
        let refusal = response("Accept: text/event-stream").await;
        assert!(refusal.starts_with("HTTP/1.1 503") && refusal.contains("too many connections"), "{refusal}");
    });
}
