//! The shards of a counter in several data centres.

use crate::statement::CasCluster;
use crate::statement::NumberStatement::{self, Clear, Increment};
use dunlin_cas::CasRequest;
use dunlin_testcluster::RequestTestCluster;
use dunlin_types::error::WriteApplied;
use dunlin_types::{Consistency, ErrorCode, SerialConsistency};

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
