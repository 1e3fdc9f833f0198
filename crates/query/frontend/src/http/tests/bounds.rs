//! Tests of slow, oversized and malformed requests, and of slow readers.

use super::*;
use dunlin_query::ClientSettings;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const PUT: &str = "PUT /v1/dunlin/kv/a HTTP/1.1\r\nHost: localhost\r\n";
const GET: &str = "GET /v1/dunlin/kv/a HTTP/1.1\r\nHost: localhost\r\n\r\n";
const SHORT: Duration = Duration::from_millis(20);

/// Sends a request, and returns all that arrives until the node closes the connection.
pub(super) async fn until_closed(node: &TestNode, request: &str) -> String {
    let mut stream = open(node, pending());
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[test]
fn silent_clients_are_disconnected() {
    run(async {
        let node = TestNode::with(ClientSettings { stall_timeout: SHORT, ..ClientSettings::default() }).await;
        assert_eq!(until_closed(&node, PUT).await, "");
        for rest in ["Content-Length: 5\r\n\r\nab", "Content-Length: 5\r\nExpect: 100-continue\r\n\r\n"] {
            assert!(until_closed(&node, &format!("{PUT}{rest}")).await.contains("HTTP/1.1 408"), "{rest}");
        }

        let node =
            TestNode::with(ClientSettings { receive_timeout: SHORT, ..ClientSettings::default() }).await;
        assert!(
            until_closed(&node, &format!("{PUT}Content-Length: 5\r\n\r\n")).await.contains("HTTP/1.1 408")
        );

        let node = TestNode::with(ClientSettings { idle_timeout: SHORT, ..ClientSettings::default() }).await;
        assert_eq!(until_closed(&node, "").await, "");
        assert!(until_closed(&node, GET).await.starts_with("HTTP/1.1 404"));
    });
}

#[test]
fn client_that_waits_for_a_response_is_not_silent() {
    run(async {
        let settings =
            ClientSettings { stall_timeout: SHORT, idle_timeout: SHORT, ..ClientSettings::default() };
        let node = TestNode::with(settings).await;
        let release = async {
            tokio::time::sleep(10 * SHORT).await;
            node.store.release();
        };
        let (response, ()) = futures::join!(
            until_closed(&node, "GET /v1/dunlin/kv/slow HTTP/1.1\r\nHost: localhost\r\n\r\n"),
            release
        );
        assert!(response.starts_with("HTTP/1.1 404"), "{response}");
    });
}

#[test]
fn oversized_and_malformed_requests_are_rejected() {
    run(async {
        let node = TestNode::with(ClientSettings { statement_bytes: 10, ..ClientSettings::default() }).await;
        for (status, rest) in [
            (413, "Content-Length: 11\r\nExpect: 100-continue\r\n\r\n"),
            (413, "Transfer-Encoding: chunked\r\n\r\n6\r\nabcdef\r\n6\r\nabcdef\r\n"),
            (400, "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\nnot a size\r\n"),
            (400, "not a header\r\n\r\n"),
            (431, &format!("Long: {}", "a".repeat(200_000))),
        ] {
            let response = until_closed(&node, &format!("{PUT}{rest}")).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{rest:.60}: {response}");
        }
        TestHttpClient::connect(&node).await.get(404, "kv/a").await;

        let node = TestNode::with(ClientSettings { input_bytes: 100_000, ..ClientSettings::default() }).await;
        let request = format!("{PUT}Content-Length: 200000\r\n\r\n{}", "a".repeat(200_000));
        assert!(until_closed(&node, &request).await.contains("OVERLOADED"));
    });
}

#[test]
fn unread_response_is_charged_until_its_client_stalls() {
    run(async {
        let unsent_bytes = 400_000;
        let node = TestNode::with(ClientSettings { unsent_bytes, ..ClientSettings::default() }).await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("kv/a", "a".repeat(300_000)).await;
        let mut slow = open(&node, pending());
        slow.write_all(GET.as_bytes()).await.unwrap();
        slow.read_u8().await.unwrap();
        assert_eq!(client.get(503, "kv/a").await.header("Retry-After"), "1");

        let settings = ClientSettings { unsent_bytes, stall_timeout: SHORT, ..ClientSettings::default() };
        let node = TestNode::with(settings).await;
        execute(&node, &[&format!("INSERT INTO kv (key, value) VALUES ('a', '{}')", "a".repeat(300_000))])
            .await;
        let mut slow = open(&node, pending());
        slow.write_all(GET.as_bytes()).await.unwrap();
        slow.read_u8().await.unwrap();
        while node.services.unsent_budget.available() < unsent_bytes {
            tokio::time::sleep(SHORT).await;
        }
        assert!(slow.read_to_end(&mut Vec::new()).await.unwrap() < 300_000);
    });
}

#[test]
fn large_body_is_not_awaited_before_a_login() {
    run(async {
        let node = TestNode::start().await;
        node.enable_authentication();
        let request = format!("{PUT}Content-Length: 100000\r\nExpect: 100-continue\r\n\r\n");
        assert!(until_closed(&node, &request).await.starts_with("HTTP/1.1 401"));
    });
}
