//! Integration tests that no command or configuration drops the last replica of a range, and that cleanup
//! waits for the new owners.
#![allow(clippy::unwrap_used)]

use crate::hub::{Hub, run};
use crate::support::{address, config, is_converged, ok, params, post, start, start_to_replace, stop, until};
use dunlin_admin::params::Params;
use dunlin_admin::{PlanResponse, StatusResponse};
use dunlin_node::Node;
use dunlin_node::config::Config;
use dunlin_ranges::RangeEvent;
use dunlin_replication::replica::store::ReplicaStore;
use dunlin_server::AdminApi;
use dunlin_storage::ReadMode;
use dunlin_testkit::fs::MemFs;
use dunlin_types::{ErrorCode, TokenRange, TokenRanges};
use futures::future::join_all;
use serde::Deserialize;
use serde_json::Value;
use std::sync::Arc;

const ROWS: usize = 40;
const ONE_REPLICA: &str = "{'class': 'SimpleStrategy', 'replication_factor': 1}";
const IN_DC2: &str = "{'class': 'NetworkTopologyStrategy', 'dc2': 1}";

/// Returns a configuration that puts node 4 alone in dc2.
fn two_dc_config(i: u16) -> Config {
    let mut config = config(i, 3);
    config.node.data_center = if i == 4 { "dc2" } else { "dc1" }.to_owned();
    config
}

/// Starts four nodes and fills `ks.t`. Returns them with the disk of the last one.
async fn cluster(hub: &Arc<Hub>, replication: &str) -> (Vec<Arc<Node>>, MemFs) {
    let disk = MemFs::new();
    let mut nodes: Vec<_> = (1..=3).map(|i| start(hub, &MemFs::new(), two_dc_config(i), i)).collect();
    nodes.push(start(hub, &disk, two_dc_config(4), 4));
    until("four nodes in one layout", || is_converged(&nodes, 4)).await;
    ok(&nodes[0], &format!("CREATE KEYSPACE ks WITH replication = {replication}")).await;
    ok(&nodes[0], "CREATE TABLE ks.t (k int PRIMARY KEY, v text)").await;
    for row in 0..ROWS {
        ok(&nodes[0], &format!("INSERT INTO ks.t (k, v) VALUES ({row}, 'v')")).await;
    }
    (nodes, disk)
}

async fn stop_last(nodes: &mut Vec<Arc<Node>>) {
    stop(nodes.pop().unwrap()).await;
    until("the stopped node is marked down", || {
        nodes.iter().all(|node| node.view().alive.len() == nodes.len())
    })
    .await;
}

fn admin(node: &Arc<Node>) -> AdminApi {
    AdminApi::new(node.clone(), None, None)
}

async fn act(node: &Arc<Node>, endpoint: &str, named: &[(&str, &str)]) -> Result<Value, String> {
    post(&admin(node), endpoint, &params(named)).await.map_err(|error| error.to_string())
}

fn status(node: &Arc<Node>) -> StatusResponse {
    StatusResponse::deserialize(&admin(node).show("status", &Params::new()).unwrap()).unwrap()
}

async fn wait_for_warning(node: &Arc<Node>, text: &str) {
    until(text, || status(node).attention.iter().any(|line| line.contains(text))).await;
}

/// Counts the rows of `ks.t` in a node's engine.
fn stored(node: &Node) -> usize {
    let table = node.view().schema.table("ks", "t").unwrap().id;
    node.store
        .engine()
        .scan(table, TokenRange::ALL, None, ROWS, usize::MAX, ReadMode::Blocking)
        .unwrap()
        .0
        .entries
        .len()
}

/// Runs `nodetool cleanup` to completion, and returns the task list as text.
pub async fn cleanup(node: &Arc<Node>) -> String {
    let admin = admin(node);
    post(&admin, "cleanup", &Params::new()).await.unwrap();
    let tasks = || admin.show("tasks", &Params::new()).unwrap().to_string();
    until("cleanup ends", || tasks().contains("tables_cleaned")).await;
    tasks()
}

#[test]
fn member_keeps_its_data_center_when_the_setting_is_removed() {
    run(async {
        let (hub, disk) = (Arc::new(Hub::default()), MemFs::new());
        let mut former = config(1, 1);
        former.node.data_center = "dc1".to_owned();
        let first = start(&hub, &disk, former, 1);
        until("the node is ready", || first.readiness.not_ready_reason().is_none()).await;
        stop(first).await;

        let node = start(&hub, &disk, config(1, 1), 1);
        until("the node is ready", || node.readiness.not_ready_reason().is_none()).await;
        let view = node.view();
        assert_eq!(view.data_center, "dc1");
        assert!(view.newest_layout().unwrap().members.iter().all(|member| member.data_center == "dc1"));
        node.stop().await;
    });
}

#[test]
fn unknown_data_center_error_lists_the_known_ones() {
    run(async {
        let node = start(&Arc::new(Hub::default()), &MemFs::new(), config(1, 1), 1);
        until("the node is ready", || node.readiness.not_ready_reason().is_none()).await;
        let mistyped = "WITH replication = {'class': 'NetworkTopologyStrategy', 'datacenter1': 1, 'DC1': 1}";
        for statement in ["CREATE KEYSPACE ks", "CREATE KEYSPACE IF NOT EXISTS ks", "ALTER KEYSPACE dunlin"] {
            let reply = node.session().execute(&format!("{statement} {mistyped}")).await;
            assert_eq!(reply.code(), Some(ErrorCode::Config), "{statement}");
            let text = format!("{reply:?}");
            assert!(
                text.contains("unknown data center 'DC1'") && text.contains("has 'datacenter1'"),
                "{text}"
            );
        }
        // A schema script that is applied again changes nothing, so it passes.
        ok(&node, &format!("CREATE KEYSPACE IF NOT EXISTS dunlin {mistyped}")).await;
        node.stop().await;
    });
}

#[test]
fn removing_the_only_replica_requires_accepting_data_loss() {
    run(async {
        let (mut nodes, _) = cluster(&Arc::new(Hub::default()), ONE_REPLICA).await;
        stop_last(&mut nodes).await;
        let loss = "keyspace ks would lose 25% of its ranges (16 of 64)";
        let request = params(&[("change", "removenode"), ("host", "n4")]);
        let plan =
            PlanResponse::deserialize(&admin(&nodes[0]).show_async("plan", &request).unwrap().await.unwrap())
                .unwrap();
        let planned = plan.keyspaces.iter().find(|planned| planned.keyspace == "ks").unwrap();
        assert_eq!(planned.ranges_without_copy, 16);
        assert!(planned.ranges < 16, "ranges without a source do not count as copied: {planned:?}");
        assert!(plan.obstacles.concat().contains(loss), "{plan:?}");
        for flag in [("force", "true"), ("accept_data_loss", "dunlin")] {
            let error = act(&nodes[0], "removenode", &[("host", "n4"), flag]).await.unwrap_err();
            assert!(error.contains(loss) && error.contains("--accept-data-loss ks"), "{error}");
        }
        act(&nodes[1], "removenode", &[("host", "n4"), ("accept_data_loss", "ks")]).await.unwrap();
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

/// Regression: stale data in pending ranges blocked the removal of a dead node.
#[test]
fn lost_ranges_block_a_removal_only_if_they_are_owned_in_the_completed_layout() {
    run(async {
        let replication = "{'class': 'SimpleStrategy', 'replication_factor': 3}";
        let (mut nodes, _) = cluster(&Arc::new(Hub::default()), replication).await;
        stop_last(&mut nodes).await;
        let table = nodes[0].view().schema.table("ks", "t").unwrap().id;
        let all_announce = |value: &str| {
            let seen = nodes[0].membership.status().nodes();
            seen.iter().filter(|node| node.value("resyncing") == Some(value)).count() == nodes.len()
        };
        for node in &nodes {
            node.mark_lost(table, &[TokenRange::ALL]).unwrap();
        }
        until("every node announces stale replicas", || all_announce("true")).await;
        let error = act(&nodes[0], "removenode", &[("host", "n4")]).await.unwrap_err();
        assert!(error.contains("still resynchronising"), "{error}");

        for node in &nodes {
            node.ranges
                .apply(table, RangeEvent::Resynced(&node.ranges.read(|states| states.marks())[&table]));
            node.ranges.saved().await;
        }
        until("every node announces that its replicas are intact", || {
            // Mark the ranges repeatedly, because their resynchronisation needs no peer and ends quickly.
            for node in &nodes {
                let view = node.view();
                let owned: TokenRanges =
                    view.owned(view.table(table).unwrap()).iter().map(|vnode| vnode.range).collect();
                node.mark_lost(table, &owned.complement()).unwrap();
            }
            all_announce("pending")
        })
        .await;
        act(&nodes[0], "removenode", &[("host", "n4")]).await.unwrap();
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn replacing_the_only_replica_requires_accepting_data_loss() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (mut nodes, _) = cluster(&hub, ONE_REPLICA).await;
        stop_last(&mut nodes).await;
        nodes.push(start_to_replace(&hub, &MemFs::new(), two_dc_config(4), 4, "n4"));
        let command = "nodetool replace n4 --accept-data-loss ks";
        until("the new node reports why it is blocked", || {
            nodes[3].readiness.summary().is_some_and(|why| why.contains(command))
        })
        .await;
        wait_for_warning(&nodes[0], command).await;
        assert!(!nodes[0].membership.chain().unwrap().in_transition());
        act(&nodes[3], "replace", &[("host", "n4"), ("accept_data_loss", "ks")]).await.unwrap();
        until("four nodes in one layout", || is_converged(&nodes, 4)).await;
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn weight_that_leaves_a_keyspace_unowned_is_blocked_and_cleanup_keeps_its_data() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (mut nodes, disk) = cluster(&hub, IN_DC2).await;
        let error = act(&nodes[3], "decommission", &[]).await.unwrap_err();
        assert!(error.contains("keyspace ks would lose 100%"), "{error}");
        let restart = async |nodes: &mut Vec<Arc<Node>>, weight| {
            stop_last(nodes).await;
            let mut config = two_dc_config(4);
            config.node.weight = weight;
            nodes.push(start(&hub, &disk, config, 4));
            until("the node is ready", || nodes[3].readiness.not_ready_reason().is_none()).await;
        };
        let owns = |nodes: &[Arc<Node>]| nodes[3].view().layouts[0].vnodes_owned(nodes[3].host());
        restart(&mut nodes, 1).await;
        wait_for_warning(&nodes[0], "blocked, because keyspace ks would lose 100%").await;
        assert_eq!(owns(&nodes), 16);
        restart(&mut nodes, 100).await;
        until("the change is withdrawn", || status(&nodes[0]).transition.changes.is_empty()).await;

        restart(&mut nodes, 1).await;
        act(&nodes[3], "join", &[("accept_data_loss", "ks")]).await.unwrap();
        until("n4 owns no vnodes", || is_converged(&nodes, 4) && owns(&nodes) == 0).await;
        wait_for_warning(&nodes[0], "node.weight is too small to get a vnode on n4").await;
        let alter =
            nodes[0].session().execute(&format!("ALTER KEYSPACE dunlin WITH replication = {IN_DC2}")).await;
        assert!(format!("{alter:?}").contains("keyspace dunlin would lose 100%"), "{alter:?}");
        assert!(cleanup(&nodes[3]).await.contains("ranges_kept_unconfirmed"));
        assert_eq!(stored(&nodes[3]), ROWS);
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn cleanup_keeps_a_range_until_its_owner_confirms_it() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (nodes, _) = cluster(&hub, IN_DC2).await;
        hub.cut(address(4), true);
        // Put unowned data on a node that is not a replica for it.
        let table = nodes[3].view().schema.table("ks", "t").unwrap().id;
        let (scanned, _) = nodes[3]
            .store
            .engine()
            .scan(table, TokenRange::ALL, None, ROWS, usize::MAX, ReadMode::Blocking)
            .unwrap();
        for entry in &scanned.entries {
            let at = dunlin_types::KeyRef::new(table, entry.token, &entry.key);
            let record = nodes[3].store.get(at).await.unwrap().unwrap();
            nodes[0].store.engine().merge(at, &record, dunlin_types::Durability::Buffered).unwrap();
        }
        cleanup(&nodes[0]).await;
        assert_eq!(stored(&nodes[0]), ROWS);
        hub.cut(address(4), false);
        until("the owner is back", || is_converged(&nodes, 4)).await;
        cleanup(&nodes[0]).await;
        assert_eq!(stored(&nodes[0]), 0);
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}
