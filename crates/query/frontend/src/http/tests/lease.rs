//! Tests of what an applied conditional write returns, and of the recipes for a lock and a rate limiter.

use super::*;
use dunlin_cql::Body;
use futures::future::join_all;
use std::time::Duration;

const ABSENT: (&str, &str) = ("If-None-Match", "*");

/// Runs a test on a path and a body for it, in tables of several shapes and in each conflict mode.
fn on_each_table(test: impl AsyncFn(&TestNode, &mut TestHttpClient, &str, &str)) {
    for mode in ["siblings", "last_write_wins"] {
        for (columns, path, body) in [
            ("k text PRIMARY KEY, v text", "t/a", "ann"),
            ("k text PRIMARY KEY", "t/a", "{}"),
            ("k text, c int, v text, l list<int>, PRIMARY KEY (k, c)", "t/a/1", r#"{"l": [1, 2]}"#),
        ] {
            run(async {
                let node =
                    node_with(&[&format!("CREATE TABLE t ({columns}) WITH conflicts = '{mode}'")]).await;
                test(&node, &mut TestHttpClient::connect(&node).await, path, body).await;
            });
        }
    }
}

fn token(response: &TestHttpResponse) -> u64 {
    response.header("Dunlin-Fencing-Token").parse().unwrap()
}

fn unchanged(response: &TestHttpResponse) -> (&str, &str) {
    ("If-Match", response.header("ETag"))
}

#[test]
fn lock_is_acquired_renewed_and_released_without_a_read() {
    on_each_table(async |node, client, path, body| {
        let (acquire, renew) = (&format!("PUT {path}?ttl=100"), &format!("PATCH {path}?ttl=100"));
        let release = &format!("DELETE {path}");
        let acquired = client.expect(204, acquire, &[ABSENT], body).await;
        client.expect(412, acquire, &[ABSENT], body).await;

        node.advance_wall_clock(Duration::from_secs(60));
        let renewed = client.expect(204, renew, &[unchanged(&acquired)], "").await;
        client.expect(412, renew, &[unchanged(&acquired)], "").await;
        node.advance_wall_clock(Duration::from_secs(60));
        let again = client.expect(204, renew, &[unchanged(&renewed)], "").await;
        assert_eq!([token(&renewed), token(&again)], [token(&acquired); 2]);
        let released = client.expect(204, release, &[unchanged(&again)], "").await;

        let second = client.expect(204, acquire, &[unchanged(&released)], body).await;
        node.advance_wall_clock(Duration::from_secs(101));
        client.expect(412, renew, &[unchanged(&second)], "").await;
        let third = client.expect(204, acquire, &[ABSENT], body).await;
        client.expect(412, release, &[unchanged(&second)], "").await;
        assert!([&acquired, &released, &second, &third].map(token).is_sorted_by(|a, b| a < b));
    });
}

#[test]
fn etag_of_a_write_is_that_of_the_next_read() {
    on_each_table(async |_, client, path, body| {
        client.put(path, body).await;
        for (method, body) in [("PUT", body), ("PATCH", ""), ("PUT", body)] {
            let written =
                client.expect(204, &format!("{method} {path}?ttl=100"), &[("If-Match", "*")], body).await;
            assert_eq!(client.get(200, path).await.header("ETag"), written.header("ETag"), "{method}");
        }
    });
}

#[test]
fn retry_does_not_learn_the_etag_of_a_later_holder() {
    on_each_table(async |node, client, path, body| {
        let (acquire, renew) = (&format!("PUT {path}?ttl=10"), &format!("PATCH {path}?ttl=20"));
        let acquisition = [ABSENT, ("Idempotency-Key", "acquire")];
        let acquired = client.expect(204, acquire, &acquisition, body).await;
        let renewal = [unchanged(&acquired), ("Idempotency-Key", "renew")];
        let renewed = client.expect(204, renew, &renewal, "").await;

        node.advance_wall_clock(Duration::from_secs(21));
        client.expect(204, &format!("PUT {path}"), &[ABSENT], body).await;
        for (line, headers, body, first) in
            [(acquire, acquisition, body, &acquired), (renew, renewal, "", &renewed)]
        {
            let retry = client.expect(204, line, &headers, body).await;
            assert_eq!((unchanged(&retry), token(&retry)), (unchanged(first), token(first)));
            client.expect(412, &format!("DELETE {path}"), &[unchanged(&retry)], "").await;
        }
    });
}

/// The statement is that of `docs/using/compare-and-set.md`, with a limit of 10.
#[test]
fn rate_limiter_admits_exactly_its_limit_with_one_statement_each() {
    for mode in ["siblings", "last_write_wins"] {
        run(async {
            let create = format!(
                "CREATE TABLE limits (key text PRIMARY KEY, hits list<int>) WITH conflicts = '{mode}'"
            );
            let node = &node_with(&[&create]).await;
            let is_admitted = async |key: &str| {
                let hit = format!(
                    "UPDATE limits USING TTL 120 SET hits += [1] WHERE key = '{key}' IF hits[9] = null"
                );
                let reply = TextSession::new(Arc::clone(&node.services)).execute(&hit).await;
                let Body::Rows { rows, .. } = &reply.body else { panic!("{reply:?}") };
                rows[0][0].to_text().as_deref() == Some("true")
            };

            for count in 0..12 {
                assert_eq!(is_admitted("ann/1").await, count < 10);
            }
            let contended = join_all((0..25).map(|_| is_admitted("ann/2"))).await;
            assert_eq!(contended.into_iter().filter(|is_admitted| *is_admitted).count(), 10);

            node.advance_wall_clock(Duration::from_secs(121));
            let listed = TestHttpClient::connect(node).await.get(200, "limits").await;
            assert_eq!(listed.of_rows("key"), json!([]));
        });
    }
}

#[test]
fn insert_of_static_columns_cannot_test_a_row() {
    run(async {
        let node =
            node_with(&["CREATE TABLE t (k int, c int, s int STATIC, v int, PRIMARY KEY (k, c))"]).await;
        let mut session = TextSession::new(Arc::clone(&node.services));
        let reply = session.execute("INSERT INTO t (k, s) VALUES (1, 1) IF v = null").await;
        assert!(
            matches!(&reply.body, Body::Error { message, .. } if message.contains("whole key")),
            "{reply:?}"
        );
    });
}
