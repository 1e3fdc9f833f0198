//! Tests of `WATCH` as drivers use it.

use super::wire::{connect, listen};
use super::*;

fn texts(rows: &RowsResult) -> Vec<String> {
    cells(rows).iter().map(|cell| text(cell).to_owned()).collect()
}

fn query_body(statement: &str) -> Vec<u8> {
    let mut body = Vec::new();
    put_bytes(&mut body, Some(statement.as_bytes()));
    TestParameters::default().put(&mut body);
    body
}

#[test]
fn paging_state_is_the_token_and_overrides_since() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        let watch = client.prepare("WATCH value FROM kv USING SINCE ?").await;
        let unpaged = client.rows("WATCH * FROM kv USING SINCE NOW", TestParameters::default()).await;
        assert_eq!((unpaged.count, &unpaged.page), (1, &None));
        client.query("UPDATE kv SET value = 'x' WHERE key IN ('a', 'b')", TestParameters::default()).await;
        let (first, mut page, mut changes) = (cells(&unpaged), None, Vec::new());
        for _ in 0..2 {
            let with = TestParameters {
                values: &[first[3].as_deref()],
                page_size: Some(1),
                page,
                ..TestParameters::default()
            };
            let response = client.execute(&watch.id, with).await;
            let NativeResponse::Rows(rows) = response.message else { panic!("{response:?}") };
            assert_eq!((rows.count, Some(&rows.columns)), (2, watch.result.as_ref()));
            assert_eq!(cells(&rows)[7], rows.page);
            changes.push(texts(&rows)[..4].join(" "));
            page = rows.page;
        }
        changes.sort();
        assert_eq!(changes, ["row a x null", "row b x null"]);
        let system = client.query("WATCH * FROM system_schema.tables", TestParameters::default()).await;
        assert!(failure(system).1.contains("system tables"));
    });
}

#[test]
fn waiting_poll_delays_no_statement_and_ends_with_its_connection() {
    const RESULT: u8 = 0x08;
    run(async {
        let node =
            TestNode::with(ClientSettings { pipeline_in_parallel: 1, ..ClientSettings::default() }).await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        let (address, _drain, _) = listen(&node);
        let mut connection = connect(address).await;
        connection.send(0, STARTUP, &[0, 0]).await;
        connection.next_response().await;
        for (stream, key) in [(1, "a"), (2, "b")] {
            let watch = format!("WATCH * FROM dunlin.kv WHERE key = '{key}' USING WAIT 60s AND SINCE");
            let now = texts(&client.rows(&format!("{watch} NOW"), TestParameters::default()).await);
            connection.send(stream, QUERY, &query_body(&format!("{watch} '{}'", now[3]))).await;
        }
        node.until_polls_waiting(2).await;
        connection.send(3, QUERY, &query_body("SELECT * FROM dunlin.kv WHERE key = 'a'")).await;
        connection.send(4, QUERY, &query_body("UPDATE dunlin.kv SET value = 'x' WHERE key = 'a'")).await;
        let mut responses = Vec::new();
        for _ in 0..3 {
            responses.extend(connection.next_response().await.map(|(stream, opcode, _)| (stream, opcode)));
        }
        responses.sort_unstable();
        assert_eq!(responses, [(1, RESULT), (3, RESULT), (4, RESULT)]);
        node.until_polls_waiting(1).await;
        drop(connection);
        node.until_polls_waiting(0).await;
    });
}
