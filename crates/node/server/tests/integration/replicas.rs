//! Integration tests that rows stay readable while `ALTER KEYSPACE` raises or lowers the replication factor.
#![allow(clippy::unwrap_used)]

use crate::hub::{Hub, run};
use crate::support::{address, config, is_converged, ok, start, until};
use dunlin_node::Node;
use dunlin_testkit::fs::MemFs;
use futures::future::join_all;
use std::sync::Arc;

const ROWS: usize = 200;

/// Starts four nodes and fills a table with the given replication factor.
async fn four_with_rows(hub: &Arc<Hub>, copies: usize) -> Vec<Arc<Node>> {
    with_rows((1..=4u16).map(|i| start(hub, &MemFs::new(), config(i, 3), i)).collect(), copies).await
}

async fn with_rows(nodes: Vec<Arc<Node>>, copies: usize) -> Vec<Arc<Node>> {
    until("four nodes in one layout", || is_converged(&nodes, 4)).await;
    make_table(&nodes[0], copies).await;
    for row in 0..ROWS {
        ok(&nodes[row % 4], &format!("INSERT INTO ks.t (k, v) VALUES ('{row}', 'v')")).await;
    }
    nodes
}

async fn make_table(node: &Arc<Node>, copies: usize) {
    ok(node, &format!("CREATE KEYSPACE ks WITH {}", replication(copies))).await;
    ok(node, "CREATE TABLE ks.t (k text PRIMARY KEY, v text)").await;
}

fn replication(copies: usize) -> String {
    format!("replication = {{'class': 'SimpleStrategy', 'replication_factor': {copies}}}")
}

async fn all_rows(node: &Arc<Node>, level: &str, when: &str) {
    for row in 0..ROWS {
        let found =
            ok(node, &format!("SELECT v FROM ks.t WHERE k = '{row}' USING CONSISTENCY {level}")).await;
        assert!(found.contains("ROW"), "row {row} is missing {when}: {found}");
    }
}

/// Returns the replication factor that each node uses for the table.
fn replication_factors(nodes: &[Arc<Node>]) -> Vec<usize> {
    let of = |node: &Arc<Node>| {
        let view = node.view();
        let id = view.schema.table("ks", "t").map(|table| table.id);
        let table = id.and_then(|id| view.table(id).cloned());
        table.map_or(0, |table| view.replicas(&table, dunlin_types::Token(0)).hosts.len())
    };
    nodes.iter().map(of).collect()
}

#[test]
fn rows_stay_readable_while_the_replication_factor_changes() {
    run(async {
        let hub = Arc::new(Hub::default());
        let nodes = four_with_rows(&hub, 1).await;
        for (wanted, level) in [(3, "QUORUM"), (2, "ALL"), (1, "QUORUM")] {
            let altered = format!("ALTER KEYSPACE ks WITH {}", replication(wanted));
            let reads = async {
                // Read while the change is in progress.
                all_rows(&nodes[2], level, &format!("while changing to {wanted} replicas")).await;
            };
            futures::join!(ok(&nodes[1], &altered), reads);
            all_rows(&nodes[3], level, &format!("with {wanted} replicas")).await;
            until("every node uses the new replication factor", || {
                replication_factors(&nodes) == [wanted; 4]
            })
            .await;
            for node in &nodes {
                let described = ok(node, "DESCRIBE KEYSPACE ks").await;
                assert!(described.contains(&format!("'replication_factor': {wanted}")), "{described}");
            }
        }
        // A keyspace recreated under the same name must not inherit the altered replication.
        ok(&nodes[0], "DROP KEYSPACE ks").await;
        make_table(&nodes[0], 2).await;
        until("the recreated keyspace has two replicas", || replication_factors(&nodes) == [2; 4]).await;
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn old_replicas_serve_while_a_node_is_down_and_the_change_can_be_reverted() {
    run(async {
        let hub = Arc::new(Hub::default());
        let nodes = four_with_rows(&hub, 3).await;
        hub.cut(address(4), true);
        until("n4 is marked down", || nodes[..3].iter().all(|node| node.view().alive.len() == 3)).await;
        let reply = nodes[0].session().execute(&format!("ALTER KEYSPACE ks WITH {}", replication(1))).await;
        assert_eq!(reply.code(), None);
        assert!(
            reply.warnings.concat().contains("waiting for nodes that are down or failing: n4"),
            "{reply:?}"
        );
        all_rows(&nodes[1], "QUORUM", "while the fourth node is missing").await;
        ok(&nodes[2], "INSERT INTO ks.t (k, v) VALUES ('new', 'v')").await;
        ok(&nodes[1], &format!("ALTER KEYSPACE ks WITH {}", replication(3))).await;
        hub.cut(address(4), false);
        until("the original replication is restored", || {
            let settled = |node: &Arc<Node>| node.view().layouts.len() == 1 && node.view().alive.len() == 4;
            nodes.iter().all(settled) && replication_factors(&nodes) == [3; 4]
        })
        .await;
        all_rows(&nodes[3], "ALL", "after the change was reverted").await;
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn rows_stay_readable_while_the_replication_strategy_changes() {
    run(async {
        let hub = Arc::new(Hub::default());
        let in_two_centers = |i: u16| {
            let mut config = config(i, 3);
            config.node.data_center = format!("dc{}", 1 + i % 2);
            start(&hub, &MemFs::new(), config, i)
        };
        let nodes = with_rows((1..=4).map(in_two_centers).collect(), 1).await;
        let by_center = "replication = {'class': 'NetworkTopologyStrategy', 'dc1': 2, 'dc2': 1}";
        for (replication, wanted, level) in [(by_center, 3, "LOCAL_ONE"), (&replication(2), 2, "ONE")] {
            let altered = format!("ALTER KEYSPACE ks WITH {replication}");
            futures::join!(ok(&nodes[1], &altered), all_rows(&nodes[2], "QUORUM", "during the change"));
            until("every node uses the new replication", || {
                is_converged(&nodes, 4) && replication_factors(&nodes) == [wanted; 4]
            })
            .await;
            // Every replica must have the rows, in either data center.
            for node in &nodes {
                all_rows(node, level, replication).await;
            }
        }
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}
