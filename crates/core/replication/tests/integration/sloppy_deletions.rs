//! Tests of deletions without a context, between the return of the owners and the handoff.

use crate::hints::start_delivery;
use crate::sloppy::{announce_hints, hand_off, take_down};
use crate::sloppy_reads::{OWNERS, wide_cluster};
use dunlin_peers::node::handed_off::HandoffReport;
use dunlin_replication::coordinator::PutRequest;
use dunlin_testcluster::wide_table::{delete, set, suffix};
use dunlin_testcluster::{EditWrite, RequestTestCluster, host};
use dunlin_testkit::network::LinkState;
use dunlin_types::Consistency::{self, All, Any, EachQuorum, One, Quorum};
use dunlin_types::error::WriteApplied;
use dunlin_types::mutation::ChangeKind;
use dunlin_types::{ClusterError, ConflictMode, ErrorCode};
use std::time::Duration;

/// Six nodes with an undelivered row, and a deletion of it.
struct Scenario {
    cluster: RequestTestCluster,
    partition: String,
    deletion: PutRequest,
    is_logged: bool,
}

impl Scenario {
    /// Returns a scenario for each kind of deletion. The row was written at QUORUM while some nodes were `down`.
    fn all(down: &[usize], level: Consistency) -> impl Iterator<Item = Scenario> {
        let of_row = || ChangeKind::DeleteRow { row: suffix(1) }.into();
        [(of_row(), false), (of_row(), true), (delete(0..5), false)].into_iter().map(
            move |(change, is_logged)| {
                let (cluster, partition) = wide_cluster(ConflictMode::Siblings);
                take_down(&cluster, down);
                cluster.sim.run(cluster.put(3, cluster.mutate(&partition, [set(1, 1, "v")]))).unwrap();
                cluster.sim.run(cluster.pause(100));
                take_down(&cluster, &[]);

                let deletion = cluster.mutate(&partition, [change]);
                let deletion = PutRequest { consistency: level, timeout: Duration::from_secs(6), ..deletion };
                Scenario { cluster, partition, deletion, is_logged }
            },
        )
    }

    fn delete(&self) -> Result<(), Box<ClusterError>> {
        let Scenario { cluster, deletion, .. } = self;
        let coordinator = &cluster.nodes[0].coordinator;
        if self.is_logged {
            cluster
                .sim
                .run(coordinator.put_logged(std::slice::from_ref(deletion)))
                .map_err(|failed| failed.error)?;
        } else {
            cluster.sim.run(coordinator.put(deletion))?;
        }
        Ok(())
    }

    fn assert_deletes(&self) {
        self.delete().unwrap();
        let Scenario { cluster, partition, .. } = self;
        cluster.sim.run(hand_off(cluster));
        assert!(cluster.sim.run(cluster.partition_texts(partition)).is_empty(), "{:?}", self.deletion);
    }
}

#[test]
fn deletion_finds_hints_that_gossip_has_not_announced() {
    for level in [Any, One, Quorum, All] {
        for scenario in Scenario::all(&OWNERS, level) {
            scenario.assert_deletes();
        }
    }
}

#[test]
fn deletion_waits_for_slow_holders_even_if_they_deliver_meanwhile() {
    for delivers in [false, true] {
        for scenario in Scenario::all(&OWNERS, Quorum) {
            announce_hints(&scenario.cluster);
            for holder in 3..6 {
                scenario.cluster.link(holder, LinkState::Slow(800));
                if delivers {
                    start_delivery(&scenario.cluster, holder);
                }
            }
            scenario.assert_deletes();
        }
    }
}

#[test]
fn deletion_reads_another_owner_in_place_of_a_silent_holder() {
    for lagging in [1, 2] {
        for scenario in Scenario::all(&[0, lagging, 4, 5], Quorum) {
            announce_hints(&scenario.cluster);
            scenario.cluster.link(3, LinkState::RequestLost);
            scenario.assert_deletes();
        }
    }
}

#[test]
fn deletion_is_refused_if_all_copies_may_be_unreachable_unless_it_is_strict() {
    for (down, copies) in [([0, 1, 2, 5], [3, 4]), ([0, 1, 4, 5], [2, 3])] {
        for mut scenario in Scenario::all(&down, Quorum) {
            announce_hints(&scenario.cluster);
            take_down(&scenario.cluster, &copies[..1]);
            scenario.cluster.link(copies[1], LinkState::RequestLost);

            let error = scenario.delete().unwrap_err();
            assert_eq!((error.code, error.applied), (ErrorCode::Unavailable, Some(WriteApplied::No)));
            scenario.deletion.is_strict = true;
            scenario.delete().unwrap();
        }
    }
}

#[test]
fn deletion_counts_no_fallback_for_a_silent_owner_if_a_holder_is_silent_too() {
    for scenario in Scenario::all(&[0, 1, 4, 5], Quorum) {
        announce_hints(&scenario.cluster);
        for copy in [2, 3] {
            scenario.cluster.link(copy, LinkState::RequestLost);
        }
        assert_eq!(scenario.delete().unwrap_err().applied, Some(WriteApplied::No));
    }
}

#[test]
fn deletion_does_not_need_nodes_that_have_reported_no_hints() {
    for scenario in Scenario::all(&[], Quorum) {
        announce_hints(&scenario.cluster);
        for node in 3..6 {
            scenario.cluster.link(node, LinkState::RequestLost);
        }
        scenario.assert_deletes();
    }
}

#[test]
fn deletion_waits_briefly_for_a_slow_holder_that_it_does_not_need() {
    for scenario in Scenario::all(&OWNERS, Quorum).filter(|scenario| !scenario.is_logged) {
        let cluster = &scenario.cluster;
        announce_hints(cluster);
        cluster.link(3, LinkState::RequestLost);
        cluster.nodes[0].core.record_slow(&cluster.nodes[0].views.load(), host(3));

        let started = cluster.wall();
        scenario.delete().unwrap();
        assert!(cluster.wall() < started.after(Duration::from_millis(400)));
    }
}

#[test]
fn deletion_at_each_quorum_tolerates_a_dead_holder_in_each_data_center() {
    let cluster = RequestTestCluster::over_centers(&["a", "a", "a", "a", "b", "b", "b", "b"], 3, true);
    let key = cluster.key_owned_by(0);
    let mut request = cluster.write(&key, "v", All);
    cluster.sim.run(cluster.put(0, request.clone())).unwrap();

    let others: Vec<usize> = (0..8).filter(|node| cluster.stored_values(*node, &key).is_empty()).collect();
    assert_eq!(others.len(), 2);
    let report = HandoffReport { counted: 1, ..Default::default() };
    for node in &cluster.nodes {
        node.core.node.handoff.set(others.iter().map(|other| (host(*other), report)).collect());
    }
    take_down(&cluster, &others);

    request.change().kind = ChangeKind::DeleteRow { row: Default::default() };
    cluster.sim.run(cluster.put(0, PutRequest { consistency: EachQuorum, ..request })).unwrap();
}
