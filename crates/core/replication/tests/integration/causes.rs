//! Tests that an error has the code, the counts and the `applied` of its cause.

use crate::sloppy::{take_down, write};
use crate::sloppy_reads::{OWNERS, cluster_of, read_back};
use dunlin_testcluster::wide_table::MODES;
use dunlin_testcluster::{RequestTestCluster, key};
use dunlin_testkit::network::LinkState;
use dunlin_types::Consistency::{All, Any, Quorum};
use dunlin_types::error::WriteApplied;
use dunlin_types::{ClusterError, ErrorCode, ReplicaOutcome};
use std::sync::atomic::Ordering;

#[track_caller]
fn assert_refused(error: &ClusterError, code: ErrorCode) {
    assert_eq!((error.code, error.applied), (code, Some(WriteApplied::No)), "{error:?}");
}

#[test]
fn write_that_finds_every_disk_full_is_applied_nowhere() {
    for mode in MODES {
        for (cluster, level) in [
            (RequestTestCluster::new(4, 3), Quorum),
            (RequestTestCluster::sloppy(4, 3), Quorum),
            (RequestTestCluster::sloppy(4, 3), Any),
        ] {
            for node in &cluster.nodes {
                node.store.full.store(true, Ordering::SeqCst);
                node.hints.config.target_bytes_max.set(0);
            }
            cluster.sim.run(async {
                for node in 0..4 {
                    let error = cluster.put(node, write(&cluster, mode, &key("k"), "v", level)).await;
                    assert_refused(&error.unwrap_err(), ErrorCode::DiskFull);
                }
            });
        }
    }
}

#[test]
fn full_fallback_replicas_are_reported_under_their_own_names() {
    for mode in MODES {
        let (cluster, key) = cluster_of(5);
        take_down(&cluster, &OWNERS);
        for node in &cluster.nodes {
            node.hints.config.target_bytes_max.set(0);
        }
        cluster.sim.run(async {
            let request = write(&cluster, mode, &key, "v", Quorum);
            let refusal = cluster.put(3, request.clone()).await.unwrap_err();
            assert_refused(&refusal, ErrorCode::Overloaded);

            for mut error in [refusal, read_back(&cluster, 3, &request).await.unwrap_err()] {
                assert_eq!(error.code, ErrorCode::Overloaded, "{error:?}");
                error.replicas.sort_by(|a, b| a.0.cmp(&b.0));
                let listed =
                    error.replicas.iter().map(|(name, outcome)| format!("{name}:{}", outcome.name()));
                assert_eq!(
                    Vec::from_iter(listed).join(" "),
                    "n0:down n1:down n2:down n3:overloaded n4:overloaded"
                );
            }
        });
    }
}

#[test]
fn unavailable_counts_only_the_replicas_that_can_be_used() {
    let cluster = RequestTestCluster::new(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &OWNERS);
    for owner in OWNERS {
        cluster.link(owner, LinkState::Unreachable);
    }
    let error = cluster.sim.run(cluster.put(3, cluster.write(&key, "v", Quorum))).unwrap_err();
    assert_refused(&error, ErrorCode::Unavailable);
    assert_eq!((error.required, error.alive), (2, 0), "{error:?}");
    assert!(error.message.contains("only 0 are available"), "{error:?}");
}

#[test]
fn read_that_a_replica_has_made_impossible_is_no_timeout() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.link(1, LinkState::Unreachable);
    cluster.link(2, LinkState::Slow(100));
    let error = cluster.sim.run(cluster.get(0, cluster.read(&key("k"), All))).unwrap_err();
    assert_eq!(error.code, ErrorCode::ReadFailure, "{error:?}");
    assert!(error.replicas.contains(&("n1".to_owned(), ReplicaOutcome::Unreachable)), "{error:?}");
}
