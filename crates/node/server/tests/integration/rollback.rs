//! Integration tests that data which is older than the cluster's does not undo later deletions or a rollback.

use crate::hub::{Hub, run};
use crate::support::{
    address, config, is_converged, ok, replicas, sleep, start, start_cluster, stop, stop_all, three_disks,
    until, warns,
};
use dunlin_node::Node;
use dunlin_ranges::horizon::{DeferredWrite, PurgeTime, WriteAdmission};
use dunlin_storage::fs::{Fs, replace_file};
use dunlin_storage::snapshot;
use dunlin_testkit::fs::{FsFault, MemFs};
use dunlin_types::{Micros, Token, TokenRange};
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

#[test]
fn layout_change_waits_until_the_held_ranges_are_saved() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        disks[2].set_hook(Some(Box::new(|operation| {
            operation.path.starts_with("system/held").then_some(FsFault::Error(ErrorKind::Other))
        })));
        let alter =
            "ALTER KEYSPACE dunlin WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}";
        ok(&nodes[0], alter).await;
        sleep(Duration::from_secs(5)).await;
        let is_altered = |node: &Arc<Node>| !node.view().layouts[0].altered.is_empty();
        assert!(!is_altered(&nodes[2]), "a crash would make the node forget that it gave up ranges");
        disks[2].set_hook(None);
        until("one replica", || is_converged(&nodes, 3) && nodes.iter().all(is_altered)).await;
        stop_all(&nodes).await;
    });
}

fn take_snapshot(node: &Node, created: Micros) {
    node.store.engine().snapshot("s", created, None, &Vec::new).expect("a snapshot");
}

/// Stops the nodes and restores the snapshot on all disks.
async fn restore_all(nodes: Vec<Arc<Node>>, disks: &[MemFs]) {
    let now = nodes[0].runtime.wall();
    for node in nodes {
        stop(node).await;
    }
    for disk in disks {
        snapshot::restore(disk, "s", now).expect("the restore succeeds");
    }
}

fn start_all(hub: &Arc<Hub>, disks: &[MemFs]) -> Vec<Arc<Node>> {
    (1..).zip(disks).map(|(i, disk)| start(hub, disk, config(i, 3), i)).collect()
}

async fn wait_until_resynced(nodes: &[Arc<Node>]) {
    until("the resync completes", || {
        is_converged(nodes, 3) && nodes.iter().all(|n| n.ranges.is_all_trusted())
    })
    .await;
}

#[test]
fn hints_do_not_undo_a_rollback_of_all_nodes() {
    // Hints that are put back stand for those of a node that was not restored.
    for keeps_hints in [false, true] {
        run(async {
            let (hub, disks) = (Arc::new(Hub::default()), three_disks());
            let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
            ok(&nodes[0], "INSERT INTO dunlin.kv (key, value) VALUES ('k', 'good') USING CONSISTENCY ALL")
                .await;
            for node in &nodes {
                take_snapshot(node, node.runtime.wall());
            }
            stop(nodes.pop().expect("the third")).await;
            until("the third is down", || nodes.iter().all(|node| node.view().alive.len() == 2)).await;
            ok(&nodes[0], "INSERT INTO dunlin.kv (key, value) VALUES ('k', 'bad')").await;
            sleep(Duration::from_secs(2)).await;
            assert!(nodes.iter().any(|node| node.hints.count() > 0));
            let before: Vec<MemFs> = disks.iter().map(MemFs::fork).collect();
            restore_all(nodes, &disks).await;
            for (disk, before) in disks.iter().zip(&before).filter(|_| keeps_hints) {
                disk.restore_path(before, "hints").expect("the hints are put back");
            }
            let nodes = start_all(&hub, &disks);
            assert_eq!(nodes.iter().any(|node| node.hints.count() > 0), keeps_hints);
            wait_until_resynced(&nodes).await;
            until("no hints are left", || nodes.iter().all(|node| node.hints.count() == 0)).await;
            let reply =
                ok(&nodes[0], "SELECT value FROM dunlin.kv WHERE key = 'k' USING CONSISTENCY ALL").await;
            assert!(reply.contains("good") && !reply.contains("bad"), "{reply}");
            stop_all(&nodes).await;
        });
    }
}

#[test]
fn restore_of_all_owners_is_inherited() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        let table = nodes[0].view().schema.table("dunlin", "kv").expect("the default table").id;
        for node in &nodes {
            take_snapshot(node, node.runtime.wall());
        }
        restore_all(nodes, &disks).await;
        let mut nodes = start_all(&hub, &disks);
        wait_until_resynced(&nodes).await;
        stop(nodes.pop().expect("the third")).await;
        disks[2].remove("system/lost").expect("the file exists");
        nodes.push(start(&hub, &disks[2], config(3, 3), 3));
        wait_until_resynced(&nodes).await;
        let restores = nodes[2].ranges.read(|states| states.restores(table));
        assert!(restores.own == Micros(0) && !restores.common.is_empty(), "{restores:?}");
        stop_all(&nodes).await;
    });
}

#[test]
fn hints_that_a_restore_of_all_owners_discards_are_reported() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        let table = nodes[0].view().schema.table("dunlin", "kv").expect("the default table").id;
        for node in &nodes {
            take_snapshot(node, node.runtime.wall());
        }
        restore_all(nodes, &disks).await;
        let nodes = start_all(&hub, &disks);
        wait_until_resynced(&nodes).await;
        let time = || PurgeTime::read(&nodes[0].time);
        until("the time is confirmed", || time().is_some()).await;
        let time = time().expect("a confirmed time");
        for (created, is_undone) in [(time.now.micros(), false), (Micros(1), true)] {
            let write = DeferredWrite {
                token: Token(1),
                created,
                since: created,
                marks: Default::default(),
                knows_horizon: true,
            };
            assert_eq!(nodes[0].ranges.admit(table, write, time) == WriteAdmission::Undone, is_undone);
            if is_undone {
                assert!(nodes[0].ranges.count_undone_write(table));
            }
            assert_eq!(warns(&nodes[0], "hints for dunlin.kv from before a restore"), is_undone);
        }
        stop_all(&nodes).await;
    });
}

#[test]
fn crash_is_not_reported_as_a_replaced_file() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        stop(nodes.pop().expect("the third")).await;
        until("the third is down", || nodes.iter().all(|node| node.view().alive.len() == 2)).await;
        ok(&nodes[0], "INSERT INTO dunlin.kv (key, value) VALUES ('k', 'v')").await;
        until("a hint is stored", || nodes[0].hints.count() > 0).await;
        for node in nodes {
            stop(node).await;
        }
        let crashed = disks[0].fork();
        crashed.crash(1);
        let node = start(&hub, &crashed, config(1, 3), 1);
        assert!(node.replaced_files.is_empty() && node.hints.count() > 0);
        stop(node).await;
    });
}

#[test]
fn snapshots_far_apart_are_merged_only_on_request() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        take_snapshot(&nodes[2], Micros(1));
        for node in &nodes[..2] {
            take_snapshot(node, node.runtime.wall());
        }
        restore_all(nodes, &disks).await;
        // The first node only knows that it has lost data, as after a scrub.
        replace_file(&disks[0], snapshot::RESTORED, b"").expect("the marker is written");
        let mut nodes = start_all(&hub, &disks);
        until("all nodes wait", || nodes.iter().all(|node| warns(node, "n3 has the oldest"))).await;
        stop(nodes.pop().expect("the third")).await;
        replace_file(&disks[2], snapshot::RESTORED, b"").expect("the marker is written");
        nodes.push(start(&hub, &disks[2], config(3, 3), 3));
        wait_until_resynced(&nodes).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn receipts_survive_a_resynchronisation_of_all_nodes() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        ok(&nodes[0], "CREATE TABLE dunlin.c (k int PRIMARY KEY, n counter)").await;
        let increment =
            "UPDATE dunlin.c USING REQUEST '6f1c0c1e-8a55-4c0b-9d53-0a1b2c3d4e5f' SET n = n + 1 WHERE k = 1";
        ok(&nodes[0], increment).await;
        sleep(Duration::from_secs(2)).await;
        for node in nodes {
            stop(node).await;
        }
        for disk in &disks {
            disk.remove("system/repaired").expect("a clean stop writes it");
        }
        let nodes = start_all(&hub, &disks);
        assert!(nodes.iter().all(|node| !node.ranges.is_all_trusted()));
        let discards_hints = |disk: &MemFs| matches!(snapshot::restore_times(disk), Ok((None, Some(_))));
        assert!(disks.iter().all(discards_hints), "no horizon is left against which to check them");
        wait_until_resynced(&nodes).await;
        ok(&nodes[1], increment).await;
        let reply = ok(&nodes[2], "SELECT n FROM dunlin.c WHERE k = 1").await;
        assert!(reply.contains("ROW\t1\n"), "{reply}");
        stop_all(&nodes).await;
    });
}

/// Rolls the third node back to before a table was created, while it reaches only a node that lacks the table too.
async fn roll_back_to_before_a_table(was_joining: bool) {
    let (hub, disks) = (Arc::new(Hub::default()), three_disks());
    let mut nodes = start_cluster(&hub, &disks[..2], |i| config(i, 2)).await;
    hub.drop_bulk_calls.store(true, Ordering::Relaxed);
    nodes.push(start(&hub, &disks[2], config(3, 2), 3));
    until("the layout", || nodes[2].view().layouts.len() == 2).await;
    let joining = disks[2].fork();
    hub.drop_bulk_calls.store(false, Ordering::Relaxed);
    wait_until_resynced(&nodes).await;
    let older = if was_joining { joining } else { disks[2].fork() };

    stop(nodes.remove(1)).await;
    ok(&nodes[0], &format!("CREATE KEYSPACE ks {}", replicas(3))).await;
    ok(&nodes[0], "CREATE TABLE ks.t (k int PRIMARY KEY, v text)").await;
    ok(&nodes[0], "INSERT INTO ks.t (k, v) VALUES (1, 'v') USING CONSISTENCY QUORUM").await;
    let table = nodes[0].view().schema.table("ks", "t").expect("the table").id;
    stop(nodes.remove(1)).await;
    hub.cut(address(1), true);
    replace_file(&older, snapshot::RESTORED, b"").expect("the restore marker is written");
    nodes.extend([start(&hub, &disks[1], config(2, 2), 2), start(&hub, &older, config(3, 2), 3)]);
    sleep(Duration::from_secs(5)).await;

    hub.drop_bulk_calls.store(true, Ordering::Relaxed);
    hub.cut(address(1), false);
    until("the table", || nodes[2].view().table(table).is_some()).await;
    sleep(Duration::from_secs(2)).await;
    assert!(!nodes[2].ranges.may_serve(table, TokenRange::ALL), "the empty table is trusted");
    hub.drop_bulk_calls.store(false, Ordering::Relaxed);
    wait_until_resynced(&nodes).await;
    assert_eq!(crate::purge::entries(&nodes[2], table), 1);
    stop_all(&nodes).await;
}

#[test]
fn rolled_back_member_distrusts_a_table_that_it_learns_of_late() {
    run(roll_back_to_before_a_table(false));
}

#[test]
fn node_rolled_back_into_its_join_distrusts_a_table_that_it_learns_of_late() {
    run(roll_back_to_before_a_table(true));
}
