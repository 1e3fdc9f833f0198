//! Tests of the memory that rounds reserve for large records (invariant E7).

use crate::watcher::{TestWatcher, WatchCluster};
use dunlin_peers::load::record_memory::{KeptRecords, RecordMemory};
use dunlin_testcluster::RequestTestCluster;
use dunlin_testcluster::wide_table::set;
use dunlin_testkit::network::LinkState;
use dunlin_types::ErrorCode;
use dunlin_types::schema::ConflictMode::LastWriteWins;
use dunlin_watch::WatchStart;
use futures::future::{join, join_all};
use std::sync::atomic::Ordering;
use std::time::Duration;

const VALUE_BYTES: usize = 1 << 20;

/// Returns a cluster with one large row.
fn new_cluster() -> WatchCluster {
    let cluster = WatchCluster::new(RequestTestCluster::wide(LastWriteWins));
    cluster.sim.run(async {
        cluster.put(0, cluster.mutate("large", [set(0, 1, &"x".repeat(VALUE_BYTES))])).await.unwrap();
        cluster.pause(100).await;
    });
    cluster
}

fn reserve(memory: &RecordMemory, bytes: usize) -> KeptRecords {
    let mut kept = KeptRecords::default();
    kept.bytes = bytes;
    assert!(memory.try_reserve(&mut kept), "no memory is reserved while no round reads");
    kept
}

/// Checks that polls through node 0 wait while `memories` are used up, and then succeed and release them.
async fn check_polls_wait(cluster: &WatchCluster, memories: &[&RecordMemory]) {
    let reserve_all = || Vec::from_iter(memories.iter().map(|memory| reserve(memory, usize::MAX)));
    let (others, started) = (reserve_all(), cluster.sim.now_ms());
    let poll = |_| async move {
        let mut watcher = TestWatcher::new(cluster, 10);
        watcher.poll(cluster).await;
        assert_eq!(watcher.texts()[0].len(), VALUE_BYTES);
        assert!(cluster.sim.now_ms() >= started + 100);
    };
    let release = async move {
        cluster.pause(100).await;
        drop(others);
    };
    join(join_all((0..4).map(poll)), release).await;
    cluster.pause(1_000).await;
    drop(reserve_all());
}

#[test]
fn round_keeps_no_large_record_without_memory() {
    let cluster = new_cluster();
    let memory = &cluster.nodes[0].core.node.read_memory;
    cluster.sim.run(async {
        check_polls_wait(&cluster, &[memory]).await;

        let _others = reserve(memory, usize::MAX);
        let mut watcher = TestWatcher::new(&cluster, 10);
        assert_eq!(watcher.peek(&cluster).await.unwrap_err().code, ErrorCode::Overloaded);
        watcher.request.since = WatchStart::Now;
        watcher.catch_up(&cluster).await;
        cluster.fill(0..1).await;
        assert_eq!(watcher.catch_up(&cluster).await, ["0"]);
    });
}

#[test]
fn replica_sends_no_large_page_without_memory() {
    let cluster = new_cluster();
    let memories = [1, 2].map(|node| &cluster.nodes[node].core.node.response_memory);
    cluster.sim.run(check_polls_wait(&cluster, &memories));
}

#[test]
fn round_that_has_waited_for_memory_has_enough_for_all_replicas() {
    let cluster = new_cluster();
    let core = &cluster.nodes[0].core;
    let _others = reserve(&core.node.read_memory, core.node.config.record_memory_bytes - 7 * VALUE_BYTES / 2);
    let watchers = Vec::from_iter((0..20).map(|_| TestWatcher::new(&cluster, 10)));
    for page in cluster.sim.run(join_all(watchers.iter().map(|watcher| watcher.peek(&cluster)))) {
        assert_eq!(page.unwrap().events.len(), 2);
    }
    let rounds = cluster.watches[0].stats.rounds.load(Ordering::Relaxed);
    assert!((21..=40).contains(&rounds), "{rounds}");
}

/// If all of them read at once, the pages that are dropped would leave no time for those that are kept.
#[test]
fn no_further_round_reads_in_place_of_one_that_waits_for_memory() {
    let cluster = new_cluster();
    let _others = reserve(&cluster.nodes[0].core.node.read_memory, usize::MAX);
    let watchers = Vec::from_iter((0..100).map(|_| TestWatcher::new(&cluster, 10)));
    let check = async {
        cluster.pause(1_000).await;
        assert_eq!(cluster.watches[0].stats.rounds.load(Ordering::Relaxed), 32);
    };
    cluster.sim.run(join(join_all(watchers.iter().map(|watcher| watcher.peek(&cluster))), check));
}

#[test]
fn idle_poll_waits_for_memory_for_the_page_of_a_slow_replica() {
    let cluster = new_cluster();
    cluster.sim.run(async {
        let mut watcher = TestWatcher::new(&cluster, 10);
        watcher.catch_up(&cluster).await;
        // Only the third replica has the change.
        for node in [0, 1] {
            cluster.link(node, LinkState::Unreachable);
        }
        drop(cluster.put(2, cluster.mutate("late", [set(0, 1, &"y".repeat(VALUE_BYTES))])).await);
        for node in [0, 1] {
            cluster.link(node, LinkState::Up);
        }
        cluster.link(2, LinkState::Slow(100));
        watcher.request.wait = Duration::from_secs(5);
        let (others, started) =
            (reserve(&cluster.nodes[0].core.node.read_memory, usize::MAX), cluster.sim.now_ms());
        let release = async {
            cluster.pause(400).await;
            drop(others);
        };
        let poll = async {
            watcher.poll(&cluster).await;
            assert!((400..2_000).contains(&(cluster.sim.now_ms() - started)));
        };
        join(poll, release).await;
        assert_eq!(watcher.texts().len(), 2);
    });
}
