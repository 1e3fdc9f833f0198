//! Tests of what counts as a driver's retry, and of the options by which a driver describes itself.

use super::conflicts::texts;
use super::payload::query_with_payload;
use super::{NativeServices, NativeSession, NativeTestClient, STARTUP, TestParameters, cells, failure, text};
use crate::text::tests::{TestNode, audit, run};
use dunlin_native::NativeResponse;
use dunlin_native::response::NativeErrorKind;
use dunlin_native::wire::put_string;
use dunlin_query::ClientSettings;
use dunlin_query::limits::admission::AdmissionSettings;
use dunlin_query::limits::concurrency_limit::ConcurrencyLimitSettings;
use dunlin_query::limits::statement_class::StatementClass;
use dunlin_query::tracking::audit::{AuditCategory, AuditStream};
use std::sync::Arc;
use std::time::Duration;

/// Connects from the address `peer`, with one option in `STARTUP`.
async fn connect(node: &TestNode, peer: &str, (name, value): (&str, &str)) -> NativeTestClient {
    let mut client = NativeTestClient { session: NativeSession::new(node.services.clone(), Arc::default()) };
    client.session.entrance.client.peer.set(peer.parse().unwrap()).unwrap();
    let mut options = vec![0, 1];
    put_string(&mut options, name);
    put_string(&mut options, value);
    assert_eq!(client.request(STARTUP, options).await.message, NativeResponse::Ready);
    client
}

async fn write(client: &mut NativeTestClient, statement: &str, micros: i64) {
    let response = client.query(statement, TestParameters { timestamp: Some(micros), ..Default::default() });
    assert_eq!(response.await.message, NativeResponse::Void, "{statement}");
}

#[test]
fn equal_appends_count_once_for_each_client() {
    for conflicts in ["siblings", "last_write_wins"] {
        run(async {
            let node = TestNode::start().await;
            let mut first = NativeTestClient::new(&node, &Arc::default()).await;
            let create =
                format!("CREATE TABLE t (k int PRIMARY KEY, l list<int>) WITH conflicts = '{conflicts}'");
            first.query(&create, TestParameters::default()).await;
            let now = node.services.runtime().wall().0.cast_signed();

            for (peer, option, list) in [
                ("10.0.0.1:1", ("CLIENT_ID", "ann"), "[7]"),
                ("10.0.0.2:2", ("CLIENT_ID", "ann"), "[7]"),
                ("10.0.0.1:3", ("CLIENT_ID", "bob"), "[7, 7]"),
                ("10.0.0.1:4", ("CQL_VERSION", "3.0.0"), "[7, 7, 7]"),
                ("10.0.0.1:5", ("CQL_VERSION", "3.0.0"), "[7, 7, 7]"),
                ("10.0.0.2:6", ("CQL_VERSION", "3.0.0"), "[7, 7, 7, 7]"),
            ] {
                let client = &mut connect(&node, peer, option).await;
                write(client, "UPDATE dunlin.t SET l = l + [7] WHERE k = 1", now).await;
                write(client, "UPDATE dunlin.t SET l = [7] WHERE k = 2", now).await;
                let read =
                    first.query("SELECT toJson(l) FROM t WHERE k IN (1, 2)", TestParameters::default());
                assert_eq!(texts(&read.await), [list, "[7]"], "{conflicts} from {peer}");
            }
        });
    }
}

#[test]
fn write_with_another_ttl_and_the_same_timestamp_is_no_retry() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        for ttl_s in [1, 0] {
            write(client, &format!("UPDATE kv USING TTL {ttl_s} SET value = 'v' WHERE key = 'k'"), 5).await;
        }
        node.advance_wall_clock(Duration::from_secs(2));
        assert_eq!(texts(&client.query("SELECT value FROM kv", TestParameters::default()).await), ["v"]);
    });
}

#[test]
fn request_id_covers_the_values_but_not_the_timestamp_of_the_driver() {
    run(async {
        let node = TestNode::start().await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        client.query("CREATE TABLE t (k int PRIMARY KEY, v int)", TestParameters::default()).await;
        let set = "UPDATE t USING REQUEST '09090909-0909-0909-0909-090909090909' SET v = 1 WHERE k = 1";
        write(client, set, 5).await;
        write(client, set, 6).await;
        let other = query_with_payload(client, "UPDATE t SET v = 2 WHERE k = 1", "dunlin.request", &[9; 16]);
        assert_eq!(failure(other.await).0, NativeErrorKind::Invalid);
    });
}

#[test]
fn driver_that_asks_for_errors_on_overload_is_not_queued_for_long() {
    run(async {
        let limit = ConcurrencyLimitSettings { floor: 1, ceiling: 1, target: Duration::from_millis(100) };
        let admission = AdmissionSettings { limit, queue: 100, wait: Duration::from_millis(1) };
        let node = TestNode::with(ClientSettings { admission, ..ClientSettings::default() }).await;
        let mut client = connect(&node, "10.0.0.1:1", ("THROW_ON_OVERLOAD", "1")).await;
        let permit = node.services.admission.acquire(1, StatementClass::default(), Duration::ZERO).await;
        let delete = client.query("DELETE FROM dunlin.kv WHERE key = 'a'", TestParameters::default());
        let leave = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            drop(permit);
        };
        assert_eq!(failure(futures::future::join(delete, leave).await.0).0, NativeErrorKind::Overloaded);
    });
}

#[test]
fn requests_that_are_too_large_are_audited() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        audit::select(&node, &[AuditCategory::Read, AuditCategory::Rejected], &[], &[]);
        let padding = " ".repeat(1 << 20);
        let mut body = Vec::new();
        dunlin_native::wire::put_bytes(&mut body, Some(format!("SELECT * FROM kv{padding}").as_bytes()));
        failure(client.request(super::PREPARE, body).await);
        failure(client.query(&format!("USE dunlin{padding}"), TestParameters::default()).await);
        let records = [AuditStream::Data, AuditStream::Rejected].map(|stream| audit::take(&node, stream));
        assert_eq!(records.concat().len(), 2);
    });
}

#[test]
fn driver_retry_is_applied_once() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        let first = "INSERT INTO kv (key, value) VALUES ('k', 'first')";
        let at = |at| TestParameters { timestamp: Some(at), ..TestParameters::default() };
        assert_eq!(client.query(first, at(1000)).await.message, NativeResponse::Void);
        let second = "INSERT INTO kv (key, value) VALUES ('k', 'second')";
        assert_eq!(client.query(second, at(2000)).await.message, NativeResponse::Void);
        // The response to the first write was lost: its late retry must not undo the second write.
        assert_eq!(client.query(first, at(1000)).await.message, NativeResponse::Void);
        let rows = client.rows("SELECT value FROM kv WHERE key = 'k'", TestParameters::default()).await;
        assert_eq!(cells(&rows).iter().map(text).collect::<Vec<_>>(), ["second"]);
        // The same statement with another timestamp is a new write.
        assert_eq!(client.query(first, at(3000)).await.message, NativeResponse::Void);
        let rows = client.rows("SELECT value FROM kv WHERE key = 'k'", TestParameters::default()).await;
        assert_eq!(cells(&rows).iter().map(text).collect::<Vec<_>>(), ["first"]);
    });
}
