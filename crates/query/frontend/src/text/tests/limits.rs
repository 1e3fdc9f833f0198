//! Tests that every statement limit is enforced.

use super::wire::TextTestClient;
use super::{TestNode, run};
use crate::text::TextSession;
use dunlin_cql::{Body, CqlReply};
use dunlin_query::{ClientServices, ClientSettings};
use dunlin_types::ErrorCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Creates a session on the same node with different settings, as after a restart.
fn session(node: &TestNode, settings: ClientSettings) -> TextSession {
    let coordinator = node.services.coordinator.clone();
    TextSession::new(ClientServices::new(coordinator, Arc::clone(&node.services.backend), settings))
}

fn rows(reply: CqlReply) -> Vec<Vec<String>> {
    let Body::Rows { rows, .. } = reply.body else { panic!("{reply:?}") };
    let text = |cell: dunlin_cql::ReplyCell| cell.to_text().unwrap_or_default().to_string();
    rows.into_iter().map(|row| row.into_iter().map(text).collect()).collect()
}

#[test]
fn oversized_value_is_rejected_before_anything_is_applied() {
    run(async {
        let node = TestNode::start().await;
        let mut before = session(&node, ClientSettings::default());
        let old = format!("INSERT INTO kv (key, value) VALUES ('old', '{}')", "o".repeat(300));
        assert_eq!(before.execute(&old).await.code(), None);
        let mut session = session(&node, ClientSettings { value_bytes: 100, ..ClientSettings::default() });
        assert_eq!(session.execute("CREATE TABLE bl (k text PRIMARY KEY, v blob)").await.code(), None);
        let long = "x".repeat(101);
        for statement in [
            format!("INSERT INTO kv (key, value) VALUES ('a', '{long}')"),
            format!("UPDATE kv SET value = '{long}' WHERE key = 'a'"),
            format!("INSERT INTO bl (k, v) VALUES ('a', 0x{})", "ab".repeat(101)),
            // The first write is within the limit.
            format!(
                "BEGIN BATCH INSERT INTO kv (key, value) VALUES ('b', 'y'); \
                 INSERT INTO kv (key, value) VALUES ('a', '{long}'); APPLY BATCH"
            ),
        ] {
            let reply = session.execute(&statement).await;
            assert_eq!(
                (reply.code(), reply.field("applied")),
                (Some(ErrorCode::TooLarge), Some("no")),
                "{reply:?}"
            );
        }
        let blob = format!("INSERT INTO bl (k, v) VALUES ('e', 0x{})", "ab".repeat(100));
        assert_eq!(session.execute(&blob).await.code(), None);
        let found = rows(session.execute("SELECT * FROM kv WHERE key IN ('a', 'b', 'old')").await);
        assert_eq!(
            found,
            [["old".to_owned(), "o".repeat(300)]],
            "a larger value stored earlier is still readable"
        );
    });
}

#[test]
fn large_batch_cancelled_by_shutdown_reports_not_applied() {
    run(async {
        let node = TestNode::start().await;
        let mut session = session(&node, ClientSettings::default());
        let writes = "INSERT INTO kv (key, value) VALUES ('a', '1'); ".repeat(1000);
        node.runtime.ending.store(true, Ordering::Relaxed);
        let reply = session.execute(&format!("BEGIN BATCH {writes} APPLY BATCH")).await;
        assert_eq!(
            (reply.code(), reply.field("applied")),
            (Some(ErrorCode::NotReady), Some("no")),
            "{reply:?}"
        );
    });
}

#[test]
fn oversized_key_is_rejected_in_every_statement() {
    run(async {
        let node = TestNode::start().await;
        let mut session = session(&node, ClientSettings::default());
        let key = "k".repeat(65_536);
        for statement in [
            format!("INSERT INTO kv (key, value) VALUES ('{key}', 'v')"),
            format!("DELETE FROM kv WHERE key = '{key}'"),
            format!("SELECT * FROM kv WHERE key = '{key}'"),
            format!("EXPLAIN SELECT * FROM kv WHERE key = '{key}'"),
        ] {
            let reply = session.execute(&statement).await;
            assert_eq!((reply.code(), reply.field("applied")), (Some(ErrorCode::TooLarge), Some("no")));
        }
        let longest = format!("INSERT INTO kv (key, value) VALUES ('{}', 'v')", &key[1..]);
        assert_eq!(session.execute(&longest).await.code(), None);
    });
}

#[test]
fn pages_are_limited_by_bytes() {
    run(async {
        let node = TestNode::start().await;
        let settings = ClientSettings { page_bytes: 1000, unpaged_bytes: 2000, ..ClientSettings::default() };
        let mut session = session(&node, settings);
        for i in 0..20 {
            let insert = format!("INSERT INTO kv (key, value) VALUES ('{i}', '{}')", "x".repeat(250));
            assert_eq!(session.execute(&insert).await.code(), None);
        }
        let page = session.execute("SELECT * FROM kv").await;
        assert!(page.field("page").is_some());
        assert_eq!(rows(page).len(), 3);
        session.execute("PAGING OFF").await;
        let most = session.execute("SELECT * FROM kv").await;
        assert_eq!(most.warnings, ["result too large for one response: continue with USING PAGE"]);
        assert_eq!(rows(most).len(), 6);
    });
}

#[test]
fn pipeline_limits_statements_per_connection() {
    run(async {
        for (settings, taken) in [
            (ClientSettings { pipeline: 3, ..ClientSettings::default() }, 3),
            (ClientSettings { pipeline_in_parallel: 2, ..ClientSettings::default() }, 2),
        ] {
            let node = TestNode::with(settings).await;
            let before = node.services.stats.statements.load(Ordering::Relaxed);
            let mut wire = TextTestClient::connect(&node);
            let text = |i: u32| format!("SELECT * FROM kv WHERE key = 'slow{i}';");
            wire.send((0..9).map(text).collect::<String>()).await;
            assert!(wire.is_silent().await);
            assert_eq!(node.services.stats.statements.load(Ordering::Relaxed) - before, taken);
            node.store.release();
            for _ in 0..9 {
                assert_eq!(wire.text().await, "COLUMNS\tkey\tvalue\nEND\trows=0\n");
            }
        }
    });
}
