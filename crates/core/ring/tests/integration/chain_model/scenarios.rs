//! The scenarios that the model explores, and the planted faults that it must detect.

use super::Request::{self, Abort, Join, Leave, Remove, Replace, Replicate};
use super::Scenario;
use super::completion::needed_nodes;
use super::history::{Epoch, all_epochs};
use super::replicas::{Fault, LOST_WRITE, Level, Replicas, STALE_READ, State};
use super::view::VnodeView;
use crate::search::{has, nodes_of, search};
use dunlin_ring::Decision;
use dunlin_types::schema::Replication::{self, NetworkTopology, Simple};
use std::collections::BTreeSet;

const LEVELS: [Level; 3] = [Level::One, Level::Quorum, Level::All];

fn one_center(nodes: usize, members: usize, copies: u32, requests: &[Request]) -> Scenario {
    Scenario::new(&vec!["dc1"; nodes], members, Simple(copies), requests)
}

fn in_centers(dc1: u32, dc2: u32) -> Replication {
    NetworkTopology([("dc1".into(), dc1), ("dc2".into(), dc2)].into())
}

/// Explores the vnodes whose owners change, and returns the number of states or the first violation. Of vnodes in which
/// like nodes merely swap their parts, it takes one.
fn explore(scenario: &Scenario, tree: &[Epoch], level: Level, fault: Option<Fault>) -> Result<usize, String> {
    let mut explored = BTreeSet::new();
    let mut states = 0;
    for vnode in tree[0].chain.completed().vnodes.iter() {
        let views: Vec<_> = tree.iter().map(|epoch| VnodeView::new(scenario, &epoch.chain, vnode)).collect();
        let owners: Vec<_> = views.iter().map(VnodeView::newest_owners).collect();
        let part_of = |node: usize| {
            let is_owner: Vec<bool> = owners.iter().map(|owners| has(*owners, node)).collect();
            (is_owner, &scenario.nodes[node].data_center, has(scenario.given_up(), node))
        };
        let mut parts: Vec<_> = nodes_of(scenario.all()).map(part_of).collect();
        parts.sort();

        if owners.iter().any(|later| *later != owners[0]) && explored.insert(parts) {
            let model = Replicas { scenario, tree, views: &views, level, fault };
            states += search(&model, State::default())
                .map_err(|violation| format!("{violation} at {level:?}, first owners {:#b}", owners[0]))?;
        }
    }
    Ok(states)
}

/// Checks the invariants at each of the `levels`, and that the changes complete without any node but the `needed`.
fn check(scenario: &Scenario, levels: &[Level], needed: &[usize]) {
    let tree = all_epochs(scenario);
    assert!(tree.iter().flat_map(|epoch| &epoch.branches).any(|branch| branch.decision == Decision::Finish));
    for level in levels {
        let states = explore(scenario, &tree, *level, None).unwrap_or_else(|violation| panic!("{violation}"));
        println!("{:?}, {level:?}: {} epochs, {states} states", scenario.requests, tree.len());
        assert!(states > 0, "no vnode changes its owners");
    }
    assert_eq!(Vec::from_iter(nodes_of(needed_nodes(scenario, &tree))), needed);
}

#[test]
fn node_joins_or_is_aborted() {
    check(&one_center(4, 3, 3, &[Join(3), Abort(3)]), &LEVELS, &[3]);
}

#[test]
fn node_is_decommissioned_or_aborted() {
    check(&one_center(4, 4, 3, &[Leave(3), Abort(3)]), &LEVELS, &[3]);
}

/// The replaced node may be alive and unaware of it. Both other replicas are needed, as either may lack a write.
#[test]
fn node_is_replaced_or_aborted() {
    check(&one_center(4, 3, 3, &[Replace { dead: 2, by: 3 }, Abort(2)]), &LEVELS, &[0, 1, 3]);
}

#[test]
fn node_is_removed_or_aborted() {
    for copies in [2, 3] {
        check(&one_center(4, 4, copies, &[Remove(3), Abort(3)]), &LEVELS, &[0, 1, 2]);
    }
}

#[test]
fn node_is_removed_during_a_join() {
    check(&one_center(4, 3, 3, &[Join(3), Remove(2)]), &[Level::One, Level::Quorum], &[0, 1, 3]);
}

#[test]
fn ranges_are_regained_when_a_new_node_leaves_again() {
    check(&one_center(4, 3, 3, &[Join(3), Leave(3)]), &LEVELS, &[3]);
}

/// Each node is the only owner of some vnode at the lower factor.
#[test]
fn replication_factor_rises_and_falls() {
    for (first, second) in [(1, 3), (3, 1), (2, 3), (3, 2)] {
        let requests = [Replicate(Simple(second)), Replicate(Simple(first))];
        check(&one_center(3, 3, first, &requests), &LEVELS, &[0, 1, 2]);
    }
}

#[test]
fn replication_factor_changes_without_any_one_member() {
    for (before, after) in [(3, 4), (4, 3)] {
        let scenario = Scenario { begins_max: 1, ..one_center(4, 4, before, &[Replicate(Simple(after))]) };
        check(&scenario, &LEVELS, &[]);
    }
}

#[test]
fn node_joins_one_of_two_data_centers() {
    let centers = ["dc1", "dc1", "dc1", "dc2", "dc2", "dc1"];
    let scenario = Scenario { begins_max: 1, ..Scenario::new(&centers, 5, in_centers(3, 2), &[Join(5)]) };
    check(&scenario, &[Level::LocalQuorum(0b10_0111)], &[5]);
}

/// The other data centre alone has a majority of the old owners.
#[test]
fn replication_factor_rises_in_one_of_two_data_centers() {
    let (centers, requests) = (["dc1", "dc1", "dc1", "dc2", "dc2"], [Replicate(in_centers(3, 2))]);
    let scenario = Scenario { begins_max: 1, ..Scenario::new(&centers, 5, in_centers(1, 2), &requests) };
    check(&scenario, &[Level::LocalQuorum(0b0_0111), Level::Quorum], &[0, 1, 2]);
}

#[test]
fn planted_faults_are_detected() {
    let join = Scenario { begins_max: 1, ..one_center(4, 3, 3, &[Join(3)]) };
    let leave = Scenario { begins_max: 1, ..one_center(4, 4, 3, &[Leave(3)]) };
    for (scenario, fault, level, invariant) in [
        (&leave, Fault::OneSource, Level::Quorum, STALE_READ),
        (&join, Fault::SwitchOnMinority, Level::Quorum, STALE_READ),
        (&join, Fault::EarlyFinish, Level::Quorum, STALE_READ),
        (&join, Fault::LenientReadFence, Level::Quorum, STALE_READ),
        (&join, Fault::CleansUpBehind, Level::Quorum, STALE_READ),
        (&join, Fault::FormerOwnerForgotten, Level::One, LOST_WRITE),
        (&leave, Fault::MissedGainServed, Level::All, STALE_READ),
    ] {
        let found = explore(scenario, &all_epochs(scenario), level, Some(fault));
        println!("{fault:?}: {found:?}");
        assert!(found.is_err_and(|violation| violation.starts_with(invariant)), "{fault:?} at {level:?}");
    }
}
