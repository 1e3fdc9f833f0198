//! Tests of what `WATCH` delivers, how often, and how soon.

use crate::watcher::{TestWatcher, WatchCluster};
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::message::watch::{WatchAction, WatchMessage};
use dunlin_replication::coordinator::PutRequest;
use dunlin_testcluster::wide_table::{MODES, delete, set, set_in};
use dunlin_testcluster::{RequestTestCluster, host, member};
use dunlin_testkit::network::LinkState;
use dunlin_types::mutation::{Change, ChangeKind};
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::prefix;
use dunlin_types::schema::ConflictMode::LastWriteWins;
use dunlin_types::watch::{ChangesRequest, WatchScope};
use dunlin_types::{Consistency, ErrorCode, NotReadyReason};
use dunlin_watch::WatchStart;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Writes to the replica on `node` only.
async fn put_alone(cluster: &WatchCluster, node: usize, change: Change) {
    cluster.mark_down(node, &[0, 1, 2]);
    cluster
        .put(node, PutRequest { consistency: Consistency::One, ..cluster.mutate("p", [change]) })
        .await
        .unwrap();
    cluster.mark_down(node, &[]);
}

#[test]
fn each_change_is_delivered_once_with_any_limit_and_coordinator() {
    for (mode, nodes, limit) in [(0, 3, 1), (1, 3, 1000), (0, 5, 7), (1, 5, 1)] {
        let cluster = WatchCluster::new(RequestTestCluster::new(nodes, 3).with_wide_table(MODES[mode]));
        let mut watcher = TestWatcher::new(&cluster, limit);
        cluster.sim.run(async {
            for rows in [50, 100] {
                cluster.fill(rows - 50..rows).await;
                cluster.pause(10).await;
                while !watcher.poll(&cluster).await {
                    watcher.peek(&cluster).await.expect("a page that gets lost");
                    watcher.node = (watcher.node + 1) % nodes;
                }
                assert_eq!((watcher.texts().len(), watcher.deliveries, watcher.resets), (rows, rows, 1));
            }
            assert_eq!(cluster.watches[0].stats.quorum_reads.load(Ordering::Relaxed), 0);
        });
    }
}

#[test]
fn slow_or_silent_replica_causes_neither_delay_nor_duplicates() {
    for link in [LinkState::Slow(80), LinkState::RequestLost] {
        let cluster = WatchCluster::new(RequestTestCluster::wide(LastWriteWins));
        let mut watcher = TestWatcher::new(&cluster, 10);
        watcher.request.wait = Duration::from_secs(5);
        cluster.sim.run(async {
            watcher.catch_up(&cluster).await;
            cluster.link(2, link);
            for row in 0..10 {
                let (started, pause) = (cluster.sim.now_ms(), 50 * row as u64);
                let write = async {
                    cluster.pause(pause).await;
                    cluster.fill(row..row + 1).await;
                };
                futures::join!(watcher.poll(&cluster), write);
                assert_eq!((watcher.texts().len(), watcher.deliveries), (row + 1, row + 1));
                assert!(cluster.sim.now_ms() - started < pause + 20);
            }
        });
    }
}

#[test]
fn idle_poll_makes_one_call_to_each_replica() {
    let cluster = WatchCluster::new(RequestTestCluster::wide(LastWriteWins));
    let mut watcher = TestWatcher::new(&cluster, 10);
    watcher.request.wait = Duration::from_secs(30);
    let waiting = || cluster.watches[0].stats.polls_waiting.load(Ordering::Relaxed);
    cluster.sim.run(async {
        watcher.catch_up(&cluster).await;
        cluster.net.calls.lock().unwrap().clear();
        let observe = async {
            cluster.pause(28_000).await;
            waiting()
        };
        assert_eq!(futures::join!(watcher.poll(&cluster), observe), (true, 1));
        assert_eq!((cluster.net.calls.lock().unwrap().len(), waiting()), (2, 0));
    });
}

#[test]
fn write_on_one_slow_replica_wakes_the_poll_and_is_repaired_first() {
    for mode in MODES {
        let cluster = WatchCluster::new(RequestTestCluster::wide(mode));
        let mut watcher = TestWatcher::new(&cluster, 10);
        watcher.request.wait = Duration::from_secs(30);
        cluster.sim.run(async {
            watcher.catch_up(&cluster).await;
            cluster.link(2, LinkState::Slow(50));
            let write = async {
                cluster.pause(1000).await;
                put_alone(&cluster, 2, set(0, 1, "v")).await;
            };
            futures::join!(watcher.poll(&cluster), write);
            assert_eq!(watcher.texts(), ["v"]);
            assert!((0..2).any(|node| cluster.stored_texts(node) == ["v"]));
        });
    }
}

#[test]
fn row_that_another_replica_has_deleted_by_range_is_not_delivered() {
    let cluster = WatchCluster::new(RequestTestCluster::wide(LastWriteWins));
    cluster.sim.run(async {
        put_alone(&cluster, 0, set(1, 1, "old")).await;
        cluster.pause(10).await;
        put_alone(&cluster, 1, delete(0..5)).await;
        let mut watcher = TestWatcher::new(&cluster, 1);
        assert!(watcher.catch_up(&cluster).await.is_empty());
        assert_eq!(watcher.deliveries, 0);
    });
}

#[test]
fn rows_that_survive_a_range_deletion_are_never_missing_between_pages() {
    for limit in [1, 4, 1000] {
        let cluster = WatchCluster::new(RequestTestCluster::wide(LastWriteWins));
        let mut watcher = TestWatcher::new(&cluster, limit);
        cluster.sim.run(async {
            let rows = |first: u16, value| (first..40).step_by(2).map(move |row| set(row, 1, value));
            cluster.put(0, cluster.mutate("p", rows(0, "old"))).await.unwrap();
            cluster.pause(10).await;
            let timestamp = Some(cluster.wall());
            cluster.pause(10).await;
            let statics = set_in(KeyRange::statics().start, 3, "new");
            cluster.put(0, cluster.mutate("p", rows(1, "new").chain([statics]))).await.unwrap();
            watcher.catch_up(&cluster).await;
            let whole = ChangeKind::DeleteRange(KeyRange::partition()).into();
            for deletions in [vec![delete(0..4), delete(8..9), delete(20..30)], vec![whole]] {
                let backdated = deletions.into_iter().map(|change| Change { timestamp, ..change });
                cluster.put(0, cluster.mutate("p", backdated)).await.unwrap();
                while !watcher.poll(&cluster).await {
                    assert_eq!(watcher.texts()[..21], ["new"; 21]);
                }
                assert_eq!(watcher.texts(), cluster.stored_texts(0));
            }
            assert_eq!(watcher.texts(), ["new"; 21]);
        });
    }
}

#[test]
fn busy_replicas_do_not_starve_another() {
    let cluster = WatchCluster::new(RequestTestCluster::wide(LastWriteWins));
    let mut watcher = TestWatcher::new(&cluster, 1);
    cluster.sim.run(async {
        watcher.catch_up(&cluster).await;
        put_alone(&cluster, 2, set(0, 1, "rare")).await;
        for round in 0..3 {
            cluster.fill(round * 5..round * 5 + 5).await;
            watcher.poll(&cluster).await;
        }
        assert!(watcher.texts().contains(&"rare".to_owned()));
    });
}

#[test]
fn since_now_leaves_out_only_what_a_quorum_had() {
    let cluster = WatchCluster::new(RequestTestCluster::wide(LastWriteWins));
    let mut watcher = TestWatcher::new(&cluster, 10);
    watcher.request.since = WatchStart::Now;
    cluster.sim.run(async {
        cluster.fill(0..5).await;
        put_alone(&cluster, 0, set(0, 1, "in flight")).await;
        cluster.mark_down(0, &[2]);
        assert!(watcher.catch_up(&cluster).await.is_empty());
        cluster.mark_down(0, &[]);
        cluster.partition_texts("p").await;
        assert_eq!(watcher.catch_up(&cluster).await, ["in flight"]);
        assert_eq!(watcher.resets, 0);
    });
}

#[test]
fn new_owner_is_read_from_its_first_record() {
    let cluster = WatchCluster::new(RequestTestCluster::with_joiners(1, 2, 1).with_wide_table(LastWriteWins));
    let next = Arc::new(cluster.layout.next(3, (0..2).map(member).collect(), Vec::new()));
    let mut watcher = TestWatcher::new(&cluster, 10);
    cluster.sim.run(async {
        watcher.catch_up(&cluster).await;
        for node in 0..2 {
            cluster.set_layouts(node, &[&cluster.layout, &next], 2);
        }
        cluster.fill(0..20).await;
        for node in 0..2 {
            cluster.set_layouts(node, &[&next], 3);
        }
        assert_eq!(watcher.catch_up(&cluster).await.len(), 20);
        assert_eq!((watcher.deliveries, watcher.resets), (20, 1));
    });
}

#[test]
fn new_owner_with_old_data_reports_nothing_until_it_is_read_from() {
    let cluster = WatchCluster::new(RequestTestCluster::with_joiners(3, 4, 3).with_wide_table(LastWriteWins));
    let next = Arc::new(cluster.layout.next(3, (1..4).map(member).collect(), Vec::new()));
    let mut watcher = TestWatcher::new(&cluster, 10);
    cluster.sim.run(async {
        cluster.put_alone(3, cluster.mutate("p", [set(0, 1, "withheld")])).await;
        for node in 0..4 {
            cluster.set_layouts(node, &[&cluster.layout, &next], 2);
        }
        cluster.nodes[3].store.needs_resync.store(true, Ordering::Relaxed);
        cluster.link(2, LinkState::Unreachable);
        watcher.catch_up(&cluster).await;
        cluster.fill(0..2).await;
        assert_eq!(watcher.catch_up(&cluster).await, ["0", "1"]);
        cluster.nodes[3].store.needs_resync.store(false, Ordering::Relaxed);
        for node in 0..4 {
            cluster.set_layouts(node, &[&next], 3);
        }
        assert_eq!(watcher.catch_up(&cluster).await, ["0", "1", "withheld"]);
    });
}

#[test]
fn joining_node_with_data_of_other_ranges_counts_while_an_owner_is_down() {
    let cluster = WatchCluster::new(RequestTestCluster::with_joiners(4, 5, 3).with_wide_table(LastWriteWins));
    let next = Arc::new(cluster.layout.next(3, (0..5).map(member).collect(), Vec::new()));
    let mut watcher = TestWatcher::new(&cluster, 10);
    cluster.sim.run(async {
        for partition in 0..20 {
            cluster.put_alone(4, cluster.mutate(&format!("p{partition}"), [set(0, 1, "v")])).await;
        }
        for node in 0..5 {
            cluster.set_layouts(node, &[&cluster.layout, &next], 2);
        }
        cluster.nodes[4].readiness.set_not_ready(NotReadyReason::Joining, "");
        cluster.link(2, LinkState::Unreachable);
        assert!(watcher.catch_up(&cluster).await.len() < 20, "rows of unowned ranges were delivered");
    });
}

#[test]
fn poll_needs_a_quorum_of_intact_replicas_and_keeps_its_token() {
    let cluster = WatchCluster::new(RequestTestCluster::wide(LastWriteWins));
    let mut watcher = TestWatcher::new(&cluster, 10);
    cluster.sim.run(async {
        watcher.catch_up(&cluster).await;
        cluster.fill(0..1).await;
        cluster.mark_down(0, &[1, 2]);
        assert_eq!(watcher.peek(&cluster).await.unwrap_err().code, ErrorCode::Unavailable);
        cluster.mark_down(0, &[2]);
        cluster.nodes[1].store.needs_resync.store(true, Ordering::Relaxed);
        assert_eq!(watcher.peek(&cluster).await.unwrap_err().code, ErrorCode::ReadFailure);
        cluster.mark_down(0, &[]);
        assert_eq!(watcher.catch_up(&cluster).await, ["0"]);
    });
}

#[test]
fn silent_replica_delays_only_one_of_many_pages() {
    let cluster = WatchCluster::new(RequestTestCluster::wide(LastWriteWins));
    let mut watcher = TestWatcher::new(&cluster, 1);
    cluster.sim.run(async {
        watcher.catch_up(&cluster).await;
        cluster.fill(0..20).await;
        cluster.link(2, LinkState::RequestLost);
        cluster.pause(40_000).await;
        watcher.catch_up(&cluster).await;
        cluster.fill(20..40).await;
        let started = cluster.sim.now_ms();
        assert_eq!(watcher.catch_up(&cluster).await.len(), 40);
        assert!((250..500).contains(&(cluster.sim.now_ms() - started)));
    });
}

#[test]
fn first_poll_does_not_wait_for_a_replica_that_is_known_to_be_silent() {
    let cluster = WatchCluster::new(RequestTestCluster::wide(LastWriteWins));
    cluster.link(2, LinkState::RequestLost);
    for node in &cluster.nodes {
        node.core.record_slow(&node.views.load(), cluster.nodes[2].host);
    }
    cluster.sim.run(TestWatcher::new(&cluster, 1).catch_up(&cluster));
    assert!(cluster.sim.now_ms() < 20);
}

#[test]
fn replica_rejects_a_scope_whose_ranges_are_out_of_order() {
    let cluster = WatchCluster::new(RequestTestCluster::new(1, 1).with_wide_table(LastWriteWins));
    let rejection = |ranges: [KeyRange; 2]| {
        let (table, key) = (&cluster.rows, prefix(b"p").unwrap());
        let (token, rows) = (cluster.layout.token(table, &key), ranges.into_iter().collect());
        let scope = WatchScope::Partition { token, key, rows };
        let request = ChangesRequest { table: table.id, scope, after: None, rows: 1, bytes: 1000 };
        let action = WatchAction::Changes { request, poll: 1, wait_ms: 0, ended: Vec::new() };
        let (sender, message) =
            ((host(0), cluster.nodes[0].views.load().fence), WatchMessage { to: host(0), action });
        cluster.sim.run(cluster.watches[0].replica.serve(sender, message, true, Duration::from_secs(1))).err()
    };
    assert_eq!(rejection([KeyRange::statics(), KeyRange::rows()]), None);
    assert_eq!(rejection([KeyRange::rows(), KeyRange::statics()]), Some(ReplicaRejection::Malformed));
    assert_eq!(rejection([KeyRange::partition(), KeyRange::rows()]), Some(ReplicaRejection::Malformed));
}
