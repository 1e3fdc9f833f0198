//! Integration tests of tables and columns that take the name of a dropped one while a member is away (invariant L15).

use crate::hub::{Hub, run};
use crate::support::{
    address, config, is_converged, ok, replicas, sleep, start_cluster, stop_all, three_disks, until,
};
use dunlin_node::Node;
use std::sync::Arc;
use std::time::Duration;

const CREATE: &str = "CREATE TABLE ks.t (k int PRIMARY KEY, v int)";

async fn cluster(hub: &Arc<Hub>) -> Vec<Arc<Node>> {
    let nodes = start_cluster(hub, &three_disks(), |i| config(i, 3)).await;
    ok(&nodes[0], &format!("CREATE KEYSPACE ks {}", replicas(3))).await;
    ok(&nodes[0], CREATE).await;
    nodes
}

async fn cut_off_third(hub: &Hub, nodes: &[Arc<Node>]) {
    hub.cut(address(3), true);
    until("it is down", || nodes[..2].iter().all(|node| node.view().alive.len() == 2)).await;
}

#[test]
fn name_is_not_reused_before_every_member_has_its_drop() {
    let keyspace = format!("CREATE KEYSPACE ks {}", replicas(1));
    for (drops, reuse) in [
        (vec!["DROP TABLE ks.t"], CREATE),
        (vec!["DROP TABLE ks.t"], "CREATE TABLE IF NOT EXISTS ks.t (k int PRIMARY KEY, v int)"),
        (vec!["DROP KEYSPACE ks", &keyspace], CREATE),
        (vec!["ALTER TABLE ks.t DROP v"], "ALTER TABLE ks.t ADD (w int, v int)"),
    ] {
        run(async {
            let hub = Arc::new(Hub::default());
            let nodes = cluster(&hub).await;
            cut_off_third(&hub, &nodes).await;
            for drop in &drops {
                ok(&nodes[0], drop).await;
            }
            let reply = nodes[1].session().execute(reuse).await;
            let text = String::from_utf8_lossy(&reply.to_bytes()).into_owned();
            for part in ["UNAVAILABLE", "applied=no", "dropped on n3", "another name"] {
                assert!(text.contains(part), "{reuse}: {text}");
            }
            ok(&nodes[1], "CREATE TABLE ks.other (k int PRIMARY KEY)").await;

            hub.cut(address(3), false);
            until("it is back", || is_converged(&nodes, 3)).await;
            ok(&nodes[1], reuse).await;
            ok(&nodes[2], "INSERT INTO ks.t (k, v) VALUES (1, 7) USING CONSISTENCY ONE").await;
            assert!(ok(&nodes[0], "SELECT v FROM ks.t USING CONSISTENCY ALL").await.contains("ROW\t7\n"));
            stop_all(&nodes).await;
        });
    }
}

#[test]
fn name_is_reused_without_a_member_that_had_its_drop() {
    run(async {
        let hub = Arc::new(Hub::default());
        let nodes = cluster(&hub).await;
        ok(&nodes[0], "DROP TABLE ks.t").await;
        // Gossip spreads the version of its schema.
        sleep(Duration::from_secs(5)).await;
        cut_off_third(&hub, &nodes).await;
        ok(&nodes[0], "CREATE TABLE ks.other (k int PRIMARY KEY)").await;
        ok(&nodes[1], CREATE).await;
        ok(&nodes[1], "ALTER TABLE ks.t ADD w int").await;
        stop_all(&nodes).await;
    });
}

#[test]
fn creation_that_races_with_the_drop_fails_too() {
    run(async {
        let hub = Arc::new(Hub::default());
        let nodes = cluster(&hub).await;
        cut_off_third(&hub, &nodes).await;
        let (_, created) = futures::join!(ok(&nodes[0], "DROP TABLE ks.t"), async {
            nodes[1].session().execute(CREATE).await
        });
        assert!(created.code().is_some(), "{created:?}");
        assert!(nodes[0].view().schema.table("ks", "t").is_none());
        stop_all(&nodes).await;
    });
}
