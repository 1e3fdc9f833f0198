//! Scan tests: ordering, paging, and merging of replicas that differ.

use dunlin_peers::message::ReplicaRequest;
use dunlin_peers::message::scan::ScanBatch;
use dunlin_replication::coordinator::ScanRequest;
use dunlin_testcluster::{RequestTestCluster, host, key, member, text_table};
use dunlin_testkit::network::LinkState;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::schema::Replication;
use dunlin_types::{ClusterError, Consistency, ErrorCode, Key, ReplicaOutcome, Token, TokenRange};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub async fn scan(
    cluster: &RequestTestCluster,
    node: usize,
    level: Consistency,
    after: Option<(Token, Key)>,
    limit: u32,
) -> Result<ScanBatch, Box<ClusterError>> {
    let request = ScanRequest {
        table: Arc::clone(&cluster.siblings),
        range: TokenRange::ALL,
        after,
        limit,
        filter: None,
        consistency: level,
        timeout: Duration::from_secs(2),
    };
    let page: BoxFuture<'_, _> = Box::pin(cluster.nodes[node].coordinator.scan(request));
    page.await
}

pub async fn scan_all(cluster: &RequestTestCluster, node: usize, level: Consistency, limit: u32) -> Vec<Key> {
    let mut after = None;
    let mut keys = Vec::new();
    loop {
        let page = scan(cluster, node, level, after, limit).await.unwrap();
        assert!(page.examined <= 4 * limit, "each of three replicas may add a page to one that is not full");
        assert!(page.entries.is_sorted_by(|a, b| (a.token, &a.key) < (b.token, &b.key)));
        after = page.last;
        keys.extend(page.entries.into_iter().map(|e| e.key));
        if !page.more {
            return keys;
        }
        assert!(after.is_some(), "a page that is not the last says where it ended");
    }
}

/// Writes `count` keys to all their replicas, and returns them in token order.
async fn fill(cluster: &RequestTestCluster, count: usize) -> Vec<Key> {
    let mut keys = Vec::from_iter((0..count).map(|i| key(&format!("k{i}"))));
    for key in &keys {
        cluster.put(0, cluster.write(key, "v", Consistency::All)).await.unwrap();
    }
    keys.sort_by_key(|key| cluster.layout.token(&text_table(), key));
    keys
}

/// Returns the node of each call for a step since the last use of this function, and the number of calls for merges.
fn take_calls(cluster: &RequestTestCluster) -> (Vec<SocketAddr>, usize) {
    let calls = std::mem::take(&mut *cluster.net.calls.lock().unwrap());
    let steps = calls.iter().filter(|(_, call)| matches!(call.request, ReplicaRequest::ScanStep(_)));
    let merges = calls.iter().filter(|(_, call)| matches!(call.request, ReplicaRequest::Scan(_)));
    (steps.map(|(to, _)| *to).collect(), merges.count())
}

#[test]
fn small_table_takes_one_round_trip_with_at_most_one_call_to_each_node() {
    let cluster = RequestTestCluster::new(12, 3);
    cluster.sim.run(async {
        let keys = fill(&cluster, 1).await;
        for level in [Consistency::One, Consistency::Quorum, Consistency::All] {
            for node in 0..12 {
                let started = cluster.sim.now_ms();
                assert_eq!(scan_all(&cluster, node, level, 5000).await, keys);
                assert!(cluster.sim.now_ms() - started < 4, "{level}: a second round trip ends after 4 ms");
                let (steps, merges) = take_calls(&cluster);
                assert_eq!((BTreeSet::from_iter(&steps).len(), merges), (steps.len(), 0), "{level}");
                assert!(!steps.is_empty());
            }
        }
    });
}

#[test]
fn large_step_is_spread_over_all_nodes() {
    let cluster = RequestTestCluster::new(6, 3);
    cluster.sim.run(async {
        let keys = fill(&cluster, 50).await;
        let mut called = Vec::new();
        for limit in [60_000, 5000] {
            assert_eq!(scan_all(&cluster, 0, Consistency::One, limit).await, keys);
            called.push(take_calls(&cluster).0.len());
        }
        assert!(called[0] == 5 && called[1] < 5, "other nodes that were called: {called:?}");
    });
}

#[test]
fn first_row_of_a_dense_table_is_read_from_one_set_of_replicas() {
    let cluster = RequestTestCluster::new(8, 2);
    cluster.sim.run(async {
        let keys = fill(&cluster, 400).await;
        for node in 0..8 {
            let batch = scan(&cluster, node, Consistency::All, None, 1).await.unwrap();
            assert_eq!((&batch.entries[0].key, batch.examined, batch.more), (&keys[0], 1, true));
            assert!(take_calls(&cluster).0.len() <= 2);
        }
    });
}

#[test]
fn coordinator_without_records_reads_a_dense_table_completely() {
    let cluster = RequestTestCluster::with_joiners(5, 6, 3);
    cluster.sim.run(async {
        let mut keys = Vec::from_iter((0..100).map(|i| key(&format!("k{i}"))));
        for key in &keys {
            let token = cluster.layout.token(&text_table(), key);
            let writer = (1..5)
                .find(|node| cluster.layout.replicas(token, &Replication::Simple(3)).contains(&host(*node)));
            cluster.mark_down(writer.unwrap(), &[0]);
            cluster.put(writer.unwrap(), cluster.write(key, "v", Consistency::Quorum)).await.unwrap();
        }
        keys.sort_by_key(|key| cluster.layout.token(&text_table(), key));
        // Node 0 has missed every write and takes the table for empty. Node 5 owns no token.
        for (node, limit) in [(0, 10), (5, 10), (5, 1000)] {
            assert_eq!(scan_all(&cluster, node, Consistency::Quorum, limit).await, keys, "node {node}");
        }
    });
}

#[test]
fn joining_coordinator_does_not_take_a_table_for_small() {
    let cluster = RequestTestCluster::with_joiners(3, 4, 3);
    let next = Arc::new(cluster.layout.next(3, (0..4).map(member).collect(), Vec::new()));
    cluster.sim.run(async {
        let keys = fill(&cluster, 200).await;
        for node in 0..4 {
            cluster.set_layouts(node, &[&cluster.layout, &next], 2);
        }
        let batch = scan(&cluster, 3, Consistency::One, None, 1).await.unwrap();
        assert_eq!(batch.entries[0].key, keys[0]);
    });
    let calls = cluster.net.calls.lock().unwrap();
    let parts = calls.iter().filter_map(|(_, call)| match &call.request {
        ReplicaRequest::ScanStep(step) => Some(step.parts.len()),
        _ => None,
    });
    assert_eq!(Vec::from_iter(parts), [1]);
}

#[test]
fn only_the_part_that_differs_is_merged() {
    let cluster = RequestTestCluster::new(6, 3);
    cluster.sim.run(async {
        let mut keys = fill(&cluster, 30).await;
        let missed = (30..1000).map(|i| key(&format!("k{i}"))).find(|key| {
            let replicas =
                cluster.layout.replicas(cluster.layout.token(&text_table(), key), &Replication::Simple(3));
            replicas.contains(&host(0))
        });
        let missed = missed.unwrap();
        cluster.mark_down(0, &[1, 2, 3, 4, 5]);
        cluster.put(0, cluster.blind_write(&missed, "v", Consistency::One)).await.unwrap();
        cluster.mark_down(0, &[]);
        keys.push(missed);
        keys.sort_by_key(|key| cluster.layout.token(&text_table(), key));
        for merges in [2, 0] {
            assert_eq!(scan_all(&cluster, 0, Consistency::All, 1000).await, keys);
            assert_eq!(take_calls(&cluster).1, merges);
        }
    });
}

#[test]
fn unavailable_tokens_fail_only_a_scan_that_reaches_them() {
    let cluster = RequestTestCluster::new(4, 1);
    cluster.sim.run(async {
        let owner = |token| cluster.layout.replicas(token, &Replication::Simple(1))[0];
        let mut keys = (0..10_000).map(|i| key(&format!("k{i}")));
        let first = keys.find(|key| cluster.layout.token(&text_table(), key) < Token(u64::MAX / 16)).unwrap();
        cluster.put(0, cluster.write(&first, "v", Consistency::One)).await.unwrap();
        let down = (1..4).find(|node| host(*node) != owner(Token(0))).unwrap();
        cluster.mark_down(0, &[down]);
        let batch = scan(&cluster, 0, Consistency::One, None, 1).await.unwrap();
        assert_eq!((&batch.entries[0].key, batch.more), (&first, true));
        let error = scan(&cluster, 0, Consistency::One, batch.last, 1).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Unavailable);
    });
}

#[test]
fn every_key_is_returned_once_for_any_page_size() {
    let cluster = RequestTestCluster::new(5, 3);
    cluster.sim.run(async {
        let expected = fill(&cluster, 100).await;
        for limit in [1, 7, 100, 1000] {
            for level in [Consistency::One, Consistency::Quorum, Consistency::All] {
                assert_eq!(scan_all(&cluster, 1, level, limit).await, expected, "{level}, {limit} a page");
            }
        }
    });
    let empty = RequestTestCluster::new(3, 3);
    empty.sim.run(async {
        assert!(scan_all(&empty, 0, Consistency::Quorum, 10).await.is_empty());
    });
}

#[test]
fn replicas_that_differ_are_merged_and_repaired() {
    [1, 4, 50].into_iter().for_each(scan_disjoint_replicas);
}

fn scan_disjoint_replicas(limit: u32) {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        for i in 0..30 {
            let node = i % 3;
            cluster.mark_down(node, &[(node + 1) % 3, (node + 2) % 3]);
            cluster.put(node, cluster.write(&key(&format!("k{i}")), "v", Consistency::One)).await.unwrap();
            cluster.mark_down(node, &[]);
        }
        assert_eq!(scan_all(&cluster, 0, Consistency::All, limit).await.len(), 30);
        for node in 0..3 {
            assert_eq!(
                scan_all(&cluster, node, Consistency::One, limit).await.len(),
                30,
                "after read repair"
            );
        }
    });
}

#[test]
fn unreachable_replica_is_replaced_by_another() {
    let cluster = RequestTestCluster::new(4, 3);
    cluster.sim.run(async {
        fill(&cluster, 20).await;
        cluster.link(2, LinkState::RequestLost);
        assert_eq!(scan_all(&cluster, 0, Consistency::Quorum, 100).await.len(), 20);
        cluster.link(3, LinkState::Unreachable);
        let error = scan(&cluster, 0, Consistency::Quorum, None, 100).await.unwrap_err();
        assert!(matches!(error.code, ErrorCode::ReadTimeout | ErrorCode::ReadFailure));
        assert!(error.replicas.iter().any(|(_, outcome)| *outcome == ReplicaOutcome::Ok), "{error:?}");
        cluster.mark_down(0, &[2, 3]);
        let error = scan(&cluster, 0, Consistency::Quorum, None, 100).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Unavailable);
    });
}
