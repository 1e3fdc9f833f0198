//! The voters that a round calls and prefers, and what ends it early.

use crate::statement::CasCluster;
use crate::statement::NumberStatement::Insert;
use dunlin_cas::CasRequest;
use dunlin_peers::message::ReplicaRequest;
use dunlin_peers::message::paxos::PaxosAction;
use dunlin_testcluster::{RequestTestCluster, host, key, member};
use dunlin_testkit::network::LinkState;
use dunlin_types::{ConflictMode, Consistency, Micros, MonoTime, SerialConsistency};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// Returns five replicas in the order of preference. The second, whose fsync takes 10 ms, sees the first as down.
fn without_first() -> (CasCluster, [usize; 5]) {
    let cluster = CasCluster::new(RequestTestCluster::new(5, 5), ConflictMode::LastWriteWins);
    let order: [usize; 5] = cluster.proposer_order();
    cluster.mark_down(order[1], &[order[0]]);
    cluster.nodes[order[1]].store.sync_ms.store(10, SeqCst);
    (cluster, order)
}

#[test]
fn voter_that_is_down_gets_no_request() {
    let (cluster, [down, proposer, ..]) = without_first();
    cluster.sim.run(async {
        cluster.decide(proposer, Insert(0)).await;
        cluster.pause(100).await;
    });
    assert!(cluster.net.calls.lock().unwrap().iter().all(|(to, _)| *to != cluster.nodes[down].address));
}

#[test]
fn only_the_voters_that_complete_a_quorum_with_the_proposer_are_preferred() {
    let (cluster, [_, proposer, others @ ..]) = without_first();
    // All of them respond before the proposer's own vote is durable.
    for (node, ms) in others.into_iter().zip(2..) {
        cluster.link(node, LinkState::Slow(ms));
    }
    cluster.sim.run(cluster.decide(proposer, Insert(0)));
    let view = cluster.nodes[proposer].views.load();
    let is_preferred = |node| view.peers[&host(node)].health.last_early_vote() != MonoTime::default();
    assert_eq!(others.map(is_preferred), [true, true, false]);
}

#[test]
fn round_ends_as_soon_as_the_proposers_own_vote_fails() {
    let (cluster, [_, proposer, ..]) = without_first();
    let lose_data = async {
        cluster.pause(5).await;
        cluster.nodes[proposer].store.needs_resync.store(true, SeqCst);
    };
    cluster.sim.run(futures::future::join(cluster.decide(proposer, Insert(0)), lose_data));
    assert!(cluster.sim.now_ms() < 100, "the next proposer was asked only after {} ms", cluster.sim.now_ms());
}

/// Returns the node and the round of each request for a promise.
fn prepares(cluster: &CasCluster) -> Vec<(usize, u64)> {
    let calls = cluster.net.calls.lock().unwrap();
    let prepares = calls.iter().filter_map(|(to, sent)| {
        let ReplicaRequest::Paxos(request) = &sent.request else { return None };
        let PaxosAction::Prepare(ballot) = request.action else { return None };
        Some((cluster.node_at(*to)?, ballot.round))
    });
    prepares.collect()
}

#[test]
fn ballot_that_the_proposer_itself_rejects_is_not_sent() {
    let (cluster, [_, proposer, ..]) = without_first();
    let promised = Micros(cluster.wall().0 + 10_000_000);
    cluster.sim.run(async {
        cluster.promise_everywhere(promised).await;
        cluster.decide(proposer, Insert(0)).await;
    });
    assert!(prepares(&cluster).iter().map(|(_, round)| *round).min() > Some(promised.0));
}

#[test]
fn round_is_repeated_if_the_layout_changes_after_the_proposers_own_vote() {
    for round in 0..3 {
        let cluster = CasCluster::new(RequestTestCluster::with_joiners(2, 4, 2), ConflictMode::LastWriteWins);
        let [proposer, other] = cluster.proposer_order();
        cluster.nodes[other].store.sync_ms.store(10, SeqCst);
        let change_layout = async {
            // The round is waiting for the other voter, which does not learn of the layout.
            cluster.pause(10 * round + 5).await;
            let next = Arc::new(cluster.layout.next(3, (2..4).map(member).collect(), Vec::new()));
            for node in [proposer, 2, 3] {
                cluster.set_layouts(node, &[&cluster.layout, &next], 2);
            }
            cluster.pause(20).await;
            cluster.set_layouts(other, &[&cluster.layout, &next], 2);
        };
        let decide = async {
            cluster.decide(proposer, Insert(0)).await;
            assert!(prepares(&cluster).iter().any(|(node, _)| *node == 3), "round {round}");
        };
        cluster.sim.run(futures::future::join(decide, change_layout));
    }
}

#[test]
fn busy_proposer_takes_no_spare_voter_from_another_data_centre() {
    let centers = RequestTestCluster::in_centers(&["a", "a", "a", "b", "b", "b"], 3);
    let cluster = CasCluster::new(centers, ConflictMode::LastWriteWins);
    for node in &cluster.nodes {
        node.store.sync_ms.store(40, SeqCst);
    }
    let insert = |number: u32| {
        let (serial, consistency) = (SerialConsistency::LocalSerial, Consistency::LocalQuorum);
        let partition = key(&number.to_string());
        cluster.cas(0, CasRequest { partition, serial, consistency, ..cluster.conditional(Insert(0)) })
    };
    cluster.sim.run(futures::future::try_join_all((0..30).map(insert))).unwrap();
    assert_eq!(prepares(&cluster).iter().map(|(node, _)| *node).max(), Some(2));
}
