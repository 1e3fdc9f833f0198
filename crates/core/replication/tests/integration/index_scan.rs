//! Tests of the calls of index queries. The test store lists every record as a candidate.

use dunlin_peers::message::scan::{ScanFilter, ScanSource};
use dunlin_replication::coordinator::IndexScanRequest;
use dunlin_testcluster::{RequestTestCluster, key, member, text_table};
use dunlin_testkit::network::LinkState;
use dunlin_types::filter::IndexPredicate;
use dunlin_types::schema::IndexId;
use dunlin_types::{Consistency, ErrorCode, Key, TokenRange};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Returns the keys of all steps that node 0 coordinates.
pub async fn lookup(
    cluster: &RequestTestCluster,
    consistency: Consistency,
    limit: u32,
) -> Result<Vec<Key>, ErrorCode> {
    let (mut keys, mut after) = (Vec::new(), None);
    let filter = ScanFilter {
        columns_digest: [0; 32],
        now: cluster.wall(),
        rows: None,
        conditions: Vec::new(),
        counts: false,
    };
    loop {
        let request = IndexScanRequest {
            table: Arc::clone(&cluster.siblings),
            source: ScanSource::Tokens { range: TokenRange::ALL, after },
            predicate: IndexPredicate { index: IndexId(1), column: 1, tests: Vec::new() },
            filter: Arc::new(filter.clone()),
            limit,
            consistency,
            timeout: Duration::from_secs(2),
        };
        let (batch, _) =
            cluster.nodes[0].coordinator.scan_index(&request).await.map_err(|error| error.code)?;
        keys.extend(batch.entries.into_iter().map(|entry| entry.key));
        after = batch.last;
        if !batch.more {
            return Ok(keys);
        }
    }
}

fn sorted_keys(cluster: &RequestTestCluster) -> Vec<Key> {
    let mut keys = Vec::from_iter((0..40).map(|i| key(&format!("k{i}"))));
    keys.sort_by_key(|key| cluster.layout.token(&text_table(), key));
    keys
}

async fn fill(cluster: &RequestTestCluster) -> Vec<Key> {
    let keys = sorted_keys(cluster);
    for key in &keys {
        cluster.put(0, cluster.write(key, "v", Consistency::All)).await.unwrap();
    }
    keys
}

#[test]
fn node_gets_one_request_for_all_its_ranges() {
    for (nodes, level, calls_max) in
        [(3, Consistency::One, 0), (3, Consistency::Quorum, 1), (6, Consistency::Quorum, 4)]
    {
        let cluster = RequestTestCluster::new(nodes, 3);
        cluster.sim.run(async {
            let keys = fill(&cluster).await;
            cluster.net.calls.lock().unwrap().clear();
            assert_eq!(lookup(&cluster, level, 1000).await.unwrap(), keys);
            let called = Vec::from_iter(cluster.net.calls.lock().unwrap().iter().map(|call| call.0));
            assert!(
                called.len() <= calls_max && BTreeSet::from_iter(&called).len() == called.len(),
                "{called:?}"
            );
            for limit in [1, 7] {
                assert_eq!(lookup(&cluster, level, limit).await.unwrap(), keys);
            }
        });
    }
}

#[test]
fn candidates_of_one_replica_are_read_from_the_others_and_repaired() {
    for limit in [1, 4, 50] {
        let cluster = RequestTestCluster::new(3, 3);
        cluster.sim.run(async {
            let keys = sorted_keys(&cluster);
            for (node, key) in (0..3).cycle().zip(&keys) {
                cluster.mark_down(node, &[(node + 1) % 3, (node + 2) % 3]);
                cluster.put(node, cluster.write(key, "v", Consistency::One)).await.unwrap();
                cluster.mark_down(node, &[]);
            }
            assert_eq!(lookup(&cluster, Consistency::All, limit).await.unwrap(), keys);
            assert!((0..3).all(|node| keys.iter().all(|key| cluster.stored_values(node, key) == ["v"])));
        });
    }
}

#[test]
fn ranges_of_a_slow_or_failed_node_go_to_other_replicas() {
    let cluster = RequestTestCluster::new(5, 3);
    cluster.sim.run(async {
        let keys = fill(&cluster).await;
        for fault in [LinkState::Unreachable, LinkState::RequestLost] {
            for node in 1..5 {
                cluster.link(node, fault);
                assert_eq!(lookup(&cluster, Consistency::Quorum, 10).await.unwrap(), keys);
                assert!(lookup(&cluster, Consistency::All, 10).await.is_err());
                cluster.link(node, LinkState::Up);
            }
        }
        cluster.mark_down(0, &[1, 2, 3]);
        assert_eq!(lookup(&cluster, Consistency::Quorum, 10).await, Err(ErrorCode::Unavailable));
    });
}

#[test]
fn level_is_met_in_every_active_layout_and_a_stale_coordinator_retries() {
    let cluster = RequestTestCluster::with_joiners(3, 4, 3);
    let next = Arc::new(cluster.layout.next(3, (0..4).map(member).collect(), Vec::new()));
    cluster.sim.run(async {
        let keys = fill(&cluster).await;
        for node in 0..4 {
            cluster.set_layouts(node, &[&cluster.layout, &next], 2);
        }
        assert_eq!(lookup(&cluster, Consistency::All, 10).await.unwrap(), keys);
        assert!(keys.iter().any(|key| cluster.stored_values(3, key) == ["v"]));
        for node in 1..4 {
            cluster.set_layouts(node, &[&next], 3);
        }
        assert!(lookup(&cluster, Consistency::Quorum, 10).await.is_err());
        let learn = async {
            cluster.pause(100).await;
            cluster.set_layouts(0, &[&next], 3);
        };
        assert_eq!(futures::join!(lookup(&cluster, Consistency::Quorum, 10), learn).0.unwrap(), keys);
    });
}
