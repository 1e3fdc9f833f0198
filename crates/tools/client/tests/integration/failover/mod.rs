//! Tests of sessions and watches, which move from node to node.

// The client is outside the deterministic core: its tests need real sockets and tasks.

mod watch;

use crate::node::{always, closed_address};
use dunlin_client::failover::{FailoverError, FailoverEvent, OnLostReply};
use dunlin_client::{ClientError, Connector, FailoverConnection};
use std::time::Duration;

fn session(nodes: &[&str]) -> FailoverConnection {
    FailoverConnection::new(Connector::new(Duration::from_secs(10)), nodes.iter().copied()).unwrap()
}

#[tokio::test]
async fn settings_are_replayed_on_the_next_reachable_node() {
    let (addr, seen) = always(Some("OK\n")).await;
    let mut session = session(&[&closed_address(), &addr]);
    session.record_setting("CONSISTENCY", "CONSISTENCY ONE");
    session.record_setting("USE", "USE shop");
    session.record_setting("CONSISTENCY", "CONSISTENCY ALL");
    session.execute("TRUNCATE t", OnLostReply::Fail, |_| ()).await.unwrap();
    assert_eq!(session.node(), addr);
    assert_eq!(seen.all(), ["USE shop;", "CONSISTENCY ALL;", "TRUNCATE t;"]);
}

#[tokio::test]
async fn statement_with_a_lost_reply_is_resent_only_on_request() {
    let (broken, _) = always(None).await;
    let (healthy, seen) = always(Some("OK\n")).await;
    let mut writer = session(&[&broken, &healthy]);
    let mut reader = writer.fork(0);
    let error = writer.execute("TRUNCATE t", OnLostReply::Fail, |_| ()).await.unwrap_err();
    assert!(matches!(error, FailoverError::Connection(_)) && writer.was_sent(), "{error}");
    reader.execute("SHOW VERSION", OnLostReply::Resend, |_| ()).await.unwrap();
    assert_eq!(seen.all(), ["SHOW VERSION;"]);
}

#[tokio::test]
async fn rejected_setting_fails_connect_and_is_dropped_by_execute() {
    let (addr, seen) = always(Some("ERROR\tINVALID\tno\n")).await;
    let mut session = session(&[&addr]);
    session.record_setting("USE", "USE shop");
    assert!(matches!(session.connect().await, Err(ClientError::Failed(_))));
    let mut reported = false;
    let on_event = |event: FailoverEvent<'_>| {
        reported |= matches!(event, FailoverEvent::SettingRejected { name: "USE", .. });
    };
    session.execute("SHOW VERSION", OnLostReply::Resend, on_event).await.unwrap_err();
    assert!(reported);
    session.fail_over();
    session.connect().await.unwrap();
    assert_eq!(seen.all(), ["USE shop;", "USE shop;"], "the statement must not run without its keyspace");
}

#[test]
fn forks_start_at_successive_nodes() {
    let session = session(&["a", "b"]);
    assert_eq!([0, 1, 2].map(|offset| session.fork(offset).node().to_owned()), ["a", "b", "a"]);
}
