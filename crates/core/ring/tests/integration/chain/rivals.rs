//! Rival candidates for the same layout version.

use crate::chain::cluster::ChainCluster;
use dunlin_ring::LayoutChain;

/// Returns a cluster whose three members have sync-acked the candidate that adds node `chosen` (3 or 4),
/// which has not seen that yet, and a chain with a rival candidate of the same version that adds the other
/// node. The rival has the higher digest for one of the two values of `chosen`.
fn rivals(chosen: usize) -> (ChainCluster, LayoutChain) {
    let mut cluster = ChainCluster::new(5, 3);
    let (all, other) = (cluster.live(), 7 - chosen);
    cluster.join(other);
    let mut rival = cluster.chains[other].clone();
    assert!(cluster.hosts[..3].iter().any(|host| rival.propose(*host, &all, &[])));
    cluster.join(chosen);
    for node in [chosen, 0, 1, 2, 0, 1, 2, chosen, 0, 1, 2, 0, 1] {
        cluster.exchange(node, 0);
        cluster.step(node, &all);
        cluster.exchange(node, 0);
    }
    (cluster, rival)
}

#[test]
fn sync_acked_candidate_keeps_receiving_writes_despite_a_rival() {
    for chosen in [3, 4] {
        let (mut cluster, rival) = rivals(chosen);
        let (me, chain) = (cluster.hosts[0], &mut cluster.chains[0]);
        let sync_acked = chain.newest().clone();
        chain.merge(&rival);
        chain.acknowledge(me);
        assert!(
            chain.watermarks(me).sync_ack_max == sync_acked.version
                && chain.write_layouts().contains(&sync_acked)
        );
    }
}

#[test]
fn commitment_blocks_rivals_and_orders_the_committed_candidate_first() {
    for chosen in [3, 4] {
        let (mut cluster, rival) = rivals(chosen);
        let (base, candidate) = (cluster.chains[0].completed().clone(), cluster.chains[0].newest().clone());
        for (node, layouts) in [(chosen, 3), (0, 2)] {
            cluster.exchange(chosen, 0);
            let (me, chain) = (cluster.hosts[node], &mut cluster.chains[node]);
            assert!(chain.advance(me));
            let mut chain = chain.clone();
            chain.merge(&rival);
            assert_eq!(chain.layouts_of(me)[..2], [base.clone(), candidate.clone()]);
            assert_eq!((chain.read_layout(me), chain.write_layouts().len()), (&candidate, layouts));
        }
    }
}

#[test]
fn node_not_required_by_a_candidate_does_not_acknowledge_it() {
    let (cluster, mut rival) = rivals(3);
    assert!(!rival.acknowledge(cluster.hosts[3]) && rival.acknowledge(cluster.hosts[4]));
}
