//! Properties of random histories: convergence, merge laws and encoding.

use crate::chain::cluster::{ChainCluster, decide};
use crate::ring::{keyspace, member};
use dunlin_ring::{LayoutChain, StagedChange};
use dunlin_types::schema::Replication;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Randomly generated action at one node.
#[derive(Clone, Debug)]
enum ChainAction {
    Stage(usize, usize, u8),
    Replicate(usize, u32),
    Abort(usize, usize),
    Step(usize, BTreeSet<usize>),
    Receive(usize, usize),
}

fn chain_action() -> impl Strategy<Value = ChainAction> {
    let node = 0..5usize;
    prop_oneof![
        1 => (node.clone(), node.clone(), 0..4u8).prop_map(|(a, b, c)| ChainAction::Stage(a, b, c)),
        1 => (node.clone(), 1..4u32).prop_map(|(a, copies)| ChainAction::Replicate(a, copies)),
        1 => (node.clone(), node.clone()).prop_map(|(a, b)| ChainAction::Abort(a, b)),
        4 => (node.clone(), prop::collection::btree_set(0..5usize, 0..5)).prop_map(|(a, l)| ChainAction::Step(a, l)),
        4 => (node.clone(), node).prop_map(|(a, b)| ChainAction::Receive(a, b)),
    ]
}

/// Returns a cluster of five nodes, three of them members, after running `history`.
fn after(history: &[ChainAction]) -> ChainCluster {
    let mut cluster = ChainCluster::new(5, 3);
    cluster.keyspaces = vec![keyspace(3)];
    for action in history {
        apply(&mut cluster, action);
    }
    cluster
}

fn apply(cluster: &mut ChainCluster, action: &ChainAction) {
    match action {
        ChainAction::Stage(at, host, kind) => {
            let change = match kind {
                0 => StagedChange::Join(member(*host as u64 + 1)),
                1 => StagedChange::Leave,
                2 => StagedChange::Remove,
                _ => StagedChange::Replace(member(*at as u64 + 1)),
            };
            let _ = cluster.chains[*at].stage(cluster.hosts[*at], cluster.hosts[*host], change);
        }
        ChainAction::Replicate(at, copies) => {
            let (by, wanted) = (cluster.hosts[*at], Replication::Simple(*copies));
            cluster.chains[*at].stage_keyspace(by, &keyspace(3), wanted);
        }
        ChainAction::Abort(at, host) => {
            let _ = cluster.chains[*at].abort(cluster.hosts[*host]);
        }
        ChainAction::Step(at, live) => {
            let live = live.iter().chain([at]).map(|&n| cluster.hosts[n]).collect();
            cluster.step(*at, &live);
        }
        ChainAction::Receive(at, from) => {
            let theirs = cluster.chains[*from].clone();
            cluster.chains[*at].merge(&theirs);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn any_history_converges_once_all_nodes_are_connected(history in prop::collection::vec(chain_action(), 0..120)) {
        let mut cluster = after(&history);
        cluster.converge();
        let first = &cluster.chains[0];
        prop_assert!(!first.in_transition());
        for chain in &cluster.chains {
            prop_assert_eq!(chain.digest(), first.digest());
        }
    }

    #[test]
    fn merge_is_commutative_associative_and_idempotent(history in prop::collection::vec(chain_action(), 0..120)) {
        let [a, b, c] = [0, 1, 2].map(|n| after(&history).chains[n].clone());
        let merged = |x: &LayoutChain, y: &LayoutChain| {
            let mut x = x.clone();
            x.merge(y);
            x
        };
        prop_assert_eq!(merged(&a, &b), merged(&b, &a));
        prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
        prop_assert_eq!(&merged(&a, &a), &a);
        let both = merged(&a, &b);
        prop_assert!(!both.clone().merge(&a) && !both.clone().merge(&b));
    }

    #[test]
    fn member_is_departing_exactly_if_a_pending_change_ends_its_membership(history in prop::collection::vec(chain_action(), 0..120)) {
        for chain in after(&history).chains {
            for host in chain.completed().members.iter().map(|m| m.host) {
                let ends = chain.pending_changes().any(|(other, change)| other == host && change.ends_membership());
                prop_assert_eq!(chain.staging().is_departing(host), ends);
            }
        }
    }

    #[test]
    fn cached_encoding_follows_every_change(history in prop::collection::vec(chain_action(), 0..40)) {
        let mut cluster = after(&[]);
        for action in &history {
            apply(&mut cluster, action);
            for chain in &cluster.chains {
                let decoded = LayoutChain::decode(&chain.encode()).unwrap();
                prop_assert_eq!(&decoded, chain);
                prop_assert_eq!(decoded.digest(), chain.digest());
            }
        }
    }

    #[test]
    fn chain_round_trips_and_tolerates_corrupt_input(history in prop::collection::vec(chain_action(), 0..60), flip in any::<prop::sample::Index>()) {
        let chain = after(&history).chains[0].clone();
        let encoded = chain.encode();
        let decoded = LayoutChain::decode(&encoded).unwrap();
        prop_assert_eq!(&decoded, &chain);
        prop_assert_eq!(decoded.write_layouts(), chain.write_layouts());
        for cut in 0..encoded.len() {
            prop_assert!(LayoutChain::decode(&encoded[..cut]).is_err());
        }
        let mut corrupt = encoded.to_vec();
        corrupt[flip.index(encoded.len())] ^= 0x11;
        if let Ok(other) = LayoutChain::decode(&corrupt) {
            // A corrupt chain that still decodes must be usable without a panic.
            let mut other = other;
            other.merge(&chain);
            decide(&mut other, &(1..=5).map(|number| member(number).host).collect(), &[]);
        }
    }
}
