//! Tests of the budget for unsent responses on the text port.

use super::session::TestShell;
use super::wire::TextTestClient;
use super::{TestNode, run};
use crate::codec::ConnectionState;
use crate::text::connection::admit;
use dunlin_query::ClientSettings;
use dunlin_types::ErrorCode;

const BUDGET: usize = 1 << 20;

fn select(key: u32) -> String {
    format!("SELECT value FROM kv WHERE key = '{key}';")
}

/// Starts a node with 450 KiB values under the keys 0 to 4. Its budget fits two of them.
async fn node() -> TestNode {
    let node = TestNode::with(ClientSettings { unsent_bytes: BUDGET, ..ClientSettings::default() }).await;
    for key in 0..5 {
        let insert = format!("INSERT INTO kv (key, value) VALUES ('{key}', '{}')", "x".repeat(450 << 10));
        assert_eq!(TestShell::new(&node).reply(&insert).await.code(), None);
    }
    node
}

#[test]
fn slow_readers_share_one_budget_and_block_neither_writes_nor_small_reads() {
    run(async {
        let node = node().await;
        let mut slow = [TextTestClient::connect(&node), TextTestClient::connect(&node)];
        for wire in &mut slow {
            wire.send(select(0)).await;
        }
        while node.services.unsent_budget.reserve(BUDGET / 2).is_some() {
            tokio::task::yield_now().await;
        }

        let mut other = TextTestClient::connect(&node);
        for (statement, expected) in [
            (&*select(0), "ERROR\tOVERLOADED"),
            ("SELECT * FROM kv;", "ERROR\tTOO_LARGE"),
            ("SELECT * FROM kv LIMIT 1;", "ERROR\tOVERLOADED"),
            ("INSERT INTO kv (key, value) VALUES ('9', 'small');", "OK"),
            (&select(9), "COLUMNS"),
        ] {
            other.send(statement).await;
            assert!(other.text().await.starts_with(expected), "{statement}");
        }

        // One slow client reads its response, which frees budget.
        assert!(slow[0].text().await.starts_with("COLUMNS"));
        other.send(select(0)).await;
        assert!(other.text().await.starts_with("COLUMNS"));
        assert!(slow[1].text().await.starts_with("COLUMNS"));
        assert!(node.services.unsent_budget.reserve(BUDGET).is_some(), "the whole budget was released");
    });
}

#[test]
fn applied_conditional_write_keeps_its_reply_without_budget() {
    run(async {
        let node = node().await;
        let mut state = ConnectionState::new(node.services.clone(), std::sync::Arc::default());
        let insert = "INSERT INTO kv (key, value) VALUES ('9', 'small') IF NOT EXISTS";
        for expected in [None, Some(ErrorCode::Overloaded)] {
            let reply = TestShell::new(&node).reply(insert).await;
            assert_eq!(admit(&mut state, reply, 2 * BUDGET).code(), expected);
        }
    });
}

#[test]
fn queued_pipelined_responses_count_against_budget() {
    run(async {
        let node = node().await;
        let mut wire = TextTestClient::connect(&node);
        wire.send((0..5).map(select).collect::<String>()).await;
        let mut rejected = 0;
        for _ in 0..5 {
            rejected += usize::from(wire.text().await.starts_with("ERROR\tOVERLOADED"));
        }
        assert_eq!(rejected, 3);
    });
}
