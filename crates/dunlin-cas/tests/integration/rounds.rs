//! The voters that a round calls and prefers, if the proposer is not the partition's first replica.

use crate::statement::CasCluster;
use crate::statement::NumberStatement::Insert;
use dunlin_testcluster::{RequestTestCluster, host};
use dunlin_testkit::network::LinkState;
use dunlin_types::{ConflictMode, MonoTime};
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
