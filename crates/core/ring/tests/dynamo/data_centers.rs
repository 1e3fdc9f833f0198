//! Tests of what is counted by data centre: local quorums, and the nodes that a replication needs.

use crate::ring::{bootstrap, grow, join, keyspace, member, member_in};
use dunlin_ring::transition::local_group;
use dunlin_ring::{Layout, Member, OwnerChange, Placement, too_few_nodes};
use dunlin_types::schema::{KeyspaceDef, Replication};

/// Returns a layout with nodes 1 and 2 in `dc1`, and node 3 in `dc2`.
fn two_centers() -> Layout {
    join(&bootstrap(16), vec![member(2), member_in(3, "r1", "dc2")])
}

fn by_center(first: u32, second: u32) -> Replication {
    Replication::NetworkTopology([("dc1".into(), first), ("dc2".into(), second)].into())
}

#[test]
fn owners_form_a_local_group_unless_the_strategy_is_simple() {
    let owners = [1, 2, 3].map(|number| member(number).host);
    let group = |replication| {
        local_group(&two_centers(), &KeyspaceDef { replication, ..keyspace(3) }, &owners, "dc1")
    };
    assert_eq!(group(by_center(2, 1)), owners[..2]);
    assert_eq!(group(Replication::Simple(3)), []);
}

#[test]
fn change_needs_local_quorums_if_either_replication_has_them() {
    let old = two_centers();
    let new = grow(&old, [4]);
    let has_local_groups = |before: &Replication, after: &Replication| {
        let placements = (Placement::new(&old, before), Placement::new(&new, after));
        let mut changes = OwnerChange::between((before, after), (&old, &placements.0), (&new, &placements.1));
        changes.next().unwrap().new_groups().count() > 1
    };
    let (simple, local) = (Replication::Simple(3), by_center(2, 1));
    assert!(has_local_groups(&simple, &local) && has_local_groups(&local, &simple));
    assert!(!has_local_groups(&simple, &simple));
}

#[test]
fn too_few_nodes_are_reported_for_the_cluster_or_for_each_data_center() {
    let layout = two_centers();
    for replication in [Replication::Simple(3), by_center(2, 1)] {
        assert_eq!(too_few_nodes(&replication, &layout), [""; 0]);
    }
    assert_eq!(
        too_few_nodes(&Replication::Simple(4), &layout),
        ["4 replicas are requested but the cluster has 3 nodes"]
    );
    assert_eq!(
        too_few_nodes(&by_center(2, 2), &layout),
        ["2 replicas are requested but data center dc2 has 1 node"]
    );
}

#[test]
fn member_without_vnodes_is_named_but_not_counted() {
    let layout = join(&bootstrap(16), vec![Member { weight: 0, ..member(2) }]);
    let expected = "2 replicas are requested but the cluster has 1 node with vnodes \
                    (node.weight is too small to get a vnode on n2)";
    assert_eq!(too_few_nodes(&Replication::Simple(2), &layout), [expected]);
}
