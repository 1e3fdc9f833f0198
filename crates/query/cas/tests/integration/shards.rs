//! The shards of a counter in several data centres.

use crate::faults::interrupted;
use crate::statement::CasCluster;
use crate::statement::NumberStatement::{self, Clear, Increment};
use dunlin_cas::CasRequest;
use dunlin_ring::ReplicationOverride;
use dunlin_testcluster::{RequestTestCluster, member_in};
use dunlin_testkit::network::LinkState;
use dunlin_types::error::WriteApplied;
use dunlin_types::schema::Replication;
use dunlin_types::{Consistency, ErrorCode, SerialConsistency};
use std::sync::Arc;

/// Returns a statement at LOCAL_QUORUM.
fn local(cluster: &CasCluster, statement: NumberStatement) -> CasRequest {
    let (serial, consistency) = (SerialConsistency::LocalSerial, Consistency::LocalQuorum);
    CasRequest { serial, consistency, ..cluster.conditional(statement) }
}

#[test]
fn deletion_at_a_local_level_needs_every_data_centre() {
    for is_sloppy in [false, true] {
        let centers = ["a", "a", "b", "b", "b"];
        let cluster = CasCluster::with_counters(RequestTestCluster::over_centers(&centers, 2, is_sloppy));
        cluster.sim.run(async {
            cluster.cas(2, local(&cluster, Increment(0))).await.unwrap();
            let mut deletion = local(&cluster, Clear);
            deletion.shard_deletions = Some(deletion.statement.clone());
            cluster.cas(0, deletion.clone()).await.unwrap();
            assert!(cluster.partition_texts("p").await.is_empty());
            let remote = cluster.proposer_order::<4>().into_iter().find(|node| *node >= 2).unwrap();
            cluster.mark_down(0, &[remote]);
            let error = cluster.cas(0, deletion).await.unwrap_err();
            assert_eq!((error.code, error.applied), (ErrorCode::Unavailable, Some(WriteApplied::No)));
            cluster.cas(0, local(&cluster, Increment(0))).await.unwrap();
        });
    }
}

#[test]
fn retry_in_another_data_centre_finds_the_receipt() {
    let cluster = CasCluster::with_counters(RequestTestCluster::in_centers(&["a", "a", "b", "b"], 2));
    cluster.sim.run(async {
        for node in [0, 2] {
            let request = CasRequest { request_id: Some([1; 16]), ..local(&cluster, Increment(0)) };
            cluster.cas(node, request).await.unwrap();
            cluster.pause(10).await;
        }
        assert_eq!(cluster.paxos_total(|stats| &stats.duplicates), 1);
    });
}

#[test]
fn retry_finishes_an_attempt_from_before_a_second_data_centre_was_added() {
    let centers = ["a", "a", "a", "b"];
    let members = Vec::from_iter((0..4).map(|node| member_in(centers[node], node)));
    let one = Replication::NetworkTopology([("a".to_owned(), 3)].into());
    let cluster = CasCluster::with_counters(RequestTestCluster::build(members.clone(), 4, one, false));
    let replication = Replication::NetworkTopology([("a".to_owned(), 3), ("b".to_owned(), 1)].into());
    let mut next = cluster.layout.next(3, members, Vec::new());
    next.altered.insert("ks".into(), ReplicationOverride { id: 0, replication });
    let next = Arc::new(next);
    cluster.sim.run(async {
        let [first, second] = cluster.proposer_order();
        let request = CasRequest { request_id: Some([1; 16]), ..local(&cluster, Increment(0)) };
        interrupted(&cluster, request.clone(), 3).await;
        cluster.link(first, LinkState::Unreachable);
        for node in 0..4 {
            cluster.set_layouts(node, &[&cluster.layout, &next], 2);
        }
        cluster.cas(second, request).await.unwrap();
        assert_eq!(cluster.paxos_total(|stats| &stats.duplicates), 1);
    });
}
