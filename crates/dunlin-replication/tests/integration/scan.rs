//! Scan tests: ordering, paging, and merging of replicas that differ.

use dunlin_replication::coordinator::ScanRequest;
use dunlin_replication::message::scan::ScanBatch;
use dunlin_testcluster::{RequestTestCluster, key};
use dunlin_testkit::network::LinkState;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{ClusterError, Consistency, ErrorCode, Key, ReplicaOutcome, Token, TokenRange};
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

#[test]
fn every_key_is_returned_once_for_any_page_size() {
    let cluster = RequestTestCluster::new(5, 3);
    cluster.sim.run(async {
        let mut expected: Vec<Key> = (0..100).map(|i| key(&format!("k{i}"))).collect();
        for key in &expected {
            cluster.put(0, cluster.write(key, "v", Consistency::All)).await.unwrap();
        }
        expected.sort_by_key(|key| cluster.layout.token(&dunlin_testcluster::text_table(), key));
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
        for i in 0..20 {
            cluster.put(0, cluster.write(&key(&format!("k{i}")), "v", Consistency::All)).await.unwrap();
        }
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
