//! Tests of tokens from which a watcher cannot continue.

use crate::watcher::{TestWatcher, WatchCluster};
use dunlin_testcluster::wide_table::delete;
use dunlin_testcluster::{RequestTestCluster, host, member};
use dunlin_types::schema::ConflictMode::LastWriteWins;
use dunlin_types::watch::WatchScope;
use dunlin_types::{Consistency, ErrorCode, Micros, TableDef, TableId, TokenRange};
use dunlin_watch::{WatchEvent, WatchRequest, WatchResetReason};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Returns a watcher that has the rows "0" and "1".
fn watched(cluster: RequestTestCluster) -> (WatchCluster, TestWatcher) {
    let cluster = WatchCluster::new(cluster.with_wide_table(LastWriteWins));
    let mut watcher = TestWatcher::new(&cluster, 10);
    cluster.sim.run(async {
        cluster.fill(0..2).await;
        assert_eq!(watcher.catch_up(&cluster).await, ["0", "1"]);
    });
    (cluster, watcher)
}

/// Checks that the watcher is reset once, by a token that always resets it. Returns its rows afterwards.
fn assert_reset(cluster: &WatchCluster, watcher: &mut TestWatcher, reason: WatchResetReason) -> Vec<String> {
    cluster.sim.run(async {
        let before = watcher.resets;
        assert!(!watcher.poll(cluster).await && watcher.resets == before);
        assert_eq!(watcher.peek(cluster).await.unwrap().events[0], WatchEvent::Reset);
        let texts = watcher.catch_up(cluster).await;
        let counted = cluster.watches[watcher.node].stats.resets[reason as usize].load(Ordering::Relaxed);
        assert_eq!((watcher.resets, counted), (before + 1, 1));
        texts
    })
}

#[test]
fn purge_resets_only_watchers_that_have_not_read_the_deletion() {
    let (cluster, mut absent) = watched(RequestTestCluster::new(3, 3));
    let mut present = TestWatcher::new(&cluster, 10);
    cluster.sim.run(async {
        present.catch_up(&cluster).await;
        cluster.put(0, cluster.mutate("0", [delete(0..1)])).await.unwrap();
        present.catch_up(&cluster).await;
        for node in &cluster.nodes {
            node.store.purge(cluster.rows.id);
        }
        assert_eq!((present.catch_up(&cluster).await.len(), present.resets), (1, 1));
    });
    assert_eq!(assert_reset(&cluster, &mut absent, WatchResetReason::Purged), ["1"]);
}

#[test]
fn outdated_token_resets_without_spreading_purged_tombstones() {
    let (cluster, mut watcher) = watched(RequestTestCluster::new(3, 3));
    cluster.sim.run(async {
        cluster.put(0, cluster.mutate("0", [delete(0..1)])).await.unwrap();
        cluster.pause(400_000).await;
    });
    for node in &cluster.nodes[..2] {
        node.store.purge(cluster.rows.id);
    }
    assert_eq!(assert_reset(&cluster, &mut watcher, WatchResetReason::Outdated), ["1"]);
    assert_eq!(cluster.nodes[0].store.contents(cluster.rows.id).len(), 1);
}

#[test]
fn restored_replica_resets() {
    let (cluster, mut watcher) = watched(RequestTestCluster::new(3, 3));
    cluster.nodes[2].store.lose_history();
    assert_eq!(assert_reset(&cluster, &mut watcher, WatchResetReason::DataLoss), ["0", "1"]);
}

#[test]
fn removal_of_a_quorum_resets() {
    let (cluster, mut watcher) = watched(RequestTestCluster::with_joiners(3, 5, 3));
    let next = Arc::new(cluster.layout.next(3, [0, 3, 4].map(member).into(), vec![host(1), host(2)]));
    for node in 0..5 {
        cluster.set_layouts(node, &[&next], 3);
    }
    assert_reset(&cluster, &mut watcher, WatchResetReason::DataLoss);
}

#[test]
fn missed_layout_resets() {
    let (cluster, mut watcher) = watched(RequestTestCluster::with_joiners(1, 2, 1));
    let joined = cluster.layout.next(3, [0, 1].map(member).into(), Vec::new());
    let removed = Arc::new(joined.next(4, vec![member(0)], vec![host(1)]));
    cluster.set_layouts(0, &[&removed], 4);
    assert_reset(&cluster, &mut watcher, WatchResetReason::DataLoss);
}

#[test]
fn new_owners_reset_a_watcher_that_has_not_read_the_old_ones_recently() {
    let (cluster, mut watcher) = watched(RequestTestCluster::with_joiners(1, 2, 1));
    let next = Arc::new(cluster.layout.next(3, vec![member(1)], Vec::new()));
    // Meanwhile, late deletions of both rows may have arrived, and been left out of the transfer.
    cluster.sim.run(async { cluster.pause(130_000).await });
    for node in 0..2 {
        cluster.set_layouts(node, &[&next], 3);
    }
    watcher.node = 1;
    assert!(assert_reset(&cluster, &mut watcher, WatchResetReason::Outdated).is_empty());
}

/// Returns a watcher that has not polled for a while, in which these members of five were the owners in turn.
fn absent_during(changes: &[[usize; 3]]) -> (WatchCluster, TestWatcher) {
    let (cluster, watcher) = watched(RequestTestCluster::with_joiners(3, 5, 3));
    let mut layout = cluster.layout.clone();
    for members in changes {
        layout = Arc::new(layout.next(layout.version + 1, members.map(member).into(), Vec::new()));
        for node in 0..5 {
            cluster.set_layouts(node, &[&layout], layout.version);
        }
    }
    cluster.sim.run(async { cluster.pause(130_000).await });
    (cluster, watcher)
}

#[test]
fn absent_watcher_continues_only_if_an_owner_of_every_quorum_stays() {
    for changes in [&[[0, 1, 3]][..], &[[0, 1, 2], [0, 1, 3], [0, 1, 4]]] {
        let (cluster, mut watcher) = absent_during(changes);
        cluster
            .sim
            .run(async { assert_eq!((watcher.catch_up(&cluster).await.len(), watcher.resets), (2, 1)) });
    }
    let (cluster, mut watcher) = absent_during(&[[0, 3, 4]]);
    assert_reset(&cluster, &mut watcher, WatchResetReason::Outdated);
    let (cluster, mut watcher) = absent_during(&[[0, 1, 3], [0, 3, 4], [0, 1, 2]]);
    assert_reset(&cluster, &mut watcher, WatchResetReason::DataLoss);
}

#[test]
fn owner_that_stays_proves_nothing_if_it_was_never_read() {
    let cluster = WatchCluster::new(RequestTestCluster::with_joiners(3, 4, 3).with_wide_table(LastWriteWins));
    let next = Arc::new(cluster.layout.next(3, [0, 1, 3].map(member).into(), Vec::new()));
    let mut watcher = TestWatcher::new(&cluster, 10);
    cluster.sim.run(async {
        cluster.fill(0..2).await;
        cluster.mark_down(0, &[1]);
        watcher.catch_up(&cluster).await;
        cluster.pause(130_000).await;
    });
    for node in 0..4 {
        cluster.set_layouts(node, &[&next], 3);
    }
    assert_reset(&cluster, &mut watcher, WatchResetReason::Outdated);
}

#[test]
fn truncate_resets() {
    let (mut cluster, mut watcher) = watched(RequestTestCluster::new(3, 3));
    let table = TableDef { id: TableId(10), ..TableDef::clone(&cluster.rows) };
    Arc::make_mut(&mut cluster.schema).set_table("ks", "wide", (Micros(6), host(0)), Some(table.clone()));
    cluster.publish_rows_table(table, 0..3);
    watcher.request.table = cluster.rows.clone();
    assert!(assert_reset(&cluster, &mut watcher, WatchResetReason::Schema).is_empty());
}

#[test]
fn local_watcher_stays_in_its_data_center_or_is_reset() {
    let (cluster, mut watcher) = watched(RequestTestCluster::in_centers(&["a", "a", "b", "b"], 2));
    watcher.request.consistency = Consistency::LocalOne;
    for (node, neighbour) in [(0, 1), (2, 3)] {
        watcher.node = node;
        cluster.net.calls.lock().unwrap().clear();
        assert_eq!(assert_reset(&cluster, &mut watcher, WatchResetReason::DataCenter), ["0", "1"]);
        assert!(
            cluster.net.calls.lock().unwrap().iter().all(|(to, _)| *to == cluster.nodes[neighbour].address)
        );
    }
}

#[test]
fn token_of_another_table_or_scope_is_rejected() {
    let (cluster, watcher) = watched(RequestTestCluster::new(3, 3));
    let (table, scope) = (cluster.latest.clone(), WatchScope::Tokens(TokenRange::ALL.split(2)[0]));
    for request in
        [WatchRequest { table, ..watcher.request.clone() }, WatchRequest { scope, ..watcher.request }]
    {
        let error = cluster.sim.run(cluster.watches[0].poll(request)).unwrap_err();
        assert_eq!(error.code, ErrorCode::Invalid);
    }
}
