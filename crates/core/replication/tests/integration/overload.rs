//! Tests of writes that replicas reject because their stores are overloaded.

use dunlin_replication::coordinator::PutRequest;
use dunlin_testcluster::{RequestTestCluster, key};
use dunlin_testkit::network::LinkState;
use dunlin_types::error::WriteApplied;
use dunlin_types::{ClusterError, Consistency, ErrorCode, TableDef};
use std::sync::Arc;
use std::sync::atomic::Ordering;

fn overload(cluster: &RequestTestCluster, nodes: &[usize]) {
    for node in nodes {
        cluster.nodes[*node].store.overloaded.store(true, Ordering::SeqCst);
    }
}

async fn fail(cluster: &RequestTestCluster, node: usize, table: &Arc<TableDef>) -> Box<ClusterError> {
    let write = PutRequest { table: table.clone(), ..cluster.write(&key("k"), "v", Consistency::Quorum) };
    cluster.put(node, write).await.unwrap_err()
}

#[test]
fn a_write_that_every_live_replica_rejects_is_applied_nowhere() {
    for (nodes, factor, down) in [(1, 1, None), (4, 3, None), (3, 3, Some(2))] {
        let cluster = RequestTestCluster::new(nodes, factor);
        let up: Vec<usize> = (0..nodes).filter(|node| Some(*node) != down).collect();
        overload(&cluster, &up);
        for node in &up {
            cluster.mark_down(*node, down.as_slice());
        }
        cluster.sim.run(async {
            for (node, table) in
                up.iter().flat_map(|node| [(*node, &cluster.latest), (*node, &cluster.siblings)])
            {
                let error = fail(&cluster, node, table).await;
                assert_eq!(
                    (error.code, error.applied),
                    (ErrorCode::Overloaded, Some(WriteApplied::No)),
                    "{error:?}"
                );
                assert!(error.retry_after_ms > Some(0), "{error:?}");
            }
            cluster.pause(1_000).await;
        });
        assert!(
            cluster.nodes.iter().all(|node| node.hints.count() == 0 && node.store.peek(&key("k")).is_none())
        );
    }
}

#[test]
fn write_that_one_replica_may_have_applied_has_an_unknown_outcome() {
    for link in [LinkState::Up, LinkState::ResponseLost] {
        let cluster = RequestTestCluster::new(3, 3);
        overload(&cluster, &[0, 1]);
        cluster.link(2, link);
        cluster.sim.run(async {
            assert_eq!(
                fail(&cluster, 0, &cluster.latest).await.applied,
                Some(WriteApplied::Maybe),
                "{link:?}"
            );
            assert_eq!(
                fail(&cluster, 2, &cluster.siblings).await.applied,
                Some(WriteApplied::Maybe),
                "{link:?}"
            );
        });
    }
}
