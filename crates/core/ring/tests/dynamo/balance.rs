//! Tests of the documented bounds on ownership balance, replica load and data movement.

use crate::ring::{
    assert_replicas_spread, bootstrap, bootstrap_with, grow, join, loads, member, member_in, moves,
    primaries, shrink,
};
use dunlin_ring::{Layout, Member, Placement};
use dunlin_types::HostId;
use dunlin_types::schema::Replication;
use proptest::prelude::*;

const Q: u32 = 1024;
const THREE: Replication = Replication::Simple(3);

/// Returns the maximum replica load divided by the mean.
fn unevenness(layout: &Layout, replication: &Replication) -> f64 {
    let loads = loads(layout, replication);
    let max = f64::from(*loads.iter().max().unwrap());
    max * loads.len() as f64 / f64::from(loads.iter().sum::<u32>())
}

/// Returns the number of vnodes that changed owner, and the minimum number required.
fn movement(old: &Layout, new: &Layout) -> (u32, u32) {
    let changed = old.vnodes.iter().filter(|&v| old.owner(v) != new.owner(v)).count() as u32;
    let gained: u32 =
        new.members.iter().map(|m| new.vnodes_owned(m.host).saturating_sub(old.vnodes_owned(m.host))).sum();
    (changed, gained)
}

/// Returns the number of replicas that moved, and the minimum that the membership change requires.
fn replica_movement(old: &Layout, new: &Layout) -> (u32, u32) {
    let moved = moves(old, new, &THREE).len() as u32;
    let (before, after) = (Placement::new(old, &THREE), Placement::new(new, &THREE));
    let joined: u32 = new.members.iter().filter(|m| !old.contains(m.host)).map(|m| after.load(m.host)).sum();
    let left: u32 = old.members.iter().filter(|m| !new.contains(m.host)).map(|m| before.load(m.host)).sum();
    (moved, joined.max(left))
}

fn check(layout: &Layout) {
    let primaries = primaries(layout);
    let (min, max) = (primaries.iter().min().unwrap(), primaries.iter().max().unwrap());
    assert!(max - min <= 1, "{} nodes: primaries from {min} to {max}", layout.members.len());
    let uneven = unevenness(layout, &THREE);
    assert!(uneven <= 1.10, "{} nodes: replica load max/mean {uneven:.3}", layout.members.len());
    if layout.members.len() % 16 == 3 {
        assert_replicas_spread(layout, &THREE);
    }
}

#[test]
fn new_rings_are_even() {
    for nodes in 3..=100 {
        check(&grow(&bootstrap(Q), 2..=nodes));
    }
}

/// Asserts that a change moves at most 1.2 times the minimum number of primaries and of replicas.
fn check_movement(old: &Layout, new: &Layout) {
    let (moved, least) = movement(old, new);
    assert!(
        f64::from(moved) <= 1.2 * f64::from(least),
        "{new:?}: {moved} primaries moved, minimum is {least}"
    );
    if old.members.len() >= 3 && new.members.len() >= 3 {
        let (moved, least) = replica_movement(old, new);
        assert!(
            f64::from(moved) <= 1.2 * f64::from(least),
            "{new:?}: {moved} replicas moved, minimum is {least}"
        );
    }
}

#[test]
fn growth_one_by_one_is_even_and_moves_little() {
    let mut layout = bootstrap(Q);
    for nodes in 2..=100u64 {
        let next = grow(&layout, nodes..=nodes);
        check_movement(&layout, &next);
        layout = next;
        if layout.members.len() >= 3 {
            check(&layout);
        }
    }
    while layout.members.len() > 3 {
        let gone = (layout.members.len() * 37 + 11) % layout.members.len();
        let next = shrink(&layout, &[layout.members[gone].host]);
        check_movement(&layout, &next);
        check(&next);
        layout = next;
    }
}

#[test]
fn weight_change_moves_no_vnodes_between_other_nodes() {
    for nodes in [2u64, 3, 5, 8, 13, 40, 100] {
        for weight in [1, 50, 90, 110, 150, 200, 1000] {
            let members = (1..=nodes).map(|n| Member { weight: 100, ..member(n) });
            let before = bootstrap(Q).next(2, members.clone().collect(), Vec::new());
            let changed = member(1 + nodes / 2).host;
            let reweighed = members.map(|m| if m.host == changed { Member { weight, ..m } } else { m });
            let after = before.next(3, reweighed.collect(), Vec::new());
            for vnode in before.vnodes.iter() {
                let (old, new) = (before.owner(vnode), after.owner(vnode));
                let involves_changed_node = old == new || old == changed || new == changed;
                assert!(
                    involves_changed_node,
                    "{nodes} nodes, weight {weight}: {vnode} went from {old} to {new}"
                );
            }
        }
    }
}

#[test]
fn same_members_move_nothing() {
    let layout = grow(&grow(&bootstrap(256), 2..=7), 8..=9);
    let next = grow(&layout, []);
    assert_eq!(layout.owners(), next.owners());
}

#[test]
fn order_of_simultaneous_joins_does_not_affect_the_layout() {
    let layout = grow(&bootstrap(256), 2..=5);
    assert_eq!(grow(&layout, 6..=9).digest(), grow(&layout, [8, 6, 9, 7, 6]).digest());
}

#[test]
fn three_equal_racks_share_equally() {
    for nodes in [3u64, 6, 9, 30] {
        let racked = |n: u64| member_in(n, ["a", "b", "c"][(n % 3) as usize], "dc1");
        let layout = join(&bootstrap_with(Q, racked(1)), (2..=nodes).map(racked).collect());
        assert_replicas_spread(&layout, &THREE);
        assert!(unevenness(&layout, &THREE) <= 1.10, "{nodes} nodes");
    }
}

#[test]
fn largest_ring_is_balanced_and_moves_little() {
    let layout = grow(&bootstrap(65_536), 2..=100);
    let next = grow(&layout, 101..=101);
    check_movement(&layout, &next);
    assert!(unevenness(&next, &THREE) <= 1.10);
}

/// Generates one layout change: several joins (with any rack, data centre and weight) and leaves.
fn step() -> impl Strategy<Value = (Vec<(u8, u8, u32)>, Vec<prop::sample::Index>)> {
    let joining = prop::collection::vec((0..4u8, 0..2u8, 1..4u32), 0..4);
    (joining, prop::collection::vec(any::<prop::sample::Index>(), 0..3))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn any_history_keeps_shares_and_keeps_replicas_apart(steps in prop::collection::vec(step(), 1..6)) {
        let mut layout = bootstrap(256);
        let mut number = 1;
        for (joining, leaving) in steps {
            let leaving: Vec<HostId> = leaving.iter().map(|i| i.get(&layout.members).host).collect();
            let mut members: Vec<Member> =
                layout.members.iter().filter(|m| !leaving.contains(&m.host)).cloned().collect();
            for (rack, center, weight) in joining {
                number += 1;
                let joined = member_in(number, &format!("r{rack}"), &format!("dc{center}"));
                members.push(Member { weight, ..joined });
            }
            if members.is_empty() {
                continue;
            }
            let next = layout.next(layout.version + 1, members, Vec::new());
            check_movement_of_primaries(&layout, &next);
            let weights: u32 = next.members.iter().map(|m| m.weight).sum();
            for m in &next.members {
                let share = f64::from(256 * m.weight) / f64::from(weights);
                let owned = f64::from(next.vnodes_owned(m.host));
                prop_assert!((owned - share).abs() <= 1.0, "{owned} for a share of {share}");
            }
            assert_replicas_spread(&next, &THREE);
            let both = [("dc0".to_owned(), 2), ("dc1".to_owned(), 3)].into_iter().collect();
            assert_replicas_spread(&next, &Replication::NetworkTopology(both));
            layout = next;
        }
    }
}

fn check_movement_of_primaries(old: &Layout, new: &Layout) {
    let (moved, least) = movement(old, new);
    assert!(f64::from(moved) <= 1.2 * f64::from(least), "{moved} primaries moved, minimum is {least}");
}

/// `nodetool plan` may query a different node from the proposer, and during an upgrade the two may run
/// different builds. If you change the assignment algorithm on purpose, update this hash and note in the
/// changelog that plans may be inaccurate during the upgrade.
#[test]
fn assignment_is_stable_across_builds() {
    let mut all = blake3::Hasher::new();
    for (vnodes, racks, centers) in [(256, 1, 1), (64, 3, 1), (64, 2, 2), (128, 3, 3), (8, 2, 2)] {
        let node = |n: u64| member_in(n, &format!("r{}", n / centers % racks), &format!("dc{}", n % centers));
        let mut layout = bootstrap_with(vnodes, node(1));
        for step in 0..9 {
            let mut members = layout.members.clone();
            match step {
                0 | 4 => members.extend((2..5).map(|n| node(step + n))),
                1 | 6 => members.push(node(10 + step)),
                2 | 7 => members[1].weight += 2,
                3 => members[2].weight = 0,
                _ => drop(members.remove(0)),
            }
            layout = layout.next(layout.version + 1, members, Vec::new());
            all.update(&layout.owners().iter().flat_map(|owner| owner.to_le_bytes()).collect::<Vec<u8>>());
        }
    }
    assert_eq!(&all.finalize().to_hex()[..16], "9ba3fd323eed8c83");
}

#[test]
fn shares_follow_weights_with_largest_remainder_rounding() {
    let owned = |weights: [u32; 3]| {
        let members = (1..).zip(weights).map(|(n, weight)| Member { weight, ..member(n) }).collect();
        let layout = bootstrap(16).next(2, members, Vec::new());
        [1, 2, 3].map(|n| layout.vnodes_owned(member(n).host))
    };
    assert_eq!(owned([1, 2, 7]), [2, 3, 11]);
    assert_eq!(owned([0, 0, 0]), [6, 5, 5]);
}

#[test]
fn vnodes_of_agrees_with_load() {
    let (placement, host) = (Placement::new(&grow(&bootstrap(16), 2..=4), &THREE), member(1).host);
    assert_eq!((placement.vnodes_of(host).count(), placement.load(host)), (12, 12));
}
