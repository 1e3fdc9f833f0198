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
    let (before, held) = remaining_owners(previous, members, q);
    let targets = targets(members, &held, q);

    // If one node owned everything (or the ring is new), no existing arrangement is worth preserving.
    let single_previous_owner = previous.windows(2).all(|pair| pair[0] == pair[1]);
    let owners = if single_previous_owner {
        assign_round_robin(members, &targets, q)
    } else {
        #[cfg(test)]
        tests::SEARCHES.set(tests::SEARCHES.get() + 1);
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

/// Returns how many vnodes [`assign`] gives each member, without its costly search for the vnodes to move.
pub fn shares(previous: &[HostId], members: &[Member], vnodes: VnodeCount) -> Vec<usize> {
    let q = vnodes.get() as usize;
    targets(members, &remaining_owners(previous, members, q).1, q)
}

/// Returns the index in `members` of each vnode's previous owner, and the number of vnodes that each member had.
fn remaining_owners(previous: &[HostId], members: &[Member], q: usize) -> (Vec<Option<usize>>, Vec<usize>) {
    let index_of = |host: &HostId| members.binary_search_by_key(host, |m| m.host).ok();
    let before: Vec<Option<usize>> = (0..q).map(|at| previous.get(at).and_then(index_of)).collect();
    let mut held = vec![0; members.len()];
    for owner in before.iter().flatten() {
        held[*owner] += 1;
    }
    (before, held)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChangeSubject, ClusterFacts, Layout, LayoutChain, StagedChange};
    use dunlin_types::schema::{KeyspaceDef, Replication};
    use dunlin_types::{ClusterId, PartitionerKey};
    use std::cell::Cell;
    use std::collections::BTreeSet;
    use std::net::SocketAddr;

    thread_local! {
        /// Number of searches for the vnodes to move that this thread has run.
        pub(super) static SEARCHES: Cell<usize> = const { Cell::new(0) };
    }

    fn member(n: u8) -> Member {
        let (name, rack, data_center) = (format!("n{n}"), "rack1".into(), "dc1".into());
        let [internode, client, admin] = [SocketAddr::from(([10, 0, 0, n], 7000)); 3];
        Member { host: HostId([n; 16]), name, rack, data_center, weight: 1, internode, client, admin }
    }

    /// Returns a layout of the nodes 1 to 4, with 16 vnodes.
    fn four_nodes() -> Layout {
        let vnodes = VnodeCount::try_from(16).unwrap();
        let first = Layout::bootstrap(ClusterId([1; 16]), "test", PartitionerKey([2; 16]), vnodes, member(1));
        first.next(2, (1..=4).map(member).collect(), Vec::new())
    }

    #[test]
    fn shares_do_not_depend_on_the_search() {
        let layout = four_nodes();
        let previous: Vec<HostId> = layout.vnodes.iter().map(|vnode| layout.owner(vnode)).collect();
        // With more members than vnodes, the previous owners decide who gets none.
        for last in 2..=24 {
            let members: Vec<Member> = [0].into_iter().chain(2..=last).map(member).collect();
            let mut assigned = vec![0; members.len()];
            for owner in assign(&previous, &members, layout.vnodes) {
                assigned[usize::from(owner)] += 1;
            }
            assert_eq!(shares(&previous, &members, layout.vnodes), assigned, "{last} members");
        }
    }

    #[test]
    fn only_the_proposer_searches_and_only_once() {
        let (mut chain, me) = (LayoutChain::bootstrap(four_nodes()), member(1).host);
        let (name, replication) = ("ks".to_owned(), Replication::Simple(1));
        let keyspaces = [KeyspaceDef {
            name,
            replication,
            sloppy_quorum: false,
            was_sloppy: false,
            durable_writes: true,
            id: 7,
        }];
        SEARCHES.set(0);
        // With one replica, the removal would lose data.
        chain.stage(me, member(4).host, StagedChange::Remove).unwrap();
        for newcomer in (5..=8).map(member) {
            let host = newcomer.host;
            let stage = |chain: &mut LayoutChain| chain.stage(host, host, StagedChange::Join(newcomer));
            chain.stage_checked(host, &ChangeSubject::Host(host), &keyspaces, &[], stage).unwrap();
            assert_eq!(chain.blocked_changes(&keyspaces).len(), 1);
        }
        let live: BTreeSet<HostId> = (1..=8).map(|n| member(n).host).collect();
        assert_eq!(SEARCHES.get(), 0);

        let facts = ClusterFacts { live, keyspaces: keyspaces.to_vec(), ..ClusterFacts::default() };
        let (_, chain) = chain.next_decision(&facts).unwrap();
        assert_eq!(chain.newest().members.len(), 8);
        assert_eq!(SEARCHES.get(), 1);
    }
}
