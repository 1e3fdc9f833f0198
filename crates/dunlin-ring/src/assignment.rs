//! Assignment of vnodes to members: a pure function of the previous assignment, the members and the ring
//! size.
//!
//! Each member's share of the ring is proportional to its weight, to within one vnode. A new ring is assigned
//! by smooth weighted round robin over data centres, then racks, then nodes, spacing each as evenly as its
//! share allows. Adjacent vnodes therefore belong to different nodes on different racks, and replica load
//! follows primary load. Later assignments move the minimum number of vnodes, chosen so that adjacent vnodes
//! keep different owners (`assignment/arrange.rs`).

mod arrange;

use crate::member::Member;
use crate::vnode::VnodeCount;
use arrange::WeightedRoundRobin;
use dunlin_types::HostId;
use std::collections::BTreeMap;

/// Assigns vnodes to members and returns each vnode's owner as an index into `members`, which must be sorted
/// by host id and not empty. `previous` lists each vnode's previous owner, or is empty for a new ring.
pub fn assign(previous: &[HostId], members: &[Member], vnodes: VnodeCount) -> Vec<u16> {
    let q = vnodes.get() as usize;
    let index_of = |host: &HostId| members.binary_search_by_key(host, |m| m.host).ok();
    let before: Vec<Option<usize>> = (0..q).map(|at| previous.get(at).and_then(index_of)).collect();
    let mut held = vec![0; members.len()];
    for owner in before.iter().flatten() {
        held[*owner] += 1;
    }
    let targets = targets(members, &held, q);
    // If one node owned everything (or the ring is new), no existing arrangement is worth preserving.
    let single_previous_owner = previous.windows(2).all(|pair| pair[0] == pair[1]);
    let owners = if single_previous_owner {
        assign_round_robin(members, &targets, q)
    } else {
        arrange::arrange(&before, &held, members, &targets)
    };
    debug_assert!(
        targets
            .iter()
            .enumerate()
            .all(|(at, target)| owners.iter().filter(|owner| **owner == at).count() == *target),
        "each member owns the share of the vnodes that its weight gives it"
    );
    owners
        .into_iter()
        .map(|owner| u16::try_from(owner).expect("a layout has at most 65535 members"))
        .collect()
}

/// Computes how many vnodes each member should own, in proportion to its weight. Rounds by largest remainder;
/// ties favour members that already own more, which avoids moves.
fn targets(members: &[Member], held: &[usize], q: usize) -> Vec<usize> {
    let all_weights_zero = members.iter().all(|m| m.weight == 0);
    let weight = |m: &Member| if all_weights_zero { 1 } else { u128::from(m.weight) };
    let total: u128 = members.iter().map(weight).sum();
    let mut targets = Vec::with_capacity(members.len());
    let mut order: Vec<(u128, usize, usize)> = Vec::with_capacity(members.len());
    for (at, member) in members.iter().enumerate() {
        let share = weight(member) * q as u128;
        targets.push((share / total) as usize);
        order.push((share % total, held[at], members.len() - at));
    }
    order.sort_unstable_by(|a, b| b.cmp(a));
    let left = q - targets.iter().sum::<usize>();
    for &(_, _, from_last) in order.iter().take(left) {
        targets[members.len() - from_last] += 1;
    }
    debug_assert_eq!(targets.iter().sum::<usize>(), q, "invariant L4: every vnode has an owner");
    targets
}

/// Assigns a new ring by weighted round robin over data centres, racks and nodes.
fn assign_round_robin(members: &[Member], targets: &[usize], q: usize) -> Vec<usize> {
    let mut centers: BTreeMap<&str, BTreeMap<&str, Vec<usize>>> = BTreeMap::new();
    for (at, member) in members.iter().enumerate() {
        centers.entry(&member.data_center).or_default().entry(&member.rack).or_default().push(at);
    }
    let sum = |nodes: &[usize]| nodes.iter().map(|&at| targets[at]).sum::<usize>();
    let mut center_turns = WeightedRoundRobin::new(
        &centers.values().map(|racks| racks.values().map(|nodes| sum(nodes)).sum()).collect::<Vec<_>>(),
    );
    let mut rack_turns: Vec<WeightedRoundRobin> = Vec::new();
    let mut node_turns: Vec<Vec<(WeightedRoundRobin, &Vec<usize>)>> = Vec::new();
    for racks in centers.values() {
        rack_turns.push(WeightedRoundRobin::new(&racks.values().map(|nodes| sum(nodes)).collect::<Vec<_>>()));
        let turns = |nodes: &[usize]| {
            WeightedRoundRobin::new(&nodes.iter().map(|&at| targets[at]).collect::<Vec<_>>())
        };
        node_turns.push(racks.values().map(|nodes| (turns(nodes), nodes)).collect());
    }
    (0..q)
        .map(|_| {
            let center = center_turns.next();
            let rack = rack_turns[center].next();
            let (turns, nodes) = &mut node_turns[center][rack];
            nodes[turns.next()]
        })
        .collect()
}
