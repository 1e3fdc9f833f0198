//! Integration tests of a node whose disk hangs while its workers run.

use crate::hub::{Hub, run};
use crate::support::{
    address, config, is_converged, now, ok, sleep, start, start_cluster, three_disks, until, warns,
};
use dunlin_node::Node;
use dunlin_peers::message::hints::{HintsPurpose, HintsRequest};
use dunlin_peers::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_server::admin::AdminApi;
use dunlin_testkit::fs::MemFs;
use dunlin_types::NotReadyReason;
use futures::future::{join, join_all};
use std::sync::Arc;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const CREATE: &str = "CREATE TABLE dunlin.later (key text PRIMARY KEY, value text)";

/// Starts three nodes with the table `dunlin.t`.
async fn three_nodes() -> (Arc<Hub>, Vec<Arc<Node>>) {
    let hub = Arc::new(Hub::default());
    let config = |i| {
        let mut config = config(i, 3);
        config.limits.statements = 64;
        config
    };
    let nodes = start_cluster(&hub, &three_disks(), config).await;
    let table = "dunlin.t (key text PRIMARY KEY, value text) WITH conflicts = 'last_write_wins'";
    ok(&nodes[0], &format!("CREATE TABLE {table}")).await;
    (hub, nodes)
}

/// Hangs the disk of n3, and returns the time until all nodes know that.
async fn stall_third(hub: &Hub, nodes: &[Arc<Node>]) -> Duration {
    hub.hang_disk(address(3), true);
    until("all nodes know of the stall", || nodes.iter().all(|n| n.view().is_stalled(nodes[2].host()))).await
}

fn insert(table: &str, key: usize, level: &str) -> String {
    format!("INSERT INTO dunlin.{table} (key, value) VALUES ('k{key}', 'stored') USING CONSISTENCY {level}")
}

async fn reply(node: &Node, statement: String) -> String {
    String::from_utf8_lossy(&node.session().execute(&statement).await.to_bytes()).into_owned()
}

/// Executes a statement that must succeed without waiting for any timer.
async fn promptly(node: &Node, statement: &str) {
    let started = now();
    ok(node, statement).await;
    let took = now().since(started);
    assert!(took < Duration::from_millis(50), "{statement} took {took:?} on {}", node.config.node.name);
}

#[test]
fn idle_node_reports_its_hung_disk_and_recovers() {
    run(async {
        let (hub, nodes) = three_nodes().await;
        let api = AdminApi::new(nodes[2].clone(), None, None);
        assert!(stall_third(&hub, &nodes).await < Duration::from_millis(4500));

        assert!(api.ready().unwrap_err().starts_with("disk_stalled"));
        assert!(api.metrics().contains("dunlin_not_ready{reason=\"disk_stalled\"} 1"));
        assert!(api.metrics().contains("dunlin_disk_wait_seconds 3"));
        assert!(warns(&nodes[2], "its disk has stalled"));
        assert!(warns(&nodes[0], "n3 takes no writes: disk_stalled"));

        hub.hang_disk(address(3), false);
        until("the recovery", || nodes.iter().all(|node| node.view().not_serving.is_empty())).await;
        assert_eq!(api.ready(), Ok(()));
    });
}

#[test]
fn no_coordinator_waits_for_a_stalled_disk() {
    run(async {
        let (hub, nodes) = three_nodes().await;
        let conditional = |key| format!("UPDATE dunlin.t SET value = 'x' WHERE key = 'k{key}' IF EXISTS");
        ok(&nodes[0], &conditional(0)).await;
        stall_third(&hub, &nodes).await;

        // The later rounds run after n3 has begun to reject writes.
        for (key, node) in nodes.iter().cycle().take(15).enumerate() {
            for table in ["kv", "t"] {
                promptly(node, &insert(table, key, "QUORUM")).await;
                promptly(node, &insert(table, key, "ONE")).await;
                promptly(node, &format!("SELECT * FROM dunlin.{table} WHERE key = 'k{key}'")).await;
                promptly(node, &format!("SELECT * FROM dunlin.{table}")).await;
                let delete = |key| format!("DELETE FROM dunlin.{table} WHERE key = '{key}'");
                promptly(node, &format!("BEGIN BATCH {}; {}; APPLY BATCH", delete("a"), delete("b"))).await;
            }
            promptly(node, &conditional(key)).await;
            sleep(SECOND).await;
        }
    });
}

#[test]
fn stalled_node_forwards_a_write_although_its_peers_are_late() {
    run(async {
        let (hub, nodes) = three_nodes().await;
        stall_third(&hub, &nodes).await;
        for i in [1, 2] {
            hub.pause(address(i), SECOND / 2);
        }
        ok(&nodes[2], &insert("kv", 0, "QUORUM")).await;
        assert_eq!(nodes[2].total(|worker| &worker.coordinator.core().stats.forwarded_writes), 1);
    });
}

#[test]
fn writes_are_rejected_after_a_long_stall_and_arrive_after_it() {
    run(async {
        let (hub, nodes) = three_nodes().await;
        hub.hang_disk(address(3), true);
        assert!(reply(&nodes[0], insert("t", 0, "ALL")).await.contains("n3:timeout"));
        sleep(6 * SECOND).await;
        assert!(reply(&nodes[0], insert("t", 1, "ALL")).await.contains("n3:disk_stalled"));
        ok(&nodes[2], &insert("t", 2, "QUORUM")).await;

        hub.hang_disk(address(3), false);
        until("the handoff", || nodes.iter().all(|node| node.hints.count() == 0)).await;
        hub.cut(address(3), true);
        for key in 0..3 {
            let select = format!("SELECT * FROM dunlin.t WHERE key = 'k{key}' USING CONSISTENCY ONE");
            assert!(ok(&nodes[2], &select).await.contains("stored"));
        }
    });
}

#[test]
fn hints_are_rejected_after_a_long_stall_whatever_their_timeout() {
    run(async {
        let hub = Arc::new(Hub::default());
        let config = |i| {
            let mut config = config(i, 3);
            // The margin bounds the timeouts that a stall must outlast.
            config.repair.purge_margin_s = 10;
            config
        };
        let nodes = start_cluster(&hub, &three_disks(), config).await;

        hub.hang_disk(address(3), true);
        ok(&nodes[0], &insert("kv", 0, "QUORUM")).await;
        sleep(2 * nodes[2].time.bounds.timeout + 5 * SECOND).await;

        let request =
            ReplicaRequest::Hints(HintsRequest { purpose: HintsPurpose::Deliver, hints: Vec::new() });
        let envelope = Envelope { from: nodes[0].host(), fence: nodes[0].view().fence, request };
        let response = nodes[2].workers[0].dispatcher.handle(envelope, 3600 * SECOND).await;
        assert_eq!(
            response,
            ReplicaResponse::Rejected(ReplicaRejection::NotServing(NotReadyReason::DiskStalled))
        );
    });
}

#[test]
fn writes_wait_if_all_disks_stall() {
    run(async {
        let (hub, nodes) = three_nodes().await;
        let hang_all = |hangs| {
            for i in 1..=3 {
                hub.hang_disk(address(i), hangs);
            }
        };
        hang_all(true);
        until("three stalls", || nodes[0].view().not_serving.len() == 3).await;

        let statements = ["kv", "t"].map(|table| insert(table, 0, "QUORUM"));
        let resume = async {
            sleep(4 * SECOND).await;
            hang_all(false);
        };
        join(join_all(statements.iter().map(|statement| ok(&nodes[0], statement))), resume).await;
    });
}

#[test]
fn write_whose_hint_cannot_be_fsynced_ends() {
    run(async {
        let (hub, nodes) = three_nodes().await;
        hub.hang_disk(address(3), true);
        hub.cut(address(3), true);
        assert!(reply(&nodes[2], insert("t", 0, "ANY")).await.contains("applied=maybe"));
    });
}

#[test]
fn pause_of_the_process_is_no_stall() {
    run(async {
        let (hub, nodes) = three_nodes().await;
        hub.hang_disk(address(3), true);
        sleep(Duration::from_millis(1500)).await;
        hub.pause(address(3), 5 * SECOND);
        sleep(Duration::from_millis(5500)).await;
        assert_eq!(nodes[2].readiness.summary(), None);
    });
}

#[test]
fn statements_that_wait_for_one_replica_leave_room_for_others() {
    run(async {
        let (hub, nodes) = three_nodes().await;
        hub.hang_disk(address(3), true);
        let job = join_all((0..100).map(|key| reply(&nodes[0], insert("t", key, "ALL"))));
        let others = async {
            until("the job fills its limit", || nodes[0].admission().waiting > 0).await;
            promptly(&nodes[0], &insert("t", 100, "QUORUM")).await;
            promptly(&nodes[0], "SELECT * FROM dunlin.kv WHERE key = 'a'").await;
        };
        join(job, others).await;
    });
}

#[test]
fn schema_change_and_join_pass_a_stalled_node() {
    run(async {
        let (hub, mut nodes) = three_nodes().await;
        stall_third(&hub, &nodes).await;
        assert!(reply(&nodes[2], CREATE.to_owned()).await.contains("through another node"));
        let started = now();
        assert!(ok(&nodes[0], CREATE).await.contains("has not reached n3"));
        ok(&nodes[0], &insert("later", 0, "QUORUM")).await;
        assert!(now().since(started) < SECOND);

        nodes.push(start(&hub, &MemFs::new(), config(4, 3), 4));
        until("n4 serves", || nodes[3].readiness.summary().is_none()).await;
        promptly(&nodes[3], &insert("t", 0, "QUORUM")).await;

        hub.hang_disk(address(3), false);
        let has_table = || nodes[2].view().schema.table("dunlin", "later").is_some();
        until("n3 has caught up", || is_converged(&nodes, 4) && has_table()).await;
        ok(&nodes[2], &insert("later", 0, "ALL")).await;
    });
}

#[test]
fn schema_change_waits_for_a_peer_only_until_its_stall_is_known() {
    run(async {
        let (hub, nodes) = three_nodes().await;
        hub.hang_disk(address(3), true);
        let started = now();
        assert!(ok(&nodes[0], CREATE).await.contains("has not reached n3"));
        assert!(now().since(started) < 7 * SECOND, "{:?}", now().since(started));
    });
}

#[test]
fn schema_change_names_the_disk_that_hangs_before_its_proposer_votes() {
    run(async {
        let (hub, nodes) = three_nodes().await;
        hub.hang_disk(address(3), true);
        let reply = reply(&nodes[2], CREATE.to_owned()).await;
        assert!(reply.contains("through another node"), "{reply}");
    });
}

#[test]
fn schema_change_ends_if_the_disk_hangs_after_its_proposer_has_voted() {
    run(async {
        let (hub, nodes) = three_nodes().await;
        for i in [2, 3] {
            hub.pause(address(i), SECOND / 2);
        }
        let hang = async {
            sleep(SECOND / 4).await;
            hub.hang_disk(address(1), true);
        };
        let (reply, ()) = join(reply(&nodes[0], CREATE.to_owned()), hang).await;
        assert!(reply.contains("has not saved it") && reply.contains("applied=maybe"), "{reply}");

        hub.hang_disk(address(1), false);
        until("n1 has the table", || nodes[0].view().schema.shared_table("dunlin", "later").is_some()).await;
    });
}
