//! Tests of watchers that share their rounds.

use crate::watcher::{TestWatcher, WatchCluster};
use dunlin_testcluster::RequestTestCluster;
use dunlin_testcluster::wide_table::{delete, set};
use dunlin_testkit::network::LinkState;
use dunlin_types::ErrorCode;
use dunlin_types::runtime::timeout;
use dunlin_types::schema::ConflictMode::LastWriteWins;
use dunlin_watch::WatchStart;
use futures::future::join_all;
use futures::join;
use std::sync::atomic::Ordering;
use std::time::Duration;

fn new_cluster() -> WatchCluster {
    WatchCluster::new(RequestTestCluster::wide(LastWriteWins))
}

/// Returns the number of rounds on the first node since the last call.
fn take_rounds(cluster: &WatchCluster) -> u64 {
    cluster.watches[0].stats.rounds.swap(0, Ordering::Relaxed)
}

/// Returns a watcher that has caught up, and whose polls wait for 5 s.
async fn start(cluster: &WatchCluster, since: WatchStart) -> TestWatcher {
    let mut watcher = TestWatcher::new(cluster, 10);
    watcher.request.since = since;
    watcher.catch_up(cluster).await;
    watcher.request.wait = Duration::from_secs(5);
    watcher
}

/// Writes a row, and waits until all replicas have it.
async fn write(cluster: &WatchCluster, row: usize) {
    cluster.fill(row..row + 1).await;
    cluster.pause(5).await;
}

async fn poll_all(cluster: &WatchCluster, watchers: &mut [TestWatcher]) {
    join_all(watchers.iter_mut().map(|watcher| watcher.poll(cluster))).await;
}

fn have_one_token(watchers: &[TestWatcher]) -> bool {
    watchers.iter().all(|watcher| watcher.request.since == watchers[0].request.since)
}

#[test]
fn watchers_that_began_apart_come_to_share_one_round_although_they_are_never_idle() {
    for (since, link) in [
        (WatchStart::Beginning, None),
        (WatchStart::Now, None),
        (WatchStart::Now, Some(LinkState::Unreachable)),
    ] {
        let cluster = new_cluster();
        link.inspect(|link| cluster.link(2, *link));
        cluster.sim.run(async {
            let mut watchers = Vec::new();
            for row in 0..8 {
                watchers.push(start(&cluster, since.clone()).await);
                write(&cluster, row).await;
            }

            take_rounds(&cluster);
            for row in 8..12 {
                poll_all(&cluster, &mut watchers).await;
                assert_eq!((take_rounds(&cluster), have_one_token(&watchers)), (1, true));
                write(&cluster, row).await;
            }
            for (index, watcher) in watchers.iter().enumerate() {
                let rows = if since == WatchStart::Now { 11 - index } else { 11 };
                assert_eq!((watcher.texts().len(), watcher.deliveries), (rows, rows));
            }
        });
    }
}

#[test]
fn late_joiner_from_another_node_shares_the_wait() {
    let cluster = new_cluster();
    cluster.sim.run(async {
        let mut watchers = join_all((0..100).map(|_| start(&cluster, WatchStart::Now))).await;
        let mut late = TestWatcher::new(&cluster, 10);
        late.node = 1;
        late.catch_up(&cluster).await;
        (late.node, late.request.wait) = (0, Duration::from_secs(5));
        let mut early = start(&cluster, WatchStart::Beginning).await;

        let join_late = async {
            cluster.pause(2000).await;
            late.poll(&cluster).await;
        };
        let write = async {
            cluster.pause(3000).await;
            take_rounds(&cluster);
            cluster.put(1, cluster.mutate("p", [set(0, 1, "v")])).await.unwrap();
        };
        join!(poll_all(&cluster, &mut watchers), early.poll(&cluster), join_late, write);

        // One round is for the watchers that skip the existing rows, and one for the others.
        assert_eq!((take_rounds(&cluster), have_one_token(&watchers)), (2, true));
        assert_eq!(late.request.since, early.request.since);
        assert!(watchers.iter().chain([&early, &late]).all(|watcher| watcher.texts() == ["v"]));
    });
}

#[test]
fn polls_that_arrive_one_by_one_share_rounds() {
    let cluster = &new_cluster();
    cluster.sim.run(async {
        let mut watchers = join_all((0..50).map(|_| start(cluster, WatchStart::Now))).await;
        take_rounds(cluster);
        let polls = watchers.iter_mut().zip(0..).map(|(watcher, arrival_ms)| async move {
            cluster.pause(arrival_ms).await;
            watcher.poll(cluster).await
        });
        join_all(polls).await;
        assert!((2..=11).contains(&take_rounds(cluster)));
    });
}

#[test]
fn watcher_that_missed_a_round_returns_to_its_group_and_causes_no_duplicates() {
    let cluster = new_cluster();
    cluster.sim.run(async {
        cluster.put(0, cluster.mutate("p", [set(0, 1, "deleted"), set(9, 1, "kept")])).await.unwrap();
        let mut watchers = join_all((0..3).map(|_| start(&cluster, WatchStart::Beginning))).await;
        cluster.put(0, cluster.mutate("p", [delete(0..5)])).await.unwrap();
        write(&cluster, 0).await;
        poll_all(&cluster, &mut watchers[1..]).await;

        write(&cluster, 1).await;
        take_rounds(&cluster);
        let pages = join_all(watchers.iter().map(|watcher| watcher.peek(&cluster))).await;
        assert_eq!(Vec::from_iter(pages.into_iter().map(|page| page.unwrap().events.len())), [3, 1, 1]);
        assert_eq!(take_rounds(&cluster), 1);

        poll_all(&cluster, &mut watchers).await;
        assert!(have_one_token(&watchers));
        assert!(watchers.iter().all(|watcher| watcher.texts() == ["0", "1", "kept"]));
    });
}

#[test]
fn backlog_of_a_slow_watcher_neither_delays_others_nor_takes_them_back() {
    // Within a second, the slow watcher is still taken to be current. That costs one discarded round.
    for (absence_ms, rounds) in [(0, 3), (2000, 2)] {
        let cluster = new_cluster();
        cluster.sim.run(async {
            let mut slow = start(&cluster, WatchStart::Beginning).await;
            cluster.fill(0..25).await;
            cluster.pause(5 + absence_ms).await;
            let mut fast = start(&cluster, WatchStart::Beginning).await;
            write(&cluster, 25).await;

            take_rounds(&cluster);
            assert_eq!(join!(slow.poll(&cluster), fast.poll(&cluster)), (false, true));
            assert_eq!((take_rounds(&cluster), slow.deliveries, fast.deliveries), (rounds, 10, 26));
            assert_eq!((slow.catch_up(&cluster).await, slow.deliveries), (fast.texts(), 26));
        });
    }
}

#[test]
fn watcher_that_leaves_or_stalls_harms_no_other() {
    let cluster = new_cluster();
    let runtime = &*cluster.nodes[0].core.runtime;
    cluster.sim.run(async {
        let first = start(&cluster, WatchStart::Beginning).await;
        let mut second = start(&cluster, WatchStart::Beginning).await;
        let mut stalled = Box::pin(first.peek(&cluster));
        assert!(futures::poll!(&mut stalled).is_pending());

        let leave = timeout(runtime, Duration::from_millis(100), first.peek(&cluster));
        let write = async {
            cluster.pause(200).await;
            take_rounds(&cluster);
            cluster.put(1, cluster.mutate("p", [set(0, 1, "v")])).await.unwrap();
        };
        assert!(join!(leave, second.poll(&cluster), write).0.is_none());
        assert_eq!((take_rounds(&cluster), second.texts()), (1, vec!["v".to_owned()]));
        assert_eq!(WatchStart::Token(stalled.await.unwrap().token), second.request.since);

        // The group ends with its last poll.
        assert!(timeout(runtime, Duration::from_millis(100), second.peek(&cluster)).await.is_none());
        cluster.pause(10).await;
        assert_eq!(std::sync::Arc::strong_count(&cluster.watches[0]), 1);
    });
}

#[test]
fn each_poll_of_a_group_has_its_own_wait() {
    let cluster = new_cluster();
    cluster.sim.run(async {
        let mut watchers = join_all((0..3).map(|_| start(&cluster, WatchStart::Now))).await;
        let (started, cluster) = (cluster.sim.now_ms(), &cluster);
        take_rounds(cluster);
        let polls = watchers.iter_mut().zip([3, 0, 1]).map(|(watcher, wait_s)| async move {
            watcher.request.wait = Duration::from_secs(wait_s);
            assert!(watcher.poll(cluster).await);
            (cluster.sim.now_ms() - started + 100) / 1000
        });
        assert_eq!((join_all(polls).await, take_rounds(cluster)), (vec![3, 0, 1], 1));
    });
}

#[test]
fn poll_is_not_caught_up_by_a_round_that_began_before_it() {
    let cluster = new_cluster();
    cluster.sim.run(async {
        let mut waiting = start(&cluster, WatchStart::Beginning).await;
        let mut late = TestWatcher::new(&cluster, 10);
        late.request.since = waiting.request.since.clone();
        let write_unnoticed = async {
            cluster.pause(100).await;
            // The notifications are lost.
            cluster.link(0, LinkState::RequestLost);
            cluster.put(1, cluster.mutate("p", [set(0, 1, "v")])).await.unwrap();
            assert!(late.poll(&cluster).await);
        };
        join!(waiting.poll(&cluster), write_unnoticed);
        assert_eq!(late.texts(), ["v"]);
    });
}

#[test]
fn gap_of_one_watcher_resets_no_other_and_a_failure_reaches_all() {
    let cluster = new_cluster();
    cluster.sim.run(async {
        write(&cluster, 0).await;
        let mut watchers = join_all((0..2).map(|_| start(&cluster, WatchStart::Beginning))).await;
        cluster.put(0, cluster.mutate("0", [delete(0..1)])).await.unwrap();
        cluster.pause(5).await;
        watchers[1].poll(&cluster).await;
        for node in &cluster.nodes {
            node.store.purge(cluster.rows.id);
        }

        write(&cluster, 1).await;
        poll_all(&cluster, &mut watchers).await;
        for (watcher, resets) in watchers.iter_mut().zip([2, 1]) {
            watcher.request.wait = Duration::ZERO;
            assert_eq!((watcher.catch_up(&cluster).await, watcher.resets), (vec!["1".to_owned()], resets));
        }

        cluster.mark_down(0, &[1, 2]);
        for outcome in join_all(watchers.iter().map(|watcher| watcher.peek(&cluster))).await {
            assert_eq!(outcome.unwrap_err().code, ErrorCode::Unavailable);
        }
    });
}
