//! Tests of the memory for large records that wait for another node.

use dunlin_peers::load::record_memory::{KeptRecords, RecordMemory};
use dunlin_replication::coordinator::ScanRequest;
use dunlin_testcluster::{RequestTestCluster, key};
use dunlin_types::{Consistency, ErrorCode, Key, TokenRange};
use futures::future::{join, join_all};
use std::sync::Arc;
use std::time::Duration;

const VALUE_BYTES: usize = 100_000;

fn reserve_all(memory: &RecordMemory) -> KeptRecords {
    let mut kept = KeptRecords::default();
    kept.bytes = usize::MAX;
    assert!(memory.try_reserve(&mut kept), "no memory is reserved while no read runs");
    kept
}

async fn store(cluster: &RequestTestCluster, key: &Key, bytes: usize) {
    cluster.put(0, cluster.blind_write(key, &"x".repeat(bytes), Consistency::All)).await.unwrap();
}

/// Checks that reads through node 0 wait while `memory` is used up, and then succeed and release it.
async fn check_reads_wait(cluster: &RequestTestCluster, key: &Key, memory: &RecordMemory) {
    let (others, started) = (reserve_all(memory), cluster.sim.now_ms());
    let read = |_| async move {
        assert_eq!(cluster.values(0, key, Consistency::All).await[0].len(), VALUE_BYTES);
        assert!(cluster.sim.now_ms() >= started + 100);
    };
    let release = async move {
        cluster.pause(100).await;
        drop(others);
    };
    join(join_all((0..4).map(read)), release).await;
    cluster.pause(1_000).await;
    drop(reserve_all(memory));
}

#[test]
fn coordinator_keeps_no_large_record_waiting_without_memory() {
    let cluster = RequestTestCluster::new(3, 3);
    let (large, small, node) = (key("large"), key("small"), &cluster.nodes[0]);
    cluster.sim.run(async {
        store(&cluster, &large, VALUE_BYTES).await;
        store(&cluster, &small, 1).await;
        check_reads_wait(&cluster, &large, &node.core.node.read_memory).await;

        let _others = reserve_all(&node.core.node.read_memory);
        assert_eq!(cluster.values(0, &small, Consistency::All).await, ["x"]);
        let error = cluster.get(0, cluster.read(&large, Consistency::All)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Overloaded, "{error:?}");
        let scan = ScanRequest {
            table: Arc::clone(&cluster.siblings),
            range: TokenRange::ALL,
            after: None,
            limit: 10,
            filter: None,
            consistency: Consistency::All,
            timeout: Duration::from_millis(500),
        };
        assert_eq!(node.coordinator.scan(scan).await.unwrap_err().code, ErrorCode::Overloaded);
    });
}

#[test]
fn replica_sends_no_large_response_without_memory() {
    let cluster = RequestTestCluster::new(2, 1);
    let large = cluster.key_at(&cluster.layout, 1, &[1]);
    cluster.sim.run(async {
        store(&cluster, &large, VALUE_BYTES).await;
        check_reads_wait(&cluster, &large, &cluster.nodes[1].core.node.response_memory).await;
    });
}
