//! Tests of the TTL of whole rows, which is the time until a read gives 404.

use super::events::TestEvents;
use super::*;
use std::time::Duration;

/// Runs a test on a table `t` with these columns, in each conflict mode.
fn in_both_modes(columns: &str, test: impl AsyncFn(&TestNode, &mut TestHttpClient)) {
    for mode in ["siblings", "last_write_wins"] {
        run(async {
            let create = format!("CREATE TABLE t (k int PRIMARY KEY{columns}) WITH conflicts = '{mode}'");
            let node = node_with(&[&create]).await;
            test(&node, &mut TestHttpClient::connect(&node).await).await;
        });
    }
}

/// Checks that a read, a listing and a watch show this TTL for the only row, apart from the time that the test takes.
async fn assert_ttl(node: &TestNode, client: &mut TestHttpClient, expected: Option<u64>) {
    let read = client.expect(200, "GET t/1", &[AS_JSON], "").await;
    let header = read.headers.contains_key("Dunlin-TTL").then(|| read.header("Dunlin-TTL").parse().unwrap());
    let listed = client.get(200, "t").await.of_rows("ttl");
    let mut events = TestEvents::open(open(node, pending()), "GET t?watch", &[]).await;
    assert_eq!(events.change().await["change"], "reset");
    let watched = events.change().await;
    for shown in [header, read.json()["ttl"].as_u64(), listed[0].as_u64(), watched["ttl"].as_u64()] {
        assert_eq!(shown.map(|ttl_s: u64| ttl_s.next_multiple_of(100)), expected);
    }
}

#[test]
fn row_and_its_values_expire_together_after_a_put_if_it_exists() {
    for (columns, body) in [
        ("", "{}"),
        (", context text", "x"),
        (", a int, b int", r#"{"a": 1}"#),
        (", tags set<int>", "[1, 2]"),
        (", tags list<int>", "[]"),
    ] {
        in_both_modes(columns, async |node, client| {
            let exists = &[("If-Match", "*")];
            client.expect(412, "PUT t/1?ttl=500", exists, body).await;
            client.expect(204, "PUT t/1?ttl=500", &[("If-None-Match", "*")], body).await;
            client.expect(204, "PUT t/1", exists, body).await;
            assert_ttl(node, client, None).await;
            client.expect(204, "PUT t/1?ttl=500", exists, body).await;
            assert_ttl(node, client, Some(500)).await;

            node.advance_wall_clock(Duration::from_secs(501));
            client.get(404, "t/1").await;
            client.expect(412, "PUT t/1?ttl=500", exists, body).await;
        });
    }
}

#[test]
fn row_lasts_as_long_as_its_last_cell() {
    in_both_modes(", a int, tags set<int>", async |node, client| {
        client.put("t/1?ttl=200", r#"{"a": 1, "tags": [1]}"#).await;
        execute(node, &["UPDATE t USING TTL 900 SET tags += {2} WHERE k = 1"]).await;
        assert_ttl(node, client, Some(900)).await;
        node.advance_wall_clock(Duration::from_secs(300));
        assert_ttl(node, client, Some(600)).await;

        execute(node, &["UPDATE t SET a = 2 WHERE k = 1"]).await;
        assert_ttl(node, client, None).await;
        client.expect(204, "PATCH t/1?ttl=100", &[], "").await;
        assert_ttl(node, client, Some(100)).await;
    });
}
