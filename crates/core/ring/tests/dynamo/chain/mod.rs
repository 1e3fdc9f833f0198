//! Tests of the layout chain: scenarios, merge laws, and convergence of random histories.

pub mod cluster;
pub mod decisions;
mod encoding;
mod histories;
mod missed;
mod voters;

use crate::ring::{fence, keyspace, member, moves};
use cluster::{ChainCluster, THREE};
use dunlin_ring::{FenceMismatch, Member, StageError, StagedChange};
use dunlin_types::schema::Replication;

#[test]
fn many_nodes_join_in_one_step() {
    let mut cluster = ChainCluster::new(5, 1);
    for n in 1..5 {
        cluster.join(n);
    }
    for node in 1..5 {
        cluster.exchange(0, node);
    }
    cluster.converge();
    cluster.assert_members(&[0, 1, 2, 3, 4]);
    assert_eq!(cluster.chains[0].completed().version, 2);
}

#[test]
fn a_joining_node_that_dies_can_be_aborted_and_come_back() {
    let mut cluster = ChainCluster::new(4, 3);
    cluster.join(3);
    cluster.exchange(0, 3);
    cluster.step(0, &cluster.live());
    cluster.down.insert(3);
    cluster.converge();
    assert!(cluster.chains[0].in_transition(), "the change must wait for the joining node");
    let (by, joining) = (cluster.hosts[1], cluster.hosts[3]);
    assert_eq!(cluster.chains[1].abort(by), Err(StageError::NothingStaged(by)));
    assert_eq!(cluster.chains[1].abort(joining), Ok(()));
    cluster.converge();
    cluster.assert_members(&[0, 1, 2]);
    cluster.down.clear();
    cluster.converge();
    cluster.assert_members(&[0, 1, 2]);
    cluster.join(3);
    cluster.converge();
    cluster.assert_members(&[0, 1, 2, 3]);
}

/// Regression: a member that died at the end of a change blocked all later layouts.
#[test]
fn dead_node_can_be_removed_during_a_change() {
    let mut cluster = ChainCluster::new(4, 3);
    cluster.down.insert(2);
    cluster.join(3);
    cluster.exchange(0, 3);
    cluster.step(0, &cluster.live());
    assert!(cluster.chains[0].in_transition());
    let by = cluster.hosts[0];
    assert_eq!(cluster.chains[0].stage(by, cluster.hosts[2], StagedChange::Remove), Ok(true));
    cluster.converge();
    cluster.assert_members(&[0, 1, 3]);
    let [known, removed] = [0, 2].map(|at| fence(&cluster.chains[at]));
    assert_eq!(known.check_write(removed), Err(FenceMismatch::SenderStale));
    cluster.down.clear();
    cluster.converge();
    cluster.assert_members(&[0, 1, 3]);
}

#[test]
fn leave_completes_or_can_be_aborted() {
    let mut cluster = ChainCluster::new(3, 3);
    let leaving = cluster.hosts[1];
    cluster.chains[1].stage(leaving, leaving, StagedChange::Leave).unwrap();
    cluster.converge();
    cluster.assert_members(&[0, 2]);
    let mut cluster = ChainCluster::new(3, 3);
    cluster.chains[1].stage(leaving, leaving, StagedChange::Leave).unwrap();
    cluster.step(1, &cluster.live());
    cluster.exchange(0, 1);
    cluster.down.insert(2);
    assert!(cluster.chains[0].in_transition());
    cluster.chains[0].abort(leaving).unwrap();
    cluster.converge();
    for node in [0, 1] {
        let layouts = cluster.chains[node].write_layouts();
        assert!(
            layouts.iter().all(|l| l.contains(leaving)),
            "the abort must take effect while a node is down"
        );
        assert!(
            layouts.iter().all(|l| l.owners() == layouts[0].owners()),
            "the abort must not move any vnode"
        );
    }
    cluster.down.clear();
    cluster.converge();
    cluster.assert_members(&[0, 1, 2]);
}

#[test]
fn only_the_majority_side_of_a_partition_begins_a_change() {
    // One node joins on each side.
    let mut cluster = ChainCluster::new(5, 3);
    cluster.join(3);
    cluster.join(4);
    cluster.down = [0, 1, 3].into();
    cluster.converge();
    assert_eq!(cluster.chains[2].epoch(), 0);
    cluster.down = [2, 4].into();
    cluster.converge();
    cluster.assert_members(&[0, 1, 2, 3]);
    cluster.down.clear();
    cluster.converge();
    cluster.assert_members(&[0, 1, 2, 3, 4]);
    assert_eq!(cluster.chains[0].completed().version, 4);
}

#[test]
fn invalid_changes_are_rejected() {
    let mut cluster = ChainCluster::new(2, 1);
    let [me, other] = [cluster.hosts[0], cluster.hosts[1]];
    let chain = &mut cluster.chains[0];
    assert_eq!(chain.stage(me, me, StagedChange::Leave), Err(StageError::LastMember(me)));
    assert_eq!(chain.stage(me, other, StagedChange::Leave), Err(StageError::NotMember(other)));
    let mut twin = member(2);
    twin.name = "n1".into();
    let taken = StageError::NameTaken { name: "n1".into(), host: me };
    assert_eq!(chain.stage(me, other, StagedChange::Join(twin)), Err(taken));
    let mut same_address = member(2);
    same_address.internode = member(1).internode;
    let taken = StageError::AddressTaken { address: same_address.internode, name: "n1".into(), host: me };
    assert_eq!(chain.stage(me, other, StagedChange::Join(same_address)), Err(taken));
    assert_eq!(chain.stage(me, other, StagedChange::Join(member(2))), Ok(true));
    assert_eq!(chain.stage(me, other, StagedChange::Join(member(2))), Ok(false));
    let mut cluster = ChainCluster::new(2, 2);
    let (lowest, highest) = (*cluster.hosts.iter().min().unwrap(), *cluster.hosts.iter().max().unwrap());
    let chain = &mut cluster.chains[0];
    let rejected = StageError::NoMajority { removed: 1, members: 2 };
    assert_eq!(chain.stage(highest, lowest, StagedChange::Remove), Err(rejected));
    assert_eq!(chain.stage(highest, lowest, StagedChange::ForceRemove), Ok(true));
}

#[test]
fn only_one_of_two_nodes_with_the_same_name_or_address_joins() {
    let shares: [fn(&mut Member, &Member); 2] =
        [|a, b| a.name = b.name.clone(), |a, b| a.internode = b.internode];
    for share in shares {
        let mut cluster = ChainCluster::new(3, 1);
        cluster.join(1);
        let mut twin = member(3);
        share(&mut twin, &member(2));
        let host = twin.host;
        // The two joins are staged concurrently.
        cluster.chains[2].stage(host, host, StagedChange::Join(twin.clone())).unwrap();
        cluster.converge();
        let completed = cluster.chains[0].completed();
        assert_eq!(completed.members.len(), 2);
        let outside = [1, 2].into_iter().find(|n| !completed.contains(cluster.hosts[*n])).unwrap();
        let (host, wanted) = (cluster.hosts[outside], [member(2), twin][outside - 1].clone());
        assert!(cluster.chains[outside].stage(host, host, StagedChange::Join(wanted)).is_err());
        // Removing the rejected node clears its pending join.
        let me = cluster.hosts[0];
        assert_eq!(cluster.chains[0].stage(me, host, StagedChange::Remove), Ok(true));
        assert_eq!(cluster.chains[0].pending_changes().count(), 0);
    }
}

#[test]
fn address_changes_while_a_member_is_down() {
    let mut cluster = ChainCluster::new(3, 3);
    let mut moved = member(1);
    moved.internode = "10.9.9.9:7000".parse().unwrap();
    let host = moved.host;
    cluster.down.insert(2);
    assert_eq!(cluster.chains[0].stage(host, host, StagedChange::Join(moved.clone())), Ok(true));
    cluster.converge();
    assert_eq!(cluster.chains[1].completed().member(host), Some(&moved));
    cluster.down.clear();
    cluster.converge();
    assert_eq!(cluster.chains[2].completed().member(host), Some(&moved));
}

/// Returns node 4 as a replacement with the name and address of node 2.
fn replacement(cluster: &ChainCluster) -> Member {
    let dead = cluster.chains[0].completed().member(cluster.hosts[2]).unwrap();
    Member { name: dead.name.clone(), internode: dead.internode, ..member(5) }
}

#[test]
fn replacement_inherits_the_dead_nodes_vnodes_and_nothing_else_moves() {
    let mut cluster = ChainCluster::new(5, 4);
    let (dead, new, by) = (cluster.hosts[2], cluster.hosts[4], replacement(&cluster));
    let before = cluster.chains[0].completed().clone();
    let replace = StagedChange::Replace(by.clone());
    assert_eq!(cluster.chains[4].stage(new, dead, replace.clone()), Ok(true));
    assert_eq!(cluster.chains[4].stage(new, dead, replace), Ok(false));
    cluster.converge();
    assert_eq!(cluster.chains[0].completed(), &before, "a node that is up must not be replaced");
    cluster.down.insert(2);
    cluster.converge();
    cluster.assert_members(&[0, 1, 3, 4]);
    let after = cluster.chains[0].completed();
    assert_eq!(after.member(new), Some(&by));
    for vnode in before.vnodes.iter() {
        let owner = before.owner(vnode);
        assert_eq!(after.owner(vnode), if owner == dead { new } else { owner });
    }
    assert!(moves(&before, after, &THREE).iter().all(|moved| moved.to == new));
    cluster.down.clear();
    cluster.converge();
    cluster.assert_members(&[0, 1, 3, 4]);
    let gone = cluster.chains[0].staging().change(dead);
    assert!(gone.is_some_and(StagedChange::ends_membership), "the replaced node must not rejoin");
}

#[test]
fn removing_a_failed_replacement_allows_another() {
    let mut cluster = ChainCluster::new(6, 4);
    cluster.down.insert(2);
    let [member_host, dead, first, second] = [0, 2, 4, 5].map(|node| cluster.hosts[node]);
    let change = |number| StagedChange::Replace(member(number));
    assert_eq!(cluster.chains[4].stage(first, second, change(5)), Err(StageError::NotMember(second)));
    cluster.chains[4].stage(first, dead, change(5)).unwrap();
    // The replacement dies while the members are waiting for it.
    let live = cluster.live();
    for node in [0, 1, 3] {
        cluster.exchange(4, node);
        cluster.step(node, &live);
    }
    cluster.down.insert(4);
    cluster.converge();
    assert!(cluster.chains[0].in_transition());
    let taken = StageError::BeingReplaced { dead, name: "n5".into(), by: first };
    assert_eq!(cluster.chains[5].stage(second, dead, change(6)), Err(taken));
    cluster.chains[0].stage(member_host, first, StagedChange::Remove).unwrap();
    cluster.converge();
    assert!(cluster.chains[0].newest().contains(dead) && !cluster.chains[0].newest().contains(first));
    cluster.chains[5].stage(second, dead, change(6)).unwrap();
    cluster.converge();
    cluster.assert_members(&[0, 1, 3, 5]);
}

#[test]
fn concurrently_removed_node_does_not_become_a_replacement() {
    let mut cluster = ChainCluster::new(6, 4);
    let [dead, first, second] = [2, 4, 5].map(|node| cluster.hosts[node]);
    let change = |number| StagedChange::Replace(member(number));
    cluster.chains[4].stage(first, dead, change(5)).unwrap();
    cluster.exchange(4, 1);
    cluster.remove(0, 4);
    cluster.down.extend([2, 4]);
    cluster.converge();
    assert_eq!(cluster.chains[5].pending_changes().count(), 0);
    cluster.chains[5].stage(second, dead, change(6)).unwrap();
    cluster.converge();
    cluster.assert_members(&[0, 1, 3, 5]);
}

#[test]
fn removals_that_leave_no_majority_wait() {
    // Each of the three nodes removes the next. Any two of these removals together would leave a single node,
    // and each node could then continue without the others.
    let mut cluster = ChainCluster::new(3, 3);
    for (by, gone) in [(0, 1), (1, 2), (2, 0)] {
        let (by_host, gone) = (cluster.hosts[by], cluster.hosts[gone]);
        assert_eq!(cluster.chains[by].stage(by_host, gone, StagedChange::Remove), Ok(true));
    }
    cluster.exchange(0, 1);
    for node in [0, 1] {
        let is_alone = |host| host == cluster.hosts[node];
        assert!(!cluster.chains[node].is_quorum(is_alone, |_| false), "node {node} alone");
    }
    cluster.converge();
    cluster.assert_members(&[0, 1, 2]);
    for gone in [1, 2] {
        assert_eq!(cluster.chains[0].abort(cluster.hosts[gone]), Ok(()));
    }
    cluster.converge();
    cluster.assert_members(&[1, 2]);
}

#[test]
fn change_in_progress_completes_although_every_voter_is_being_removed() {
    let mut cluster = ChainCluster::new(4, 3);
    cluster.join(3);
    cluster.exchange(0, 3);
    cluster.step(0, &cluster.live());
    for (by, gone) in [(0, 1), (1, 2), (2, 0)] {
        cluster.remove(by, gone);
    }
    for (a, b) in [(0, 1), (1, 2), (0, 1)] {
        cluster.exchange(a, b);
    }
    cluster.converge();
    cluster.assert_members(&[0, 1, 2, 3]);
}

/// Returns a four-member cluster whose last member is dead. Its removal is staged at node 0 and has reached
/// node 1.
fn removing() -> ChainCluster {
    let mut cluster = ChainCluster::new(4, 4);
    cluster.down.insert(3);
    cluster.remove(0, 3);
    cluster.exchange(0, 1);
    cluster
}

/// Regression: an abort cancelled a later request for the same removal.
#[test]
fn repeated_removal_survives_concurrent_aborts() {
    for aborts in 1..4 {
        let mut cluster = removing();
        let dead = cluster.hosts[3];
        cluster.chains[0].abort(dead).unwrap();
        for _ in 1..aborts {
            cluster.remove(0, 3);
            cluster.chains[0].abort(dead).unwrap();
        }
        cluster.remove(1, 3);
        cluster.converge();
        cluster.assert_members(&[0, 1, 2]);
    }
}

#[test]
fn abort_cancels_every_removal_it_has_observed() {
    let mut cluster = removing();
    cluster.remove(1, 3);
    cluster.remove(2, 3);
    cluster.exchange(1, 2);
    cluster.chains[2].abort(cluster.hosts[3]).unwrap();
    cluster.converge();
    assert_eq!(cluster.chains[0].pending_changes().count(), 0);
    assert!(cluster.chains[0].newest().contains(cluster.hosts[3]));
}

/// Regression: a removal was overridden by the removed node's address change.
#[test]
fn dead_nodes_own_requests_do_not_undo_its_removal() {
    let mut cluster = ChainCluster::new(4, 4);
    let (dead, mut moved) = (cluster.hosts[3], member(4));
    // The node announced several address changes before it died.
    for port in 7001..7004 {
        moved.internode.set_port(port);
        cluster.chains[3].stage(dead, dead, StagedChange::Join(moved.clone())).unwrap();
    }
    cluster.exchange(3, 0);
    cluster.down.insert(3);
    cluster.remove(1, 3);
    cluster.converge();
    cluster.assert_members(&[0, 1, 2]);
}

#[test]
fn repeated_replication_change_survives_a_concurrent_abort() {
    let mut cluster = ChainCluster::new(3, 3);
    let (ks, two) = (keyspace(1), Replication::Simple(2));
    assert!(cluster.chains[0].stage_keyspace(cluster.hosts[0], &ks, two.clone()));
    cluster.exchange(0, 1);
    assert!(cluster.chains[0].abort_keyspace(&ks.name));
    assert!(!cluster.chains[0].abort_keyspace(&ks.name));
    assert!(cluster.chains[1].stage_keyspace(cluster.hosts[1], &ks, two.clone()));
    cluster.converge();
    assert_eq!(cluster.chains[2].completed().replication_of(&ks), &two);
    // Revert to the replication in the keyspace definition, which has not been updated yet.
    assert!(cluster.chains[1].stage_keyspace(cluster.hosts[1], &ks, ks.replication.clone()));
    cluster.converge();
    assert_eq!(cluster.chains[2].completed().replication_of(&ks), &ks.replication);
}

#[test]
fn a_member_has_nothing_to_join() {
    let mut cluster = ChainCluster::new(3, 3);
    let (me, chain) = (cluster.hosts[1], &mut cluster.chains[1]);
    assert_eq!(chain.stage(me, me, StagedChange::Join(member(2))), Ok(false));
    assert!(!StagedChange::Join(member(2)).ends_membership() && chain.is_settled());
}

#[test]
fn only_other_removals_count_towards_the_majority_check() {
    let mut cluster = ChainCluster::new(3, 3);
    let (hosts, chain) = (cluster.hosts.clone(), &mut cluster.chains[0]);
    assert_eq!(chain.stage(hosts[1], hosts[1], StagedChange::Leave), Ok(true));
    for _ in 0..2 {
        assert_eq!(chain.stage(hosts[0], hosts[2], StagedChange::Remove), Ok(true));
    }
    let rejected = chain.stage(hosts[0], hosts[1], StagedChange::Remove);
    assert_eq!(rejected, Err(StageError::NoMajority { removed: 2, members: 3 }));
}

#[test]
fn replacement_target_returns_the_replaced_member() {
    let mut cluster = ChainCluster::new(4, 3);
    let (hosts, chain) = (cluster.hosts.clone(), &mut cluster.chains[0]);
    chain.stage(hosts[3], hosts[2], StagedChange::Replace(member(4))).unwrap();
    assert_eq!(
        (chain.replacement_target(hosts[3]), chain.replacement_target(hosts[1])),
        (Some(hosts[2]), None)
    );
}

#[test]
fn merging_an_abort_reports_a_change() {
    let mut cluster = ChainCluster::new(4, 3);
    cluster.join(3);
    cluster.exchange(3, 0);
    cluster.chains[0].abort(cluster.hosts[3]).unwrap();
    let aborted = cluster.chains[0].clone();
    assert!(cluster.chains[3].merge(&aborted) && !cluster.chains[3].merge(&aborted));
}
