//! Tests of preference lists: order, racks, data centres and fallbacks.

use crate::ring;

use crate::ring::{assert_replicas_spread, bootstrap_with, join, member_in, moves};
use dunlin_ring::{ChangeTarget, Layout, Placement, Vnode, data_loss};
use dunlin_types::schema::{KeyspaceDef, Replication};
use std::collections::BTreeSet;

fn racked(nodes: &[(&str, &str)]) -> Layout {
    let members: Vec<_> = (1..).zip(nodes).map(|(n, (rack, center))| member_in(n, rack, center)).collect();
    join(&bootstrap_with(64, members[0].clone()), members[1..].to_vec())
}

fn centers(wanted: &[(&str, u32)]) -> Replication {
    Replication::NetworkTopology(wanted.iter().map(|&(c, n)| (c.to_owned(), n)).collect())
}

#[test]
fn the_owner_comes_first_and_the_rest_in_ring_order() {
    let layout = racked(&[("a", "x"), ("a", "x"), ("a", "x"), ("a", "x")]);
    let placement = Placement::new(&layout, &Replication::Simple(3));
    for vnode in layout.vnodes.iter() {
        let mut expected = Vec::new();
        for step in 0..64 {
            let owner = layout.owner(Vnode((vnode.0 + step) % 64));
            if expected.len() < 3 && !expected.contains(&owner) {
                expected.push(owner);
            }
        }
        assert_eq!(placement.replicas(vnode), expected);
        let token = layout.range_of(vnode).last;
        assert_eq!(layout.replicas(token, &Replication::Simple(3)), expected);
        let fallbacks: Vec<_> = layout.walk(token).skip(3).collect();
        assert_eq!(fallbacks.len(), 1);
        assert!(!expected.contains(&fallbacks[0]));
    }
}

/// A leaving node's vnodes are redistributed for even load rather than all going to their second replicas.
/// Each vnode must still keep one of its previous replicas.
#[test]
fn when_a_node_leaves_each_vnode_keeps_a_replica() {
    let (rf, old) = (Replication::Simple(3), racked(&[("a", "x"); 6]));
    for leaver in old.members.iter().map(|member| member.host) {
        let new = ring::shrink(&old, &[leaver]);
        for vnode in old.vnodes.iter() {
            let (before, after) =
                (old.replicas(old.range_of(vnode).first, &rf), new.replicas(new.range_of(vnode).first, &rf));
            assert!(
                after.iter().any(|host| before.contains(host)),
                "vnode {vnode} kept none of its previous replicas"
            );
        }
    }
}

#[test]
fn unequal_racks_are_used_as_evenly_as_they_can() {
    let layout = racked(&[("a", "x"), ("a", "x"), ("a", "x"), ("b", "x"), ("c", "x")]);
    for rf in 1..=7 {
        assert_replicas_spread(&layout, &Replication::Simple(rf));
    }
    // Both small racks are always used, so the large one gives one replica.
    let placement = Placement::new(&layout, &Replication::Simple(3));
    assert_eq!(placement.load(layout.members.iter().find(|m| m.rack == "b").unwrap().host), 64);
}

#[test]
fn every_data_center_gets_its_own_replicas() {
    let layout = racked(&[("a", "x"), ("b", "x"), ("a", "y"), ("b", "y"), ("b", "y"), ("a", "z")]);
    let wanted = centers(&[("x", 3), ("y", 2), ("nowhere", 2)]);
    assert_replicas_spread(&layout, &wanted);
    for vnode in layout.vnodes.iter() {
        let replicas = layout.replicas(layout.range_of(vnode).first, &wanted);
        let by_center =
            |center| replicas.iter().filter(|&&h| layout.member(h).unwrap().data_center == center).count();
        assert_eq!((by_center("x"), by_center("y"), by_center("z")), (2, 2, 0), "{vnode}");
    }
}

#[test]
fn data_loss_is_reported_exactly_where_the_walk_finds_no_replica() {
    let before = racked(&[("a", "x"), ("a", "y"), ("a", "z")]);
    let factors = (0..8).map(|bits| centers(&[("x", bits & 1), ("y", bits & 2), ("z", bits & 4)]));
    for replication in factors.chain([0, 1, 4].map(Replication::Simple)) {
        let keyspaces = [KeyspaceDef { replication: replication.clone(), ..ring::keyspace(1) }];
        for leaver in &before.members {
            let after = ring::shrink(&before, &[leaver.host]);
            let [old, new] = [&before, &after].map(|layout| Placement::new(layout, &replication));
            let is_lost = |vnode: &Vnode| !old.replicas(*vnode).is_empty() && new.replicas(*vnode).is_empty();
            let losses = data_loss(&before, &ChangeTarget::of(&after), &keyspaces, |_, _, _| false);
            assert_eq!(
                losses.iter().map(|loss| loss.vnodes as usize).sum::<usize>(),
                before.vnodes.iter().filter(is_lost).count(),
                "{replication:?} without {}",
                leaver.data_center
            );
        }
    }
}

#[test]
fn moves_list_every_gained_range_and_its_sources() {
    let old = racked(&[("a", "x"), ("b", "x"), ("c", "x")]);
    let joined = member_in(9, "a", "x");
    let new = join(&old, vec![joined.clone()]);
    let rf = Replication::Simple(2);
    let (before, after) = (Placement::new(&old, &rf), Placement::new(&new, &rf));
    let found = moves(&old, &new, &rf);
    for one in &found {
        assert_eq!(one.range, new.range_of(one.vnode));
        assert_eq!(one.from, before.replicas(one.vnode));
    }
    let gains: usize = old
        .vnodes
        .iter()
        .map(|v| {
            let had: BTreeSet<_> = before.replicas(v).iter().collect();
            after.replicas(v).iter().filter(|h| !had.contains(h)).count()
        })
        .sum();
    assert_eq!(found.len(), gains);
    assert_eq!(found.iter().filter(|m| m.to == joined.host).count(), after.load(joined.host) as usize);
    assert!(moves(&new, &new, &rf).is_empty());
}
