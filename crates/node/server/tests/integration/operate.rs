//! Integration tests of operator commands: plans predict topology changes, and changes can be rejected,
//! monitored and aborted.
#![allow(clippy::unwrap_used)]

use crate::hub::{Hub, run, run_in_real_time};
use crate::support::{address, config, is_converged, ok, params, post, start, until};
use dunlin_admin::params::Params;
use dunlin_admin::{
    EndpointsResponse, ExplainResponse, PlanResponse, ProxyHistograms, RingResponse, StagedResponse,
    StatusResponse, TableHistograms, TopPartitions,
};
use dunlin_node::Node;
use dunlin_node::config::Config;
use dunlin_server::AdminApi;
use dunlin_server::admin::AdminError;
use dunlin_testkit::fs::MemFs;
use futures::future::join_all;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

async fn cluster(count: u16) -> (Arc<Hub>, Vec<Arc<Node>>) {
    cluster_of(count, |i| config(i, 3)).await
}

async fn cluster_of(count: u16, config: impl Fn(u16) -> Config) -> (Arc<Hub>, Vec<Arc<Node>>) {
    let hub = Arc::new(Hub::default());
    let nodes: Vec<_> = (1..=count).map(|i| start(&hub, &MemFs::new(), config(i), i)).collect();
    until("every node in one layout", || is_converged(&nodes, count.into())).await;
    (hub, nodes)
}

async fn query<T: DeserializeOwned>(node: &Arc<Node>, endpoint: &str, named: &[(&str, &str)]) -> T {
    let api = AdminApi::new(node.clone(), None, None);
    T::deserialize(&api.show_async(endpoint, &params(named)).unwrap().await.unwrap()).unwrap()
}

async fn plan(node: &Arc<Node>, named: &[(&str, &str)]) -> PlanResponse {
    query(node, "plan", named).await
}

async fn act(node: &Arc<Node>, endpoint: &str, named: &[(&str, &str)]) -> Result<StagedResponse, AdminError> {
    let api = AdminApi::new(node.clone(), None, None);
    post(&api, endpoint, &params(named)).await.map(|response| StagedResponse::deserialize(&response).unwrap())
}

fn show<T: DeserializeOwned>(node: &Arc<Node>, endpoint: &str, named: &[(&str, &str)]) -> T {
    let api = AdminApi::new(node.clone(), None, None);
    T::deserialize(&api.show(endpoint, &params(named)).unwrap()).unwrap()
}

fn status(node: &Arc<Node>) -> StatusResponse {
    show(node, "status", &[])
}

/// Returns the number of vnodes owned by each node, by name.
fn owned(status: &StatusResponse) -> BTreeMap<String, u32> {
    status.nodes.iter().map(|node| (node.name.clone(), node.vnodes)).collect()
}

#[test]
fn decommission_matches_its_plan() {
    run(async {
        let (_, nodes) = cluster(4).await;
        for row in 0..50 {
            ok(&nodes[0], &format!("INSERT INTO dunlin.kv (key, value) VALUES ('{row}', 'v')")).await;
        }
        let predicted = plan(&nodes[0], &[("change", "decommission"), ("host", "n4")]).await;
        assert_eq!((predicted.change.as_str(), predicted.obstacles.len()), ("n4 leaves", 0), "{predicted:?}");
        assert!(status(&nodes[0]).transition.changes.is_empty(), "a plan must not change anything");
        let (moved, placement) =
            (&predicted.keyspaces[0], &predicted.keyspaces[0].data_centers["datacenter1"]);
        assert_eq!((placement.replicas, placement.racks), (3, 1));
        assert!(moved.bytes.unwrap() > 0);
        // With three replicas on three nodes, the remaining nodes gain exactly the ranges that the leaving
        // node loses.
        let (gained, lost): (u64, u64) =
            predicted.nodes.iter().fold((0, 0), |(g, l), n| (g + n.ranges_gained, l + n.ranges_lost));
        assert_eq!((gained, lost), (moved.ranges, moved.ranges));

        let staged = act(&nodes[3], "decommission", &[]).await.unwrap();
        assert_eq!((staged.name.as_str(), staged.host_id), ("n4", Some(nodes[3].host().to_string())));
        let left = || status(&nodes[0]).nodes.iter().any(|n| n.name == "n4" && n.state == "left");
        until("n4 has left", || left() && status(&nodes[0]).layout.active == 1).await;
        let planned = predicted.nodes.iter().map(|node| (node.name.clone(), node.vnodes_after)).collect();
        assert_eq!(owned(&status(&nodes[0])), planned);
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn join_and_weight_change_match_their_plans() {
    run(async {
        let (hub, mut nodes) = cluster(3).await;
        let shares = |plan: &PlanResponse| {
            let mut shares: Vec<u32> = plan.nodes.iter().map(|node| node.vnodes_after).collect();
            shares.sort_unstable();
            shares
        };
        let predicted = plan(&nodes[0], &[("change", "join"), ("nodes", "2"), ("rack", "r9")]).await;
        assert_eq!(
            (predicted.change.as_str(), shares(&predicted)),
            ("2 nodes join", vec![12, 13, 13, 13, 13])
        );
        assert_eq!(
            predicted.nodes.iter().filter(|node| node.rack == "r9" && node.ranges_gained > 0).count(),
            2
        );
        assert_eq!(shares(&plan(&nodes[0], &[("change", "join"), ("nodes", "1")]).await), [16; 4]);
        let disk = MemFs::new();
        nodes.push(start(&hub, &disk, config(4, 3), 4));
        until("four nodes in one layout", || is_converged(&nodes, 4)).await;
        assert!(owned(&status(&nodes[0])).values().all(|vnodes| *vnodes == 16));

        let mut heavier = config(4, 3);
        heavier.node.weight *= 2;
        let weight = heavier.node.weight.to_string();
        let predicted = plan(&nodes[0], &[("change", "weight"), ("host", "n4"), ("weight", &weight)]).await;
        let planned: BTreeMap<_, _> =
            predicted.nodes.iter().map(|node| (node.name.clone(), node.vnodes_after)).collect();
        assert!(planned["n4"] >= 25, "{planned:?}");
        crate::support::stop(nodes.pop().unwrap()).await;
        nodes.push(start(&hub, &disk, heavier, 4));
        until("n4 has its new share", || is_converged(&nodes, 4) && owned(&status(&nodes[0])) == planned)
            .await;
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn fewer_nodes_than_replicas_is_rejected_and_pending_changes_can_be_aborted() {
    run(async {
        let (hub, nodes) = cluster(3).await;
        let rejected = act(&nodes[2], "decommission", &[]).await.unwrap_err().to_string();
        assert!(rejected.contains("keyspace dunlin") && rejected.contains("--force"), "{rejected}");
        let predicted = plan(&nodes[0], &[("change", "removenode"), ("host", "n2")]).await;
        assert!(predicted.obstacles.iter().any(|why| why.contains("n2 is up")), "{predicted:?}");
        assert!(predicted.obstacles.iter().any(|why| why.contains("keyspace dunlin")), "{predicted:?}");

        let predicted = plan(&nodes[0], &[("change", "replace"), ("host", "n2")]).await;
        assert_eq!(predicted.change, "n2 is replaced by a new node");
        assert!(predicted.obstacles.iter().any(|why| why.contains("n2 is up")), "{predicted:?}");

        hub.cut(address(2), true);
        until("n2 is down", || !nodes[0].view().is_alive(nodes[1].host())).await;
        let predicted = plan(&nodes[0], &[("change", "replace"), ("host", "n2")]).await;
        assert!(predicted.obstacles.is_empty(), "{predicted:?}");
        let gains =
            predicted.nodes.iter().filter(|node| node.ranges_gained > 0).map(|node| node.name.as_str());
        assert_eq!(gains.collect::<Vec<_>>(), ["new n2"], "only the replacement should gain ranges");
        let rejected = act(&nodes[0], "removenode", &[("host", "n2")]).await.unwrap_err().to_string();
        assert!(rejected.contains("keyspace dunlin"), "{rejected}");
        let transition = || status(&nodes[0]).transition;
        let alter =
            "ALTER KEYSPACE dunlin WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}";
        let altered = ok(&nodes[0], alter).await;
        assert!(altered.contains("n2"), "{altered}");
        until("the keyspace change is staged", || {
            transition().changes.iter().any(|change| change.name == "dunlin")
        })
        .await;
        act(&nodes[0], "abort", &[("host", "dunlin")]).await.unwrap();
        until("the keyspace change is aborted", || transition().changes.is_empty()).await;

        // This time, n2 goes down after the change has started.
        hub.drop_bulk_calls.store(true, Ordering::Relaxed);
        hub.cut(address(2), false);
        act(&nodes[2], "decommission", &[("force", "true")]).await.unwrap();
        until("both layouts are active", || nodes[0].view().layouts.len() > 1).await;
        hub.cut(address(2), true);
        hub.drop_bulk_calls.store(false, Ordering::Relaxed);
        until("the decommission is waiting for n2", || {
            transition().waits_for == ["n2"] && transition().changes.len() == 1
        })
        .await;
        assert_eq!(transition().changes[0].describe(), "n3 leaves");
        // Without n3, a quorum would need n2.
        let is_withdrawn = || nodes[0].view().layouts.iter().all(|layout| layout.contains(nodes[2].host()));
        until("the decommission is withdrawn", is_withdrawn).await;
        until("the status reports the withdrawal", || {
            let shown = AdminApi::new(nodes[0].clone(), None, None).show("status", &Params::new()).unwrap();
            shown["attention"].to_string().contains("the change was withdrawn")
        })
        .await;
        ok(&nodes[0], "SELECT * FROM dunlin.kv WHERE key = 'k'").await;
        assert_eq!(transition().changes[0].describe(), "n3 leaves");
        act(&nodes[0], "abort", &[("host", "n3")]).await.unwrap();
        let is_over = || transition().changes.is_empty() && status(&nodes[0]).layout.active == 1;
        until("the decommission is aborted while n2 is down", is_over).await;
        assert!(transition().waits_for.is_empty());
        // Of n1 and n2, the members without n3, only one is up.
        ok(&nodes[0], "CREATE TABLE dunlin.later (key text PRIMARY KEY, value text)").await;
        let rejected = act(&nodes[0], "abort", &[("host", "n3")]).await.unwrap_err().to_string();
        assert_eq!(rejected, "no change is staged or in progress for n3");
        hub.cut(address(2), false);
        until("all three nodes are up again", || is_converged(&nodes, 3)).await;
        let described = ok(&nodes[0], "DESCRIBE KEYSPACE dunlin").await;
        assert!(described.contains("'replication_factor': 3"), "{described}");
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn change_that_waits_for_a_down_node_does_not_affect_requests() {
    run(async {
        let (hub, nodes) = cluster(3).await;
        // The proposer, which has the lowest host id, stays up.
        let mut by_host: Vec<_> = (1..).zip(&nodes).collect();
        by_host.sort_by_key(|(_, node)| node.host());
        let [(_, proposer), (_, leaving), (down, _)] = by_host[..] else { unreachable!() };
        hub.cut(address(down), true);
        // The failure detector has not noticed yet.
        act(leaving, "decommission", &[("force", "true")]).await.unwrap();
        for node in [proposer, leaving] {
            let is_waiting = || status(node).transition.waits_for == [format!("n{down}")];
            until("the decommission is waiting for the down node", is_waiting).await;
            // Among the new owners, a quorum would need that node.
            ok(node, "INSERT INTO dunlin.kv (key, value) VALUES ('k', 'v')").await;
            assert!(ok(node, "SELECT value FROM dunlin.kv WHERE key = 'k'").await.contains("ROW\tv\n"));
        }
        hub.cut(address(down), false);
        until("the node has left", || status(proposer).nodes.iter().any(|node| node.state == "left")).await;
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn removal_that_loses_its_majority_is_reported_as_blocked() {
    run(async {
        let (hub, nodes) = cluster(3).await;
        for i in [2, 3] {
            hub.cut(address(i), true);
        }
        until("n2 and n3 are down", || nodes[0].view().alive.len() == 1).await;
        let remove = async |name| act(&nodes[0], "removenode", &[("host", name), ("force", "true")]).await;
        let blocked = || -> Vec<String> {
            status(&nodes[0]).transition.changes.into_iter().filter_map(|change| change.blocked).collect()
        };
        remove("n2").await.unwrap();
        assert_eq!(blocked(), [""; 0]);
        remove("n3").await.unwrap();
        let reasons = blocked();
        assert!(
            reasons.len() == 1 && reasons[0].ends_with("`nodetool removenode n2 --force`"),
            "{reasons:?}"
        );
        remove("n2").await.unwrap();
        until("n1 is the only member", || is_converged(&nodes[..1], 1)).await;
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn rejected_changes_name_their_subject_and_cause() {
    run(async {
        let (_hub, nodes) = cluster(3).await;
        act(&nodes[2], "decommission", &[("force", "true")]).await.unwrap();
        until("n3 has left", || status(&nodes[0]).nodes.iter().any(|node| node.state == "left")).await;
        for (endpoint, subject, expected) in [
            ("removenode", "n2", "node n2 is up"),
            ("abort", "dunlin", "no replication change of keyspace dunlin"),
            ("abort", "n3", "in progress for n3"),
        ] {
            let rejected = act(&nodes[0], endpoint, &[("host", subject)]).await.unwrap_err().to_string();
            assert!(rejected.contains(expected), "{rejected}");
        }
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn node_states_and_pending_changes_of_a_status_agree() {
    run_in_real_time(async {
        let (hub, nodes) = cluster(3).await;
        // No change completes while n2 is down.
        hub.cut(address(2), true);
        until("n2 is down", || !nodes[2].view().is_alive(nodes[1].host())).await;
        let (node, (sender, mut seen)) = (nodes[2].clone(), tokio::sync::watch::channel(false));
        let reader = std::thread::spawn(move || {
            while !sender.is_closed() {
                let StatusResponse { nodes, transition, .. } = status(&node);
                let is_leaving = nodes.iter().any(|node| node.state == "leaving");
                let leaves = transition.changes.iter().any(|change| change.describe() == "n3 leaves");
                assert_eq!(is_leaving, leaves, "{nodes:?} {transition:?}");
                sender.send_replace(is_leaving);
            }
        });
        for _ in 0..10 {
            act(&nodes[2], "decommission", &[("force", "true")]).await.unwrap();
            seen.wait_for(|is_leaving| *is_leaving).await.unwrap();
            act(&nodes[2], "abort", &[("host", "n3")]).await.unwrap();
            seen.wait_for(|is_leaving| !is_leaving).await.unwrap();
        }
        drop(seen);
        reader.join().unwrap();
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn explain_reports_each_replica_of_a_key() {
    run(async {
        let unrepaired = |i| {
            let mut config = config(i, 3);
            config.repair.interval_s = 0;
            config
        };
        let (hub, nodes) = cluster_of(3, unrepaired).await;
        let key = [("keyspace", "dunlin"), ("table", "kv"), ("key", "k")];
        ok(&nodes[0], "INSERT INTO dunlin.kv (key, value) VALUES ('k', 'v') USING CONSISTENCY ALL").await;
        hub.cut(address(3), true);
        until("n3 is down", || !nodes[0].view().is_alive(nodes[2].host())).await;
        ok(&nodes[0], "INSERT INTO dunlin.kv (key, value) VALUES ('k', 'w')").await;
        let here: ExplainResponse = query(&nodes[0], "explain", &key).await;
        let of = |name: &str| here.replicas.iter().find(|replica| replica.name == name).unwrap();
        assert_eq!((here.key.as_str(), here.replicas.len(), here.vnodes), ("'k'", 3, 64));
        assert_eq!(here.replicas[0].why, "owner of the vnode");
        for name in ["n1", "n2"] {
            assert!(of(name).values == 1 && !of(name).is_behind && of(name).written.is_some(), "{here:?}");
        }
        assert_eq!((of("n3").up, of("n3").error.as_deref()), (false, Some("down")));

        // Pause hint delivery, so that n3 stays behind and only the explain read can reveal that.
        for node in &nodes {
            node.hints.set_paused(None, true);
        }
        hub.cut(address(3), false);
        until("n3 is back", || is_converged(&nodes, 3)).await;
        for node in &nodes {
            let there: ExplainResponse = query(node, "explain", &key).await;
            let behind: Vec<&str> =
                there.replicas.iter().filter(|r| r.is_behind).map(|r| r.name.as_str()).collect();
            assert_eq!(behind, ["n3"], "{there:?}");
            for replica in &there.replicas {
                let expected = if replica.is_behind { "{n1:1}" } else { "{n1:2}" };
                assert_eq!(replica.clocks[0].version_vector(), expected, "{there:?}");
            }
        }

        ok(&nodes[0], "UPDATE dunlin.kv USING CONSISTENCY ALL SET value = 'x' WHERE key = 'k' IF EXISTS")
            .await;
        let decided: ExplainResponse = query(&nodes[0], "explain", &key).await;
        assert!(decided.replicas.iter().any(|r| r.clocks[0].dots().starts_with("paxos:")), "{decided:?}");
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn composite_and_clustered_keys_are_parsed_and_shown() {
    run(async {
        let (_, nodes) = cluster(3).await;
        let columns = "a text, b bigint, c int, PRIMARY KEY ((a, b), c)";
        ok(&nodes[0], &format!("CREATE TABLE dunlin.chat ({columns}) WITH conflicts = 'last_write_wins'"))
            .await;
        let rows = (0..600).map(|c| format!("INSERT INTO dunlin.chat (a, b, c) VALUES ('x:y', -1, {c});"));
        ok(&nodes[0], &format!("BEGIN BATCH USING CONSISTENCY ALL {} APPLY BATCH", String::from_iter(rows)))
            .await;
        ok(&nodes[0], "SELECT * FROM dunlin.chat WHERE a = 'x:y' AND b = -1 LIMIT 1").await;
        let top: TopPartitions = show(&nodes[0], "toppartitions", &[]);
        assert_eq!([&top.reads[0].key, &top.writes[0].key], [r"x\:y:-1"; 2]);

        let named = |key| [("keyspace", "dunlin"), ("table", "chat"), ("key", key)];
        let row: ExplainResponse = query(&nodes[0], "explain", &named(r"x\:y:-1:599")).await;
        assert_eq!((row.key.as_str(), row.is_truncated), ("('x:y', -1, 599)", false));
        assert!(row.replicas.iter().all(|replica| replica.values == 1), "{row:?}");
        assert!(row.replicas[0].clocks.is_empty(), "the last write wins in this table");
        let all: ExplainResponse = query(&nodes[0], "explain", &named(r"x\:y:-1")).await;
        assert!(all.is_truncated && all.replicas.iter().all(|r| r.values > 1 && !r.is_behind), "{all:?}");
        assert_eq!(show::<EndpointsResponse>(&nodes[0], "getendpoints", &named(r"x\:y:-1")).token, row.token);
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}

#[test]
fn explain_shows_the_vector_clock_of_each_row_of_a_partition() {
    run(async {
        let (_, nodes) = cluster_of(1, |i| config(i, 1)).await;
        let node = &nodes[0];
        ok(node, "CREATE TABLE t (k int, c int, v int, PRIMARY KEY (k, c)) WITH conflicts = 'siblings'")
            .await;
        ok(node, "INSERT INTO t (k, c, v) VALUES (1, 1, 1)").await;
        ok(node, "INSERT INTO t (k, c, v) VALUES (1, 1, 2) USING CONTEXT ''").await;
        let insert = |k| format!("INSERT INTO t (k, c, v) VALUES ({k}, 2, 2);");
        ok(node, &format!("BEGIN BATCH {} {} APPLY BATCH", insert(1), insert(2))).await;

        let key = [("keyspace", "dunlin"), ("table", "t"), ("key", "1")];
        let explained: ExplainResponse = query(node, "explain", &key).await;
        let [first, second] = &explained.replicas[0].clocks[..] else { panic!("{explained:?}") };
        assert_eq!([&first.key, &second.key], ["(1, 1)", "(1, 2)"]);
        assert_eq!([first.dots(), first.version_vector()], ["n1:1, n1:2", "{n1:2}"]);
        assert!(second.dots().starts_with("n1/batch:"), "{second:?}");
        node.stop().await;
    });
}

#[test]
fn statements_and_admin_api_show_the_same_tokens() {
    run(async {
        let (_, nodes) = cluster_of(1, |i| config(i, 1)).await;
        let node = &nodes[0];
        ok(node, "CREATE TABLE t (k int PRIMARY KEY)").await;
        ok(node, "INSERT INTO t (k) VALUES (1)").await;

        let token = "-4069959284402364209";
        assert!(ok(node, &format!("SELECT token(k) FROM t WHERE token(k) = {token}")).await.contains(token));
        let key = [("keyspace", "dunlin"), ("table", "t"), ("key", "1")];
        let explained: ExplainResponse = query(node, "explain", &key).await;
        assert_eq!(explained.token, token);
        assert_eq!(show::<EndpointsResponse>(node, "getendpoints", &key).token, token);

        let ExplainResponse { first_token, last_token, vnode, .. } = explained;
        let vnode = &show::<RingResponse>(node, "ring", &[]).vnodes[vnode as usize];
        assert_eq!((&vnode.first_token, &vnode.last_token), (&first_token, &last_token));
        let route = ok(node, "EXPLAIN SELECT * FROM t WHERE k = 1").await;
        assert!(route.contains(&format!("tokens {first_token} to {last_token}")), "{route}");
        assert!(ok(node, "SELECT tokens FROM system.local").await.contains(&last_token));
        node.stop().await;
    });
}

#[test]
fn hot_keys_and_latency_histograms_are_reported() {
    run(async {
        let (_, nodes) = cluster_of(1, |i| config(i, 1)).await;
        ok(&nodes[0], "CREATE TABLE dunlin.wide (k bigint PRIMARY KEY, a text, b text)").await;
        for n in 0..30 {
            ok(&nodes[0], &format!("INSERT INTO dunlin.wide (k, a, b) VALUES ({}, 'x', 'y')", n % 20)).await;
            ok(&nodes[0], "SELECT value FROM dunlin.kv WHERE key = 'hot'").await;
        }
        let top: TopPartitions = show(&nodes[0], "toppartitions", &[("keyspace", "dunlin"), ("top", "10")]);
        let reads: Vec<_> = top.reads.iter().map(|p| (p.table.as_str(), p.key.as_str(), p.count)).collect();
        assert_eq!(reads, [("dunlin.kv", "hot", 30)]);
        assert_eq!((top.writes.len(), top.writes[0].count, top.writes[9].key.as_str()), (10, 2, "9"));
        let of_kv = [("keyspace", "dunlin"), ("table", "kv")];
        assert!(show::<TopPartitions>(&nodes[0], "toppartitions", &of_kv).writes.is_empty());

        let all: ProxyHistograms = show(&nodes[0], "proxyhistograms", &[]);
        assert_eq!((all.read_us.count, all.write_us.count, all.range_us.count), (30, 30, 0));
        assert!(all.write_us.p50 <= all.write_us.max && all.range_us.max.is_none(), "{all:?}");

        let of_wide = [("keyspace", "dunlin"), ("table", "wide")];
        let all: TableHistograms = query(&nodes[0], "tablehistograms", &of_wide).await;
        assert_eq!((all.read_us.count, all.write_us.count), (0, 30));
        assert_eq!((all.row_bytes.count, all.cells.min, all.sstables.max), (20, Some(2), Some(0)), "{all:?}");
        nodes[0].flush().await.unwrap();
        let all: TableHistograms = query(&nodes[0], "tablehistograms", &of_wide).await;
        assert_eq!((all.sstables.min, all.sstables.max), (Some(1), Some(1)));
        nodes[0].stop().await;
    });
}

#[test]
fn cancelled_task_does_nothing_and_the_next_one_runs() {
    run_in_real_time(async {
        let node = start(&Arc::new(Hub::default()), &MemFs::new(), config(1, 1), 1);
        until("one node", || is_converged(std::slice::from_ref(&node), 1)).await;
        for key in ["a", "b"] {
            ok(&node, &format!("INSERT INTO dunlin.kv (key, value) VALUES ('{key}', 'v')")).await;
            node.flush().await.expect("an SSTable");
        }
        let (free, held) = std::sync::mpsc::channel::<()>();
        let _before = node.store.run_long(Box::new(move |_| held.recv().or(Ok(()))));
        let api = AdminApi::new(node.clone(), None, None);
        for endpoint in ["compact", "repair", "verify"] {
            post(&api, endpoint, &Params::new()).await.expect("the task starts");
        }
        let cancel = || post(&api, "cancel", &Params::from([("id".to_owned(), "1".to_owned())]));
        cancel().await.expect("a queued task can be cancelled");
        drop(free);
        let tasks = || api.show("tasks", &Params::new()).expect("a list")["tasks"].clone();
        until("all tasks have finished", || (0..3).all(|at| tasks()[at]["running"] == false)).await;
        let tasks = tasks();
        assert!(tasks[0]["error"] == "the task was cancelled" && tasks[0]["result"].is_null(), "{tasks}");
        assert!(tasks[1]["verb"] == "repair" && tasks[1]["id"] == 2 && tasks[2]["share"] == 1.0, "{tasks}");
        assert!(cancel().await.is_err());
        node.stop().await;
    });
}
