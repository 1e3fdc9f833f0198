//! Tests of contexts and request ids in custom payloads.

use super::{NativeTestClient, QUERY, ResponseEnvelope, TestParameters, cells, failure, text};
use crate::text::tests::{TestNode, run};
use dunlin_native::frame::flags;
use dunlin_native::response::NativeErrorKind;
use dunlin_native::wire::{put_bytes, put_string};
use dunlin_native::{NativeFrame, NativeResponse};
use std::sync::Arc;

const SELECT: &str = "SELECT value FROM kv WHERE key = 'k'";

pub(super) async fn query_with_payload(
    client: &mut NativeTestClient,
    statement: &str,
    key: &str,
    value: &[u8],
) -> ResponseEnvelope {
    let mut body = vec![0, 1];
    put_string(&mut body, key);
    put_bytes(&mut body, Some(value));
    put_bytes(&mut body, Some(statement.as_bytes()));
    TestParameters::default().put(&mut body);
    client
        .handle_frame(NativeFrame { flags: flags::PAYLOAD, stream: 1, opcode: QUERY, body: body.into() })
        .into_response()
        .await
}

fn insert(value: &str) -> String {
    format!("INSERT INTO kv (key, value) VALUES ('k', '{value}')")
}

fn values(response: &ResponseEnvelope) -> Vec<String> {
    let NativeResponse::Rows(rows) = &response.message else { panic!("{response:?}") };
    cells(rows).iter().map(|cell| text(cell).to_owned()).collect()
}

#[test]
fn context_is_returned_in_payload_only_when_requested() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        let (_, absent) =
            query_with_payload(client, SELECT, "dunlin.context", b"").await.extras.payload.remove(0);
        for value in ["milk", "bread"] {
            let done = query_with_payload(client, &insert(value), "dunlin.context", &absent).await;
            assert_eq!((done.message, done.extras.payload[0].0), (NativeResponse::Void, "dunlin.context"));
        }
        let read = query_with_payload(client, SELECT, "dunlin.context", b"").await;
        assert_eq!(values(&read).len(), 2);
        query_with_payload(client, &insert("both"), "dunlin.context", &read.extras.payload[0].1).await;
        let read = query_with_payload(client, SELECT, "traceparent", b"x").await;
        assert_eq!(values(&read), ["both"]);
        assert_eq!(read.extras.payload, []);
    });
}

#[test]
fn request_id_deduplicates_and_invalid_dunlin_payloads_are_rejected() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        for (value, id) in [("first", 1), ("second", 2), ("first", 1)] {
            assert_eq!(
                query_with_payload(client, &insert(value), "dunlin.request", &[id; 16]).await.message,
                NativeResponse::Void
            );
        }
        for (statement, key) in [
            (&*insert("x"), "dunlin.request"),
            (&insert("x"), "dunlin.context"),
            (&insert("x"), "dunlin.contxet"),
            ("DELETE FROM lww WHERE k = 1", "dunlin.context"),
            (SELECT, "dunlin.context"),
        ] {
            assert_eq!(
                failure(query_with_payload(client, statement, key, b"x").await).0,
                NativeErrorKind::Invalid,
                "{key}"
            );
        }
        assert_eq!(values(&client.query(SELECT, TestParameters::default()).await), ["second"]);
    });
}

#[test]
fn request_id_is_rejected_if_a_retry_would_change_other_data() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        for statement in [
            "CREATE TABLE u (k int, c uuid, n counter, PRIMARY KEY (k, c))",
            "CREATE TABLE l (k int PRIMARY KEY, v list<int>)",
        ] {
            client.query(statement, TestParameters::default()).await;
        }
        let update = "UPDATE u SET n += 1 WHERE k = 1 AND c =";
        for statement in [
            format!("{update} uuid()"),
            format!("BEGIN COUNTER BATCH {update} min_timeuuid(0); {update} uuid(); APPLY BATCH"),
            "DELETE v[0] FROM l WHERE k = 1".to_owned(),
        ] {
            let (_, message) =
                failure(query_with_payload(client, &statement, "dunlin.request", &[1; 16]).await);
            assert!(message.contains("cannot deduplicate"), "{statement}: {message}");
        }
    });
}
