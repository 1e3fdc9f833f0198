//! Integration tests of faults during topology changes.

use crate::hub::{Hub, run};
use crate::support::{
    NoNameResolver, address, config, is_converged, ok, replicas, sleep, start, start_cluster,
    start_to_bootstrap, stop, stop_all, three_disks, until, warns,
};
use dunlin_node::Node;
use dunlin_node::config::Config;
use dunlin_repair::streaming::transfer::FAILING_AFTER;
use dunlin_testkit::fs::{FsFault, FsOperationKind, MemFs};
use dunlin_types::TokenRange;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Returns a configuration with two seeds and two replicas, in which no repair makes up for a lost write.
fn without_repair(i: u16) -> Config {
    let mut config = config(i, 2);
    config.repair.interval_s = 0;
    config
}

/// Regression: a wiped seed node that could reach no other node bootstrapped a second cluster.
#[test]
fn empty_first_seed_waits_for_an_unreachable_cluster() {
    run(async {
        let hub = Arc::new(Hub::default());
        // Node 1 is left out, because the harness forces it to bootstrap.
        let with_seeds_2_and_3 = |i| {
            let mut config = config(i, 3);
            config.cluster.seeds.remove(0);
            config
        };
        let mut nodes = vec![start_to_bootstrap(&hub, with_seeds_2_and_3(3), 3, Arc::new(NoNameResolver))];
        until("the cluster exists", || is_converged(&nodes, 1)).await;

        hub.cut(address(3), true);
        nodes.push(start(&hub, &MemFs::new(), with_seeds_2_and_3(2), 2));
        sleep(Duration::from_secs(40)).await;
        assert!(nodes[1].view().layouts.is_empty(), "a second cluster was bootstrapped");

        hub.cut(address(3), false);
        until("both nodes are in one cluster", || is_converged(&nodes, 2)).await;
        stop_all(&nodes).await;
    });
}

/// Adds a node to a member whose `nth` save of the layouts fails, counting from 0. Returns whether there was such a save.
async fn join_with_a_failed_save(nth: u32) -> bool {
    let (hub, disks) = (Arc::new(Hub::default()), [MemFs::new()]);
    let mut nodes = start_cluster(&hub, &disks, without_repair).await;

    let saves = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&saves);
    disks[0].set_hook(Some(Box::new(move |operation| {
        let is_save =
            operation.kind == FsOperationKind::Create && operation.path.starts_with("system/layouts");
        let fails = is_save && counter.fetch_add(1, Ordering::Relaxed) == nth;
        fails.then_some(FsFault::Error(ErrorKind::Other))
    })));

    nodes.push(start(&hub, &MemFs::new(), without_repair(2), 2));
    until(&format!("the join completes although save {nth} fails"), || is_converged(&nodes, 2)).await;
    stop_all(&nodes).await;
    saves.load(Ordering::Relaxed) > nth
}

/// Regression: a node that failed to save its progress in a layout change never announced it again.
#[test]
fn join_completes_whichever_save_of_the_layouts_fails() {
    run(async {
        let mut failed = 0;
        while join_with_a_failed_save(failed).await {
            failed += 1;
        }
        assert!(failed >= 3, "a member saves at least its acknowledgement, sync and commit");
    });
}

/// Starts a cluster with some rows in a keyspace `ks` that has three replicas.
async fn start_with_rows(disks: &[MemFs]) -> Vec<Arc<Node>> {
    let nodes = start_cluster(&Arc::new(Hub::default()), disks, without_repair).await;
    ok(&nodes[0], &format!("CREATE KEYSPACE ks {}", replicas(3))).await;
    ok(&nodes[0], "CREATE TABLE ks.t (k int PRIMARY KEY, v int)").await;
    for key in 0..30 {
        ok(&nodes[0], &format!("INSERT INTO ks.t (k, v) VALUES ({key}, 0)")).await;
    }
    nodes
}

/// Makes writes to the files whose path `matches` fail.
fn fail_writes(disk: &MemFs, error: ErrorKind, matches: fn(&str) -> bool) {
    disk.set_hook(Some(Box::new(move |operation| {
        let fails = operation.kind == FsOperationKind::Write && matches(operation.path);
        fails.then_some(FsFault::Error(error))
    })));
}

#[test]
fn change_goes_on_without_a_member_that_cannot_save_its_ranges() {
    run(async {
        let disks = [(); 4].map(|()| MemFs::new());
        let nodes = start_with_rows(&disks).await;
        fail_writes(&disks[2], ErrorKind::Other, |path| path.starts_with("system/held"));

        ok(&nodes[0], &format!("ALTER KEYSPACE ks {}", replicas(4))).await;
        until("the change completes without node 3", || {
            let view = nodes[0].view();
            view.layouts.len() == 1 && view.missed.gains.contains_key(&nodes[2].host())
        })
        .await;

        disks[2].set_hook(None);
        until("node 3 catches up", || nodes[0].view().missed.is_empty() && nodes[2].ranges.is_all_trusted())
            .await;
        stop_all(&nodes).await;
    });
}

#[test]
fn change_waits_for_a_member_without_room_and_names_it() {
    run(async {
        let disks = [(); 4].map(|()| MemFs::new());
        let nodes = start_with_rows(&disks).await;
        fail_writes(&disks[2], ErrorKind::StorageFull, |path| path.contains(".sst"));

        ok(&nodes[0], &format!("ALTER KEYSPACE ks {}", replicas(4))).await;
        let is_named = || warns(&nodes[0], "waiting for n3, which has no room");
        until("node 3 is named", is_named).await;
        sleep(2 * FAILING_AFTER).await;
        until("the change still waits, although the others are a quorum", is_named).await;

        nodes[0].membership.topology().abort_replication("ks").await.expect("reads have not switched");
        let report = || nodes[0].membership.status().topology().progress[&nodes[2].host()];
        until("the obstacle ends with its change", || report().obstacle.is_none()).await;
        disks[2].set_hook(None);
        stop_all(&nodes).await;
    });
}

/// Regression: a joining node that lost data never fetched it again, and its layout never completed.
#[test]
fn joining_node_that_loses_data_resynchronises_and_joins() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks[..2], without_repair).await;
        let table = nodes[0].view().schema.table("dunlin", "kv").expect("the default table").id;

        // The join cannot complete without streaming.
        hub.drop_bulk_calls.store(true, Ordering::SeqCst);
        let joining = start(&hub, &disks[2], without_repair(3), 3);
        until("the join begins", || {
            joining.view().layouts.len() == 2 && joining.view().table(table).is_some()
        })
        .await;
        joining.mark_lost(table, &[TokenRange::ALL]).expect("the disk works");
        hub.drop_bulk_calls.store(false, Ordering::SeqCst);

        nodes.push(joining);
        until("the join completes", || is_converged(&nodes, 3)).await;
        assert!(nodes[2].ranges.untrusted().is_empty());
        stop_all(&nodes).await;
    });
}

/// Regression: a node that restarted after a peer had left rejected that peer's hints forever.
#[test]
fn restarted_node_accepts_the_hints_of_a_node_that_has_left() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, without_repair).await;
        let leaving = nodes.remove(2);

        leaving.hints.set_paused(None, true);
        hub.cut(address(2), true);
        until("node 2 is marked down", || leaving.view().alive.len() == 2).await;
        for key in 0..10 {
            let insert =
                format!("INSERT INTO dunlin.kv (key, value) VALUES ('{key}', 'v') USING CONSISTENCY ONE");
            ok(&leaving, &insert).await;
        }
        hub.cut(address(2), false);
        until("node 2 is up", || leaving.view().alive.len() == 3).await;

        leaving.membership.topology().decommission(&[]).await.expect("the decommission is accepted");
        until("node 3 has left", || nodes.iter().all(|node| node.view().layouts[0].members.len() == 2)).await;

        // Node 2 first hears of node 3 from node 1, as a node that is down, and so removes it from gossip.
        stop(nodes.remove(1)).await;
        hub.cut(address(3), true);
        nodes.push(start(&hub, &disks[1], without_repair(2), 2));
        until("node 2 is ready", || nodes[1].readiness.not_ready_reason().is_none()).await;
        hub.cut(address(3), false);

        // While their target is down, the hints would be moved to node 1 instead.
        until("node 2 is up again", || leaving.view().is_alive(nodes[1].host())).await;
        assert!(leaving.hints.count() > 0);
        leaving.hints.set_paused(None, false);
        until("no hints remain", || leaving.hints.count() == 0).await;
        assert!(leaving.hints.stats().iter().any(|queue| queue.delivered > 0));
        leaving.stop().await;
        stop_all(&nodes).await;
    });
}
