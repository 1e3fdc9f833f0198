//! Integration tests of concurrent schema changes, and of schema changes during a network partition.

use crate::hub::{Hub, run};
use crate::support::{address, config, is_converged, ok, start, until, wait_until_unlocked};
use dunlin_cql::CqlReply;
use dunlin_node::Node;
use dunlin_testkit::fs::MemFs;
use dunlin_types::ErrorCode;
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::Ordering;

async fn three(hub: &Arc<Hub>) -> Vec<Arc<Node>> {
    let nodes: Vec<_> = (1..=3u16).map(|i| start(hub, &MemFs::new(), config(i, 3), i)).collect();
    until("three nodes in one layout", || is_converged(&nodes, 3)).await;
    nodes
}

fn text(reply: &CqlReply) -> String {
    String::from_utf8_lossy(&reply.to_bytes()).into_owned()
}

fn agree(nodes: &[Arc<Node>]) -> bool {
    nodes.iter().all(|node| node.view().schema == nodes[0].view().schema)
}

#[test]
fn exactly_one_concurrent_create_table_succeeds() {
    run(async {
        let hub = Arc::new(Hub::default());
        let nodes = three(&hub).await;
        for round in 0..10 {
            let create = |(node, kind): (&Arc<Node>, &'static str)| {
                let node = Arc::clone(node);
                async move {
                    let statement = format!("CREATE TABLE r{round} (k text PRIMARY KEY, v {kind})");
                    (kind, node.session().execute(&statement).await)
                }
            };
            let replies = join_all(nodes.iter().zip(["text", "bigint", "boolean"]).map(create)).await;
            let made: Vec<_> = replies.iter().filter(|(_, reply)| reply.code().is_none()).collect();
            assert_eq!(made.len(), 1, "round {round}: {replies:?}");
            let rejected = |(_, reply): &&(_, CqlReply)| reply.code() == Some(ErrorCode::AlreadyExists);
            assert_eq!(replies.iter().filter(rejected).count(), 2, "round {round}: {replies:?}");
            for node in &nodes {
                let described = ok(node, &format!("DESCRIBE TABLE r{round}")).await;
                assert!(described.contains(&format!("v {}", made[0].0)), "{described}");
            }
        }
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn created_table_accepts_writes_on_every_replica_immediately() {
    run(async {
        let hub = Arc::new(Hub::default());
        let nodes = three(&hub).await;
        for table in 0..15 {
            let client = |number: usize| {
                let node = Arc::clone(&nodes[number % 3]);
                async move {
                    ok(&node, &format!("CREATE TABLE IF NOT EXISTS t{table} (k text PRIMARY KEY, v text)"))
                        .await;
                    let row =
                        format!("INSERT INTO t{table} (k, v) VALUES ('{number}', 'v') USING CONSISTENCY ALL");
                    ok(&node, &row).await;
                }
            };
            join_all((0..9).map(client)).await;
            let rows =
                ok(&nodes[table % 3], &format!("SELECT COUNT(*) FROM t{table} USING CONSISTENCY ALL")).await;
            assert!(rows.contains('9'), "{rows}");
        }
        let other = "CREATE TABLE IF NOT EXISTS t0 (k text PRIMARY KEY, v bigint)";
        let reply = nodes[0].session().execute(other).await;
        assert_eq!(reply.code(), None);
        assert!(
            reply.warnings.concat().contains("its value column list is (v text), not (v bigint)"),
            "{reply:?}"
        );
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn partitioned_node_cannot_create_a_conflicting_table() {
    run(async {
        let hub = Arc::new(Hub::default());
        let nodes = three(&hub).await;
        let create = |table: &str, kind: &str| format!("CREATE TABLE {table} (k text PRIMARY KEY, v {kind})");
        // The first node has not detected the partition yet.
        hub.cut(address(1), true);
        let (text_table, number_table) = (create("a", "text"), create("a", "bigint"));
        let mut session = nodes[0].session();
        let (early, _) = futures::join!(session.execute(&text_table), ok(&nodes[1], &number_table));
        assert!(early.code().is_some_and(|code| code != ErrorCode::AlreadyExists), "{}", text(&early));
        let row = "INSERT INTO a (k, v) VALUES ('one', 'x') USING CONSISTENCY ONE";
        assert!(
            nodes[0].session().execute(row).await.code().is_some(),
            "the table must not exist without a majority"
        );
        until("the node detects the partition", || nodes[0].view().alive.len() == 1).await;
        let rejected = nodes[0].session().execute(&create("b", "text")).await;
        assert_eq!(rejected.code(), Some(ErrorCode::Unavailable), "{}", text(&rejected));
        assert_eq!(rejected.field("applied"), Some("no"), "{}", text(&rejected));
        assert!(text(&rejected).contains("n2, n3"), "{}", text(&rejected));
        ok(&nodes[1], &create("b", "bigint")).await;
        for (node, row) in
            [(1, "INSERT INTO a (k, v) VALUES ('two', 2)"), (2, "INSERT INTO b (k, v) VALUES ('two', 2)")]
        {
            ok(&nodes[node], row).await;
        }
        hub.cut(address(1), false);
        until("three nodes with the same schema", || is_converged(&nodes, 3) && agree(&nodes)).await;
        for table in ["a", "b"] {
            let rows =
                ok(&nodes[0], &format!("SELECT v FROM {table} WHERE k = 'two' USING CONSISTENCY ALL")).await;
            assert!(rows.contains('2'), "{rows}");
        }
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

/// A dead member may have cast the deciding vote on a change, so it counts as a voter until the layout
/// without it is complete.
#[test]
fn member_being_removed_still_counts_toward_the_majority() {
    run(async {
        let hub = Arc::new(Hub::default());
        let nodes: Vec<_> = (1..=5).map(|i| start(&hub, &MemFs::new(), config(i, 5), i)).collect();
        until("five nodes in one layout", || is_converged(&nodes, 5)).await;
        let (others, left) = nodes.split_at(3);
        let hosts: Vec<_> = others[..2].iter().map(|node| node.identity.host()).collect();
        others[0].stop().await;
        others[1].stop().await;
        hub.cut(address(3), true);
        until("two are left", || left.iter().all(|node| node.view().alive.len() == 2)).await;
        for host in hosts {
            left[0].membership.topology().remove(host, true, &[]).await.expect("the removal is staged");
        }
        let rejected = left[0].session().execute("CREATE TABLE t (k text PRIMARY KEY, v text)").await;
        assert_eq!(rejected.code(), Some(ErrorCode::Unavailable), "{}", text(&rejected));
        hub.cut(address(3), false);
        until("three nodes in one layout", || is_converged(&nodes[2..], 3)).await;
        ok(&left[0], "CREATE TABLE t (k text PRIMARY KEY, v text)").await;
        join_all(nodes[2..].iter().map(|node| node.stop())).await;
    });
}

/// The first of three nodes commits a schema change with the second node's vote and acknowledges it. The
/// second stops before it learns the outcome, and the third was down throughout.
#[test]
fn acknowledged_schema_change_survives_the_loss_of_its_proposer() {
    run(async {
        let hub = Arc::new(Hub::default());
        let disks: Vec<MemFs> = (0..3).map(|_| MemFs::new()).collect();
        let start_node = |i: u16| start(&hub, &disks[usize::from(i) - 1], config(i, 3), i);
        let mut nodes: Vec<_> = (1..=3).map(start_node).collect();
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        ok(&nodes[0], "CREATE TABLE t (k text PRIMARY KEY, v text)").await;
        nodes.pop().expect("the third").stop().await;
        until("the other nodes mark it down", || nodes.iter().all(|n| n.view().alive.len() == 2)).await;
        hub.drop_schema_messages.store(true, Ordering::Relaxed);
        let (second, first) = (nodes.pop().expect("the second"), &nodes[0]);
        let ended = async {
            until("the first node has committed the change", || {
                first.view().schema.table("dunlin", "t").is_none()
            })
            .await;
            second.stop().await;
        };
        futures::join!(ok(first, "DROP TABLE t"), ended);
        assert!(second.view().schema.table("dunlin", "t").is_some());
        first.stop().await;
        drop((second, nodes));
        wait_until_unlocked(&disks).await;
        hub.drop_schema_messages.store(false, Ordering::Relaxed);
        let nodes = [start_node(3), start_node(2)];
        until("both nodes are ready", || {
            nodes.iter().all(|node| node.readiness.not_ready_reason().is_none())
        })
        .await;
        for node in &nodes {
            let row = "INSERT INTO t (k, v) VALUES ('k', 'v') USING CONSISTENCY ONE";
            let reply = node.session().execute(row).await;
            assert!(text(&reply).contains("table t does not exist"), "{}", text(&reply));
        }
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn schema_survives_a_full_cluster_restart() {
    run(async {
        let hub = Arc::new(Hub::default());
        let disks: Vec<MemFs> = (0..3).map(|_| MemFs::new()).collect();
        let start_all = || {
            (1..=3u16).map(|i| start(&hub, &disks[usize::from(i) - 1], config(i, 3), i)).collect::<Vec<_>>()
        };
        let nodes = start_all();
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        ok(&nodes[0], "CREATE TABLE a (k text PRIMARY KEY, v text)").await;
        ok(&nodes[1], "CREATE TABLE b (k text PRIMARY KEY, v text)").await;
        ok(&nodes[2], "DROP TABLE a").await;
        let before = nodes[0].view().schema.clone();
        join_all(nodes.iter().map(|node| node.stop())).await;
        drop(nodes);
        wait_until_unlocked(&disks).await;
        let nodes = start_all();
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        assert!(agree(&nodes) && nodes[0].view().schema == before);
        ok(&nodes[1], "CREATE TABLE a (k text PRIMARY KEY, v text)").await;
        ok(&nodes[2], "INSERT INTO a (k, v) VALUES ('k', 'v') USING CONSISTENCY ALL").await;
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn concurrently_added_columns_keep_their_own_cells() {
    run(async {
        let nodes = three(&Arc::default()).await;
        ok(&nodes[0], "CREATE TABLE t (k int PRIMARY KEY, v int) WITH conflicts = 'last_write_wins'").await;
        let add = async |(node, n): (&Arc<Node>, usize)| {
            ok(node, &format!("ALTER TABLE t ADD c{n} int")).await;
            ok(node, &format!("UPDATE t SET c{n} = {n} WHERE k = 0")).await;
        };
        join_all(nodes.iter().cycle().zip(0..9).map(add)).await;
        until("the nodes have one schema", || agree(&nodes)).await;
        let rows = ok(&nodes[1], "SELECT c0, c1, c2, c3, c4, c5, c6, c7, c8 FROM t WHERE k = 0").await;
        assert!(rows.contains("ROW\t0\t1\t2\t3\t4\t5\t6\t7\t8\n"), "{rows}");
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn columns_change_while_a_node_stays_down_after_a_full_restart() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), [(); 3].map(|()| MemFs::new()));
        let start_node = |i: u16| start(&hub, &disks[usize::from(i) - 1], config(i, 3), i);
        let are_ready =
            |nodes: &[Arc<Node>]| nodes.iter().all(|node| node.readiness.not_ready_reason().is_none());
        let nodes = [1, 2, 3].map(start_node);
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        ok(&nodes[0], "CREATE TABLE t (k int PRIMARY KEY, v text)").await;
        ok(&nodes[0], "INSERT INTO t (k, v) VALUES (1, 'old') USING CONSISTENCY ALL").await;
        join_all(nodes.iter().map(|node| node.stop())).await;
        drop(nodes);
        wait_until_unlocked(&disks).await;
        let mut nodes = vec![start_node(1), start_node(2)];
        until("two nodes are ready", || are_ready(&nodes) && nodes[0].view().alive.len() == 2).await;
        for change in ["DROP v", "ADD w text", "RENAME k TO id"] {
            ok(&nodes[0], &format!("ALTER TABLE t {change}")).await;
        }
        nodes.push(start_node(3));
        until("the third node has caught up", || are_ready(&nodes) && agree(&nodes)).await;
        ok(&nodes[0], "ALTER TABLE t ADD v text").await;
        let rows = ok(&nodes[2], "SELECT id, v, w FROM t WHERE id = 1 USING CONSISTENCY ONE").await;
        assert!(rows.contains("ROW\t1\t") && !rows.contains("old"), "{rows}");
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn replication_factor_expands_to_the_data_centers() {
    run(async {
        let nodes = three(&Arc::default()).await;
        let class = "WITH replication = {'class': 'NetworkTopologyStrategy'";
        for (verb, factor) in [("CREATE", 2), ("ALTER", 3)] {
            ok(&nodes[0], &format!("{verb} KEYSPACE k {class}, 'replication_factor': {factor}}}")).await;
            let described = ok(&nodes[0], "DESCRIBE KEYSPACE k").await;
            assert!(described.contains(&format!("{class}, 'datacenter1': 2}}")), "{described}");
        }
        let nowhere = format!("CREATE KEYSPACE n {class}, 'replication_factor': 1, 'datacenter1': 0}}");
        assert_eq!(nodes[0].session().execute(&nowhere).await.code(), Some(ErrorCode::Config));
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}
