//! Tests of large requests and responses on a node with little memory.

use super::bounds::until_closed;
use super::events::TestEvents;
use super::*;
use dunlin_query::ClientSettings;
use futures::future::join_all;
use std::collections::BTreeSet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const MEMORY: usize = 1 << 20;

async fn small_node(statements: &[&str]) -> TestNode {
    let node = TestNode::with(ClientSettings {
        connection_bytes: 16 << 10,
        input_bytes: MEMORY,
        statement_bytes: MEMORY / 2,
        work_bytes: 2 * MEMORY,
        unsent_bytes: MEMORY,
        ..ClientSettings::default()
    })
    .await;
    execute(&node, statements).await;
    node
}

/// Checks that the listing and the watch of a table both have these keys and values.
async fn assert_readable(node: &TestNode, table: &str, expected: &[(String, Value)]) {
    let of_row = |row: &Value| json!([row["key"], row["values"][0]]).to_string();
    let expected: BTreeSet<_> = expected.iter().map(|row| json!(row).to_string()).collect();

    let mut client = TestHttpClient::connect(node).await;
    let (mut listed, mut next) = (BTreeSet::new(), Some(String::new()));
    while let Some(token) = next {
        let page = client.get(200, &format!("{table}?page={token}")).await.json();
        listed.extend(page["rows"].as_array().unwrap().iter().map(of_row));
        next = page["page"].as_str().map(str::to_owned);
    }
    assert!(listed == expected, "the listing of {table} has {} rows", listed.len());

    let mut events = TestEvents::open(open(node, pending()), &format!("GET {table}?watch"), &[]).await;
    assert_eq!(events.change().await["change"], "reset");
    let mut watched = BTreeSet::new();
    while watched.len() < expected.len() {
        let row = of_row(&events.change().await);
        assert!(expected.contains(&row), "the watch of {table} has {row:.200}");
        watched.insert(row);
    }
}

#[test]
fn concurrent_large_requests_wait_for_memory() {
    run(async {
        let node = &small_node(&[]).await;
        let receiving = &ReceiveBudget::of_port(&node.services);
        join_all((0..24).map(|n| async move {
            let mut client = TestHttpClient::over(open_on(node, Arc::clone(receiving), pending())).await;
            if n % 2 == 0 {
                return client.put(&format!("kv/{n}"), "a".repeat(400_000)).await;
            }
            let put: Value =
                (0..200).map(|i| json!({"key": format!("{n}.{i}"), "value": "a".repeat(99)})).collect();
            client.expect(204, "POST kv", &[], json!({"put": put}).to_string()).await;
        }))
        .await;
        assert_eq!((receiving.left(), node.services.work_budget.available()), (MEMORY, 2 * MEMORY));
    });
}

#[test]
fn values_whose_json_exceeds_the_memory_are_listed_and_watched() {
    run(async {
        // Characters of several bytes lie across the ends of the parts.
        let text = "\u{1}\u{1}\u{1}\u{1}\u{1}\u{1}\u{1}\u{20ac}\"".repeat(30_000);
        let node = small_node(&[
            "CREATE TABLE maps (key text PRIMARY KEY, value frozen<map<text, blob>>)",
            &format!("INSERT INTO maps (key, value) VALUES ('a', {{'{text}': 0x{}}})", "0f".repeat(20_000)),
        ])
        .await;
        let mut client = TestHttpClient::connect(&node).await;
        client.put("kv/a", &text).await;

        let keys = client.expect(200, "POST kv", &[], r#"{"get": ["missing", "a"]}"#).await;
        assert!(keys.of_rows("values") == json!([[], [text]]));
        assert_readable(&node, "kv", &[("a".to_owned(), json!(text))]).await;
        let map = json!({text: format!("0x{}", "0f".repeat(20_000))});
        assert_readable(&node, "maps", &[("a".to_owned(), map)]).await;
    });
}

#[test]
fn page_whose_json_exceeds_the_memory_is_shortened() {
    run(async {
        let node = small_node(&[]).await;
        let mut client = TestHttpClient::connect(&node).await;
        let text = "\u{1}".repeat(10_000);
        let rows: Vec<_> = (0..30).map(|n| (n.to_string(), json!(text))).collect();
        for (key, _) in &rows {
            client.put(&format!("kv/{key}"), &text).await;
        }
        assert_readable(&node, "kv", &rows).await;
    });
}

#[test]
fn request_that_can_never_fit_is_told_the_limit() {
    run(async {
        let node = small_node(&["CREATE TABLE lists (key text PRIMARY KEY, value frozen<list<int>>)"]).await;
        let list = json!(vec![1; 100_000]).to_string();
        let refusal = TestHttpClient::connect(&node).await.expect(413, "PUT lists/a", &[], list).await.json();
        assert!(refusal["detail"].as_str().unwrap().contains("2097152 bytes"), "{refusal}");

        let head = "PUT /v1/dunlin/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 50000000\r\nExpect: 100-continue\r\n\r\n";
        let refusal = until_closed(&TestNode::start().await, head).await;
        assert!(refusal.contains("at most 16777216 bytes"), "{refusal}");
    });
}

#[test]
fn long_head_is_charged_and_ends_its_connection() {
    run(async {
        let node = small_node(&[]).await;
        let receiving = ReceiveBudget::of_port(&node.services);
        let mut stream = open_on(&node, Arc::clone(&receiving), pending());
        let head =
            format!("GET /v1/dunlin/kv/a HTTP/1.1\r\nHost: localhost\r\nLong: {}", "a".repeat(100_000));
        stream.write_all(head.as_bytes()).await.unwrap();
        assert!(receiving.left() < MEMORY - 90_000);

        stream.write_all(b"\r\n\r\n").await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 404"), "{response}");
        assert_eq!(receiving.left(), MEMORY);
    });
}
