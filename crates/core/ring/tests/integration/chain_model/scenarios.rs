//! Initial states for the model checker, and the tests that explore them.

use crate::chain_model::{Aborted, Model, ModelState, RemovalRequests, VNODES, hashed};
use crate::ring::{bootstrap_with, join, keyspace, member};
use dunlin_ring::{LayoutChain, StagedChange};
use dunlin_types::HostId;
use dunlin_types::schema::Replication;
use std::sync::Arc;

/// Builds the initial state: nodes `0..members` form a completed layout, and the others know its chain. Each
/// node stages its changes locally.
fn start(nodes: u64, members: u64, staged: &[(usize, usize, StagedChange)]) -> (ModelState, Vec<HostId>) {
    let mut all: Vec<_> = (1..=nodes).map(member).collect();
    all.sort_by_key(|m| m.host);
    let hosts: Vec<HostId> = all.iter().map(|m| m.host).collect();
    let layout = join(&bootstrap_with(VNODES as u32, all[0].clone()), all[1..members as usize].to_vec());
    let chain = LayoutChain::bootstrap(layout);
    let completed = [(chain.completed().version, Arc::clone(chain.completed()))].into_iter().collect();
    let mut chains = vec![chain; nodes as usize];
    for (at, subject, change) in staged {
        let change = match change {
            StagedChange::Join(_) => StagedChange::Join(all[*subject].clone()),
            StagedChange::Replace(_) => StagedChange::Replace(all[*at].clone()),
            other => other.clone(),
        };
        chains[*at].stage(hosts[*at], hosts[*subject], change).unwrap();
    }
    let chains = chains.into_iter().map(hashed).collect();
    let (acked, synced, sync_acked) = Default::default();
    let asked = RemovalRequests { observed: vec![0; hosts.len()], ..RemovalRequests::default() };
    let world =
        ModelState { chains, proposals: 0, aborts: 0, removals: asked, acked, synced, sync_acked, completed };
    (world, hosts)
}

fn explore(
    start: (ModelState, Vec<HostId>),
    proposals_max: usize,
    abort: Option<Aborted>,
    states_max: usize,
) -> Model {
    explore_removals(start, proposals_max, abort, None, states_max)
}

fn explore_removals(
    (mut world, hosts): (ModelState, Vec<HostId>),
    proposals_max: usize,
    abort: Option<Aborted>,
    dead: Option<usize>,
    states_max: usize,
) -> Model {
    let aborts_max = usize::from(abort.is_some());
    world.removals.all = u8::from(dead.is_some());
    world.removals.observed[0] = world.removals.all;
    let (completions, owners, sound, routed, cache) = Default::default();
    let mut model = Model {
        hosts,
        proposals_max,
        aborts_max,
        abort,
        dead,
        states: 0,
        completions,
        owners,
        sound,
        routed,
        cache,
    };
    model.explore(world, states_max);
    println!("{} states, {} layouts completed", model.states, model.completions.len());
    model
}

/// Stages a weight change at node 1.
fn reweigh((mut world, hosts): (ModelState, Vec<HostId>)) -> (ModelState, Vec<HostId>) {
    let mut chain = world.chains[1].chain.clone();
    let mut heavier = chain.completed().member(hosts[1]).unwrap().clone();
    heavier.weight = 3;
    chain.stage(hosts[1], hosts[1], StagedChange::Join(heavier)).unwrap();
    world.chains[1] = hashed(chain);
    (world, hosts)
}

/// Stages an address change for `node`, as after a restart at a new address.
fn relocate((mut world, hosts): (ModelState, Vec<HostId>), node: usize) -> (ModelState, Vec<HostId>) {
    let mut chain = world.chains[node].chain.clone();
    let mut moved = chain.completed().member(hosts[node]).unwrap().clone();
    moved.internode.set_port(7001);
    chain.stage(hosts[node], hosts[node], StagedChange::Join(moved)).unwrap();
    world.chains[node] = hashed(chain);
    (world, hosts)
}

/// Stages a change of the keyspace's replication factor to `copies` at `node`.
fn replicate(
    (mut world, hosts): (ModelState, Vec<HostId>),
    node: usize,
    copies: u32,
) -> (ModelState, Vec<HostId>) {
    let mut chain = world.chains[node].chain.clone();
    assert!(chain.stage_keyspace(hosts[node], &keyspace(0), Replication::Simple(copies)));
    world.chains[node] = hashed(chain);
    (world, hosts)
}

fn a_join() -> StagedChange {
    StagedChange::Join(member(1))
}

#[test]
fn concurrent_leave_and_weight_change() {
    let model = explore(reweigh(start(2, 2, &[(0, 1, StagedChange::Leave)])), 4, None, 100_000);
    assert!(model.completions.len() >= 3, "each of the two must be able to complete");
}

#[test]
fn concurrent_join_and_weight_change() {
    let model = explore(reweigh(start(3, 2, &[(0, 2, a_join())])), 2, None, 100_000);
    assert!(model.completions.len() >= 3, "each of the two must be able to complete");
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn concurrent_replication_factor_changes() {
    let start = replicate(replicate(start(3, 3, &[]), 0, 1), 2, 3);
    let model = explore(start, 2, None, 400_000);
    assert!(model.completions.len() >= 3, "each of the two must be able to complete");
}

#[test]
fn replication_factor_increases_during_a_join() {
    let model = explore(replicate(start(3, 2, &[(0, 2, a_join())]), 1, 2), 2, None, 400_000);
    assert!(model.completions.len() >= 3, "each of the two must be able to complete");
}

#[test]
fn a_join_is_aborted_while_it_runs() {
    let model = explore(start(3, 2, &[(0, 2, a_join())]), 2, Some(Aborted::Of(2)), 100_000);
    assert!(model.completions.len() >= 3, "must be able to complete both with and without the join");
}

#[test]
fn a_leave_is_aborted_while_it_runs() {
    let model = explore(start(3, 3, &[(1, 1, StagedChange::Leave)]), 2, Some(Aborted::Of(1)), 400_000);
    assert!(model.completions.len() >= 3, "must be able to complete both with and without the node");
}

#[test]
fn replication_change_is_aborted_while_it_runs() {
    let model = explore(replicate(start(2, 2, &[]), 1, 2), 2, Some(Aborted::Replication), 100_000);
    assert!(
        model.completions.len() >= 3,
        "must be able to complete both with and without the replication change"
    );
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn two_members_remove_each_other() {
    let removals = [(0, 2, StagedChange::Remove), (2, 0, StagedChange::Remove)];
    let model = explore(start(3, 3, &removals), 2, None, 100_000);
    assert!(model.completions.len() >= 3, "each of the two must be able to complete");
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn one_member_removes_another_that_changes_its_weight() {
    let model = explore(reweigh(start(3, 3, &[(0, 1, StagedChange::Remove)])), 2, None, 100_000);
    assert!(model.completions.len() >= 3, "each of the two must be able to complete");
}

/// The two remaining nodes may be on different sides of a partition.
#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn removal_is_aborted_and_requested_again() {
    let start = start(3, 3, &[(0, 2, StagedChange::Remove)]);
    let model = explore_removals(start, 2, Some(Aborted::Of(2)), Some(2), 400_000);
    assert!(model.completions.len() >= 3, "must be able to complete both with and without the node");
}

fn a_replacement() -> StagedChange {
    StagedChange::Replace(member(1))
}

/// The replaced node may still be alive and unaware of its replacement.
#[test]
fn a_dead_node_is_replaced() {
    let model = explore(start(4, 3, &[(3, 1, a_replacement())]), 1, None, 100_000);
    assert!(model.completions.len() >= 2, "the replacement must be able to complete");
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn two_new_nodes_replace_one() {
    let both = [(2, 1, a_replacement()), (3, 1, a_replacement())];
    let model = explore(start(4, 2, &both), 1, None, 400_000);
    assert!(model.completions.len() >= 3, "each of the two must be able to complete");
}

#[test]
fn a_replacement_is_aborted_while_it_runs() {
    let model = explore(start(3, 2, &[(2, 1, a_replacement())]), 2, Some(Aborted::Of(1)), 400_000);
    assert!(model.completions.len() >= 2, "must be able to complete with or without the new node");
}

#[test]
fn a_node_moves_while_another_joins() {
    let model = explore(relocate(start(3, 2, &[(0, 2, a_join())]), 1), 2, None, 400_000);
    assert!(model.completions.len() >= 3, "each of the two must be able to complete");
}

/// With three replicas on four nodes, the removed node's writes could land on replicas that no read consults.
#[test]
fn removed_node_is_unaware_of_its_removal() {
    let model = explore(start(4, 4, &[(1, 0, StagedChange::Remove)]), 1, None, 400_000);
    assert!(model.completions.len() >= 2, "the removal must be able to complete");
}
