//! Tests that scans over deleted keys take few requests and respect their timeout.

use super::{TestNode, run};
use crate::text::TextSession;
use dunlin_cql::{Body, CqlReply};
use dunlin_types::ErrorCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const DELETED: usize = 5000;

/// Starts a node with a table in which all keys are deleted except the last in token order.
async fn node() -> (TestNode, TextSession) {
    let node = TestNode::start().await;
    let mut session = TextSession::new(Arc::clone(&node.services));
    for i in 0..=DELETED {
        let insert = format!("INSERT INTO kv (key, value) VALUES ('{i}', 'v')");
        assert_eq!(session.execute(&insert).await.code(), None);
    }
    session.execute("PAGING OFF").await;
    let all = keys(&session.execute("SELECT key FROM kv").await);
    for key in &all[..DELETED] {
        assert_eq!(session.execute(&format!("DELETE FROM kv WHERE key = '{key}'")).await.code(), None);
    }
    session.execute("PAGING 1000").await;
    (node, session)
}

fn keys(reply: &CqlReply) -> Vec<String> {
    let Body::Rows { rows, .. } = &reply.body else { panic!("{reply:?}") };
    rows.iter().map(|row| row[0].to_text().unwrap_or_default().to_string()).collect()
}

/// The checks share a node, because filling it takes most of the time.
#[test]
fn scans_over_tombstones_respect_their_timeout_and_take_few_requests() {
    run(async {
        let (node, mut session) = node().await;
        slow_scan_times_out_or_returns_partial_pages(&node, &mut session).await;
        tombstones_are_skipped_in_large_batches(&node, &mut session).await;
    });
}

async fn tombstones_are_skipped_in_large_batches(node: &TestNode, session: &mut TextSession) {
    for statement in ["SELECT key FROM kv LIMIT 1", "SELECT COUNT(*) FROM kv"] {
        let before = node.store.scan_steps.load(Ordering::Relaxed);
        let reply = session.execute(statement).await;
        assert_eq!((keys(&reply).len(), reply.field("page")), (1, None), "{statement}: {reply:?}");
        let scans = node.store.scan_steps.load(Ordering::Relaxed) - before;
        assert!((1..=20).contains(&scans), "{statement}: {scans} steps for {DELETED} deletions");
    }
}

async fn slow_scan_times_out_or_returns_partial_pages(node: &TestNode, session: &mut TextSession) {
    node.store.scan_ms.store(300, Ordering::Relaxed);
    for statement in ["SELECT key FROM kv LIMIT 1", "SELECT COUNT(*) FROM kv"] {
        let reply = session.execute(&format!("{statement} USING TIMEOUT 500ms")).await;
        assert_eq!(reply.code(), Some(ErrorCode::ReadTimeout), "{statement}: {reply:?}");
    }
    // A client that pages through the table makes progress even though the pages are empty.
    let (mut found, mut pages, mut page) = (Vec::new(), 0, String::new());
    loop {
        let statement = format!("SELECT key FROM kv USING TIMEOUT 1s {page}");
        let reply = session.execute(&statement).await;
        assert_eq!(reply.code(), None, "{reply:?}");
        found.append(&mut keys(&reply));
        pages += 1;
        let Some(next) = reply.field("page") else { break };
        page = format!("AND PAGE '{next}'");
    }
    assert!(pages > 1, "the scan cannot finish within the timeout of one page");
    assert_eq!(found.len(), 1);
    node.store.scan_ms.store(0, Ordering::Relaxed);
    let with_long_timeout = session.execute("SELECT key FROM kv LIMIT 1 USING TIMEOUT 10s").await;
    assert_eq!(keys(&with_long_timeout), found);
}
