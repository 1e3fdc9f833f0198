//! Integration tests of whole nodes: standalone, in a three-node cluster, and across restarts.

use crate::hub::{Hub, run};
use crate::support::{
    NoNameResolver, address, config, is_converged, ok, post, sleep, start, start_cluster, start_to_bootstrap,
    start_with_new_ca, stop, stop_all, three_disks, try_start, until, wait_until_unlocked, warns,
};
use dunlin_admin::params::Params;
use dunlin_cluster::message::MembershipMessage;
use dunlin_cluster::{NameResolver, OperateError};
use dunlin_server::AdminApi;
use dunlin_storage::fs::Fs;
use dunlin_testkit::fs::{FsFault, FsOperation, FsOperationKind, MemFs};
use dunlin_transport::{Handler, Incoming, Lane};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{ErrorCode, NotReadyReason};
use parking_lot::Mutex;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

#[test]
fn single_node_bootstraps_and_serves() {
    run(async {
        let (hub, fs) = (Arc::new(Hub::default()), MemFs::new());
        let node = start(&hub, &fs, config(1, 1), 1);
        until("ready", || node.readiness.not_ready_reason().is_none()).await;
        ok(&node, "INSERT INTO dunlin.kv (key, value) VALUES ('alice', '3 apples')").await;
        let reply = ok(&node, "SELECT value FROM dunlin.kv WHERE key = 'alice'").await;
        assert!(reply.contains("3 apples"), "{reply}");
        let actor = node.identity.actor();
        stop(node).await;

        let node = start(&hub, &fs, config(1, 1), 1);
        assert!(node.identity.actor() > actor, "every start should open a new incarnation");
        until("ready again", || node.readiness.not_ready_reason().is_none()).await;
        let reply = ok(&node, "SELECT value FROM dunlin.kv WHERE key = 'alice'").await;
        assert!(reply.contains("3 apples"), "{reply}");
        node.stop().await;
    });
}

#[test]
fn stopping_node_rejects_peer_messages() {
    run(async {
        let node = start(&Arc::new(Hub::default()), &MemFs::new(), config(1, 1), 1);
        node.main().handler.stop();
        let incoming = Incoming {
            peer_name: "n2".into(),
            peer_addr: "127.0.0.1:7000".parse().unwrap(),
            lane: Lane::Gossip,
            timeout: Duration::from_secs(1),
            body: MembershipMessage::Done.encode(),
        };
        let response = MembershipMessage::decode(&node.main().handler.clone().handle(incoming).await);
        let Ok(MembershipMessage::Rejected(rejected)) = response else { panic!("{response:?}") };
        assert_eq!(rejected.reason, "the node is shutting down");
        node.stop().await;
    });
}

#[test]
fn three_nodes_form_one_cluster_in_any_order() {
    for order in [[1, 2, 3], [3, 2, 1], [2, 3, 1]] {
        run(async move {
            let hub = Arc::new(Hub::default());
            let nodes: Vec<_> = order.iter().map(|i| start(&hub, &MemFs::new(), config(*i, 3), *i)).collect();
            let took = until("three nodes in one layout", || is_converged(&nodes, 3)).await;
            assert!(took < Duration::from_millis(1500), "it took {took:?}");
            ok(&nodes[0], "INSERT INTO dunlin.kv (key, value) VALUES ('k', 'v')").await;
            for node in &nodes {
                let reply = ok(node, "SELECT value FROM dunlin.kv WHERE key = 'k'").await;
                assert!(reply.contains('v'), "{reply}");
            }
            stop_all(&nodes).await;
        });
    }
}

#[test]
fn only_one_of_several_forced_nodes_bootstraps() {
    run(async {
        let hub = Arc::new(Hub::default());
        // n4 is never started.
        let nodes: Vec<_> =
            [3, 1, 2].map(|i| start_to_bootstrap(&hub, config(i, 4), i, Arc::new(NoNameResolver))).into();
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        stop_all(&nodes).await;
    });
}

/// The other seed is never started.
#[test]
fn first_seed_of_a_new_cluster_bootstraps_after_a_timeout() {
    run(async {
        let hub = Arc::new(Hub::default());
        let node = start_with_new_ca(&hub, config(1, 2));
        sleep(Duration::from_secs(19)).await;
        assert!(node.readiness.not_ready_reason().is_some(), "the node must wait for the other seed");
        until("the node is ready", || node.readiness.not_ready_reason().is_none()).await;
        node.stop().await;
    });
}

/// A name resolver that responds slowly.
struct SlowResolver;

impl NameResolver for SlowResolver {
    fn addresses(&self, name: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        assert_eq!(name, "db:7000");
        Box::pin(async {
            sleep(Duration::from_millis(300)).await;
            Ok(vec![address(1)])
        })
    }
}

#[test]
fn forced_bootstrap_queries_the_seeds_first() {
    run(async {
        let hub = Arc::new(Hub::default());
        let first = start(&hub, &MemFs::new(), config(1, 1), 1);
        until("ready", || first.readiness.not_ready_reason().is_none()).await;
        let mut second = config(2, 1);
        second.cluster.seeds = vec!["db:7000".into()];
        let second = start_to_bootstrap(&hub, second, 2, Arc::new(SlowResolver));
        until("two nodes in one layout", || is_converged(&[first.clone(), second.clone()], 2)).await;
        first.stop().await;
        second.stop().await;
    });
}

#[test]
fn one_of_three_nodes_can_stop_and_rejoin() {
    run(async {
        let hub = Arc::new(Hub::default());
        let disks = three_disks();
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        ok(&nodes[0], "CREATE TABLE dunlin.t (k text PRIMARY KEY, v text)").await;
        let third = nodes.pop().unwrap();
        third.stop().await;
        drop(third);
        until("the other nodes mark it down", || nodes.iter().all(|n| n.view().alive.len() == 2)).await;
        for i in 0..20 {
            ok(&nodes[0], &format!("INSERT INTO dunlin.t (k, v) VALUES ('k{i}', 'v{i}')")).await;
        }
        ok(&nodes[1], "CREATE TABLE dunlin.later (k text PRIMARY KEY, v text)").await;
        nodes.push(start(&hub, &disks[2], config(3, 3), 3));
        until("three nodes again", || is_converged(&nodes, 3)).await;
        until("the restarted node has the new table", || {
            nodes[2].view().schema.table("dunlin", "later").is_some()
        })
        .await;
        for i in 0..20 {
            let reply = ok(&nodes[2], &format!("SELECT v FROM dunlin.t WHERE k = 'k{i}'")).await;
            assert!(reply.contains(&format!("v{i}")), "{reply}");
        }
        stop_all(&nodes).await;
    });
}

#[test]
fn write_retried_after_a_restart_is_deduplicated() {
    const FIRST: &str = "USING REQUEST '00000000-0000-4000-8000-000000000001'";
    run(async {
        let (hub, disk) = (Arc::new(Hub::default()), MemFs::new());
        let node = start(&hub, &disk, config(1, 1), 1);
        until("ready", || node.readiness.not_ready_reason().is_none()).await;
        ok(&node, "CREATE TABLE dunlin.t (k text PRIMARY KEY, v text)").await;
        ok(&node, &format!("INSERT INTO dunlin.t (k, v) VALUES ('k', 'first') {FIRST}")).await;
        ok(&node, "INSERT INTO dunlin.t (k, v) VALUES ('k', 'second')").await;
        stop(node).await;
        let node = start(&hub, &disk, config(1, 1), 1);
        until("ready again", || node.readiness.not_ready_reason().is_none()).await;
        ok(&node, &format!("INSERT INTO dunlin.t (k, v) VALUES ('k', 'first') {FIRST}")).await;
        let reply = ok(&node, "SELECT v FROM dunlin.t WHERE k = 'k'").await;
        assert!(reply.contains("second") && !reply.contains("first"), "{reply}");
        node.stop().await;
    });
}

/// Writer that captures log output.
#[derive(Clone, Default)]
struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn unreachable_node_and_its_recovery_are_logged_with_replica_counts() {
    run(async {
        let log = CapturedLog::default();
        let lines = log.clone();
        let written = tracing_subscriber::fmt().with_ansi(false).with_writer(move || lines.clone()).finish();
        let _guard = tracing::subscriber::set_default(written);
        let find_line = |what: &str| {
            let text = String::from_utf8(log.0.lock().clone()).unwrap();
            let line = text.lines().find(|line| line.contains(what) && line.contains("node=\"n3\""));
            line.unwrap_or_else(|| panic!("{what:?} of n3 in {text}")).to_owned()
        };
        let hub = Arc::new(Hub::default());
        let nodes = start_cluster(&hub, &three_disks(), |i| config(i, 3)).await;
        hub.cut(address(3), true);
        until("the other nodes mark it down", || nodes[..2].iter().all(|n| n.view().alive.len() == 2)).await;
        let line = find_line("node is unreachable and marked down");
        for part in ["WARN", "127.0.0.1:7003", "silent_s=", "2 of 3 are up for 64 of 64 vnodes of dunlin"] {
            assert!(line.contains(part), "{part:?} in {line}");
        }
        hub.cut(address(3), false);
        until("three nodes again", || is_converged(&nodes, 3)).await;
        let line = find_line("unreachable node is up again");
        for part in ["WARN", "127.0.0.1:7003", "away_s=", "3 of 3 are up for 64 of 64 vnodes of dunlin"] {
            assert!(line.contains(part), "{part:?} in {line}");
        }
        stop_all(&nodes).await;
    });
}

#[test]
fn restarted_node_serves_only_after_syncing_with_a_majority() {
    run(async {
        let hub = Arc::new(Hub::default());
        let disks = three_disks();
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        let create = "CREATE TABLE dunlin.t (k text PRIMARY KEY, v text)";
        ok(&nodes[0], create).await;
        ok(&nodes[0], "INSERT INTO dunlin.t (k, v) VALUES ('old', 'old') USING CONSISTENCY ALL").await;
        nodes.pop().expect("three nodes").stop().await;
        until("the other nodes mark it down", || nodes.iter().all(|n| n.view().alive.len() == 2)).await;
        ok(&nodes[0], "DROP TABLE dunlin.t").await;

        hub.cut(address(3), true);
        let third = start(&hub, &disks[2], config(3, 3), 3);
        let insert = "INSERT INTO dunlin.t (k, v) VALUES ('new', 'new') USING CONSISTENCY ONE";
        let reply = third.session().execute(insert).await;
        let text = String::from_utf8_lossy(&reply.to_bytes()).into_owned();
        assert_eq!(reply.code(), Some(ErrorCode::NotReady), "{text}");
        assert!(text.contains("applied=no") && text.contains("Missing: "), "{text}");
        assert!(text.contains("n1 at 127.0.0.1:7001") && text.contains("n2 at 127.0.0.1:7002"), "{text}");
        hub.cut(address(3), false);
        until("the restarted node is ready", || third.readiness.not_ready_reason().is_none()).await;
        assert_eq!(third.session().execute(insert).await.code(), Some(ErrorCode::Invalid));
        ok(&third, create).await;
        ok(&third, insert).await;
        let rows = ok(&third, "SELECT k FROM dunlin.t USING CONSISTENCY ONE").await;
        assert!(rows.contains("new") && !rows.contains("old"), "{rows}");
        let rows = ok(&nodes[0], "SELECT k FROM dunlin.t USING CONSISTENCY ALL").await;
        assert!(rows.contains("new"), "{rows}");
        for node in nodes.iter().chain([&third]) {
            node.stop().await;
        }
    });
}

#[test]
fn node_that_cannot_write_gossips_it_and_still_coordinates_writes() {
    run(async {
        let hub = Arc::new(Hub::default());
        let disks = three_disks();
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        let first = nodes[0].host();
        let all_see = |what: Option<NotReadyReason>| {
            nodes[0].readiness.reasons().into_keys().next() == what
                && nodes.iter().all(|n| n.view().not_serving.get(&first).copied() == what)
        };
        let insert = "INSERT INTO dunlin.kv (key, value) VALUES ('k', 'v')";

        let space = disks[0].space().expect("a size");
        disks[0].set_capacity(Some((space.total_bytes - space.free_bytes) * 102 / 100));
        until("all nodes see that the disk is full", || all_see(Some(NotReadyReason::DiskFull))).await;
        ok(&nodes[0], insert).await;
        disks[0].set_capacity(None);
        until("all nodes see that disk space is available", || all_see(None)).await;

        disks[0].set_hook(Some(Box::new(|operation: &FsOperation<'_>| {
            (operation.kind == FsOperationKind::Sync && operation.path.starts_with("commitlog/"))
                .then_some(FsFault::Error(io::ErrorKind::Other))
        })));
        // The write that hits the failure still succeeds on the other two replicas.
        ok(&nodes[0], insert).await;
        until("all nodes see that the commit log is closed", || all_see(Some(NotReadyReason::LogClosed)))
            .await;
        assert_eq!(nodes[0].readiness.not_ready_reason(), None, "the node should still serve clients");
        ok(&nodes[0], insert).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn a_fourth_node_joins_with_data_and_a_member_leaves() {
    run(async {
        let hub = Arc::new(Hub::default());
        let mut nodes = start_cluster(&hub, &three_disks(), |i| config(i, 3)).await;
        for i in 0..200 {
            ok(&nodes[i % 3], &format!("INSERT INTO dunlin.kv (key, value) VALUES ('k{i}', 'v{i}')")).await;
        }
        nodes.push(start(&hub, &MemFs::new(), config(4, 3), 4));
        until("four nodes in one layout", || is_converged(&nodes, 4)).await;
        for i in 0..200 {
            let reply = ok(&nodes[3], &format!("SELECT value FROM dunlin.kv WHERE key = 'k{i}'")).await;
            assert!(reply.contains(&format!("v{i}")), "{reply}");
        }
        nodes[0].membership.topology().decommission(&[]).await.unwrap();
        let left = nodes.remove(0);
        until("three nodes remain", || {
            nodes.iter().all(|n| n.view().layouts.len() == 1 && n.view().layouts[0].members.len() == 3)
        })
        .await;
        left.stop().await;
        for i in 0..200 {
            let reply = ok(&nodes[i % 3], &format!("SELECT value FROM dunlin.kv WHERE key = 'k{i}'")).await;
            assert!(reply.contains(&format!("v{i}")), "{reply}");
        }
        // Another decommission would leave fewer nodes than replicas.
        let api = AdminApi::new(nodes[0].clone(), None, None);
        let rejected = post(&api, "decommission", &Params::new())
            .await
            .expect_err("the decommission should be rejected");
        assert!(rejected.to_string().contains("keyspace dunlin: 3 replicas are requested"), "{rejected}");
        stop_all(&nodes).await;
    });
}

#[test]
fn nodes_with_another_cluster_name_or_a_duplicate_name_are_rejected() {
    run(async {
        let hub = Arc::new(Hub::default());
        let first = start(&hub, &MemFs::new(), config(1, 1), 1);
        until("ready", || first.readiness.not_ready_reason().is_none()).await;
        let mut other = config(2, 1);
        other.cluster.name = "other".into();
        let second = start(&hub, &MemFs::new(), other, 2);
        let mut duplicate = config(3, 1);
        duplicate.node.name = "n1".into();
        let third = start(&hub, &MemFs::new(), duplicate, 3);
        until("the duplicate node reports the reason", || {
            third.readiness.summary().unwrap().contains("node names must be unique")
        })
        .await;
        assert_eq!(first.membership.status().nodes().len(), 1, "rejected nodes should not appear in gossip");
        assert_eq!(second.readiness.not_ready_reason(), Some(NotReadyReason::Joining));
        assert_eq!(first.view().newest_layout().unwrap().members.len(), 1);
        for node in [first, second, third] {
            node.stop().await;
        }
    });
}

#[test]
fn foreign_cluster_with_the_same_name_is_reported_and_rejected() {
    run(async {
        let (hub, disk) = (Arc::new(Hub::default()), MemFs::new());
        let mut alone = config(2, 3);
        alone.cluster.seeds.clear();
        let second = start(&hub, &disk, alone, 2);
        until("the node has bootstrapped its own cluster", || second.readiness.not_ready_reason().is_none())
            .await;
        second.stop().await;
        drop(second);
        wait_until_unlocked(std::slice::from_ref(&disk)).await;
        let first = start(&hub, &MemFs::new(), config(1, 1), 1);
        until("ready", || first.readiness.not_ready_reason().is_none()).await;
        // The second node's data directory belongs to the other cluster.
        let second = start(&hub, &disk, config(2, 1), 2);
        for node in [&first, &second] {
            let api = AdminApi::new(node.clone(), None, None);
            let status = || api.show("status", &Params::new()).unwrap()["attention"].to_string();
            until("status warns about the foreign cluster", || {
                status().contains("belongs to another cluster")
            })
            .await;
            assert_eq!(node.view().newest_layout().unwrap().members.len(), 1);
            node.stop().await;
        }
    });
}

#[test]
fn vnode_count_cannot_change_after_bootstrap() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), [MemFs::new(), MemFs::new()]);
        let other = |i| {
            let mut config = config(i, 1);
            config.cluster.vnodes = 32;
            config
        };
        let first = start(&hub, &disks[0], config(1, 1), 1);
        until("ready", || first.readiness.not_ready_reason().is_none()).await;
        let second = start(&hub, &disks[1], other(2), 2);
        let why = || second.readiness.summary().unwrap_or_default();
        until("the node reports why it cannot join", || why().contains("set cluster.vnodes = 64")).await;
        assert_eq!(first.view().newest_layout().unwrap().members.len(), 1);
        second.stop().await;
        first.stop().await;
        drop((first, second));
        wait_until_unlocked(&disks).await;
        let error = try_start(&hub, &disks[0], other(1), 1).err().unwrap().to_string();
        assert!(error.contains("cluster.vnodes is 32"), "{error}");
        let nodes = [1, 2].map(|i| start(&hub, &disks[usize::from(i) - 1], config(i, 1), i));
        until("two nodes in one layout", || is_converged(&nodes, 2)).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn node_that_has_missed_a_doubling_starts_with_the_doubled_vnode_count() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let with_vnodes = |vnodes| {
            let mut config = config(3, 3);
            config.cluster.vnodes = vnodes;
            config
        };
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        stop(nodes.remove(2)).await;
        assert_eq!(nodes[0].membership.topology().double_vnodes().await.unwrap(), 128);

        nodes.push(start(&hub, &disks[2], with_vnodes(128), 3));
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        assert_eq!(nodes[2].view().layouts[0].vnodes.get(), 128);
        assert!(!warns(&nodes[2], "cluster.vnodes"));

        // No doubling explains this number.
        stop(nodes.remove(2)).await;
        nodes.push(start(&hub, &disks[2], with_vnodes(256), 3));
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        assert!(warns(&nodes[2], "cluster.vnodes is 256") && warns(&nodes[2], "set cluster.vnodes = 128"));
        stop_all(&nodes).await;
    });
}

#[test]
fn two_nodes_cannot_share_a_directory() {
    run(async {
        let (hub, fs) = (Arc::new(Hub::default()), MemFs::new());
        let first = start(&hub, &fs, config(1, 1), 1);
        let error = try_start(&hub, &fs, config(2, 1), 2).err().unwrap().to_string();
        assert!(error.contains("in use by another process"), "{error}");
        assert_eq!(first.main().transport.local_addr(), address(1));
        first.stop().await;
    });
}

#[test]
fn a_host_id_belongs_to_one_certificate() {
    run(async {
        let hub = Arc::new(Hub::default());
        let disks: Vec<MemFs> = (0..2).map(|_| MemFs::new()).collect();
        let nodes: Vec<_> =
            (1..=2u16).map(|i| start(&hub, &disks[usize::from(i) - 1], config(i, 2), i)).collect();
        until("two nodes in one layout", || is_converged(&nodes, 2)).await;
        let copy = disks[0].fork();
        let impostor = start(&hub, &copy, config(3, 2), 3);
        sleep(Duration::from_millis(600)).await;
        for node in &nodes {
            let view = node.view();
            assert_eq!(view.name_of(nodes[0].host()), "n1");
            assert_eq!((view.layouts.len(), view.alive.len()), (1, 2));
        }
        for node in nodes.into_iter().chain([impostor]) {
            node.stop().await;
        }
    });
}

#[test]
fn failed_fsync_stops_writes_but_not_reads() {
    run(async {
        let (hub, fs) = (Arc::new(Hub::default()), MemFs::new());
        let node = start(&hub, &fs, config(1, 1), 1);
        until("ready", || node.readiness.not_ready_reason().is_none()).await;
        ok(&node, "INSERT INTO dunlin.kv (key, value) VALUES ('a', '1')").await;
        fs.set_hook(Some(Box::new(|operation: &FsOperation<'_>| {
            (operation.kind == FsOperationKind::Sync && operation.path.starts_with("commitlog/"))
                .then_some(FsFault::Error(io::ErrorKind::Other))
        })));
        for _ in 0..2 {
            let reply = node.session().execute("INSERT INTO dunlin.kv (key, value) VALUES ('b', '2')").await;
            assert!(reply.code().is_some(), "a write that cannot be made durable must not be acknowledged");
        }
        assert!(ok(&node, "SELECT value FROM dunlin.kv WHERE key = 'a'").await.contains('1'));
        assert!(node.store.engine().failure().is_some());
        node.stop().await;
    });
}

/// Regression: a node removal that could not be persisted was reported as successful.
#[test]
fn operator_command_that_cannot_be_saved_is_rejected() {
    run(async {
        let hub = Arc::new(Hub::default());
        let disk = MemFs::new();
        let mut nodes = vec![start(&hub, &disk, config(1, 2), 1)];
        nodes.push(start(&hub, &MemFs::new(), config(2, 2), 2));
        until("two nodes in one layout", || is_converged(&nodes, 2)).await;
        let second = nodes.pop().expect("two nodes");
        let host = second.host();
        second.stop().await;
        until("the other node marks it down", || nodes[0].view().alive.len() == 1).await;
        disk.set_hook(Some(Box::new(|operation: &FsOperation<'_>| {
            (operation.kind == FsOperationKind::Create && operation.path.starts_with("system/layouts"))
                .then_some(FsFault::Error(io::ErrorKind::StorageFull))
        })));
        let membership = &nodes[0].membership;
        assert_eq!(membership.topology().remove(host, true, &[]).await, Err(OperateError::NotSaved));
        disk.set_hook(None);
        assert_eq!(membership.topology().remove(host, true, &[]).await, Ok(()));
        until("the node is removed", || nodes[0].view().layouts.iter().all(|l| !l.contains(host))).await;
        nodes[0].stop().await;
    });
}

#[test]
fn one_way_link_is_reported_by_every_node() {
    run(async {
        let hub = Arc::new(Hub::default());
        let nodes = start_cluster(&hub, &three_disks(), |i| config(i, 3)).await;
        let apis = nodes.iter().map(|node| AdminApi::new(node.clone(), None, None));
        let apis: Vec<AdminApi> = apis.collect();
        let remarks = |api: &AdminApi| {
            let response = api.show("failuredetector", &Params::default()).expect("a response");
            (response["remarks"].to_string(), response["nodes"][0]["hears"].as_array().map(Vec::len))
        };
        assert!(apis.iter().all(|api| remarks(api) == ("[]".to_owned(), Some(2))));

        hub.block_one_way(address(1), address(3), true);
        let named = |api| {
            remarks(api).0.contains("one-way link: n1 can receive from n3, but not the other way round")
        };
        until("all nodes report the link", || apis.iter().all(named)).await;
        assert!(is_converged(&nodes, 3), "n2 should relay gossip between n1 and n3");
        let status = apis[1].show("status", &Params::default()).expect("a response");
        assert!(status["attention"].to_string().contains("one-way link: n1 can receive from n3"), "{status}");

        hub.block_one_way(address(1), address(3), false);
        until("no node reports the link any more", || apis.iter().all(|api| remarks(api).0 == "[]")).await;
        stop_all(&nodes).await;
    });
}
