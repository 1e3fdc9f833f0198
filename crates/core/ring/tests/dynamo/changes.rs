//! Tests of single changes: when they are staged, applied or withdrawn, and whether they affect ownership.

use crate::chain::cluster::{decide, settle};
use crate::data_loss::{cluster, host, in_center, node};
use crate::ring::keyspace;
use dunlin_ring::{Decision, LayoutChain, Member, StageError, StagedChange, Staging};
use dunlin_types::HostId;
use dunlin_types::schema::KeyspaceDef;
use dunlin_types::schema::Replication::{self, NetworkTopology, Simple};
use std::collections::BTreeSet;

/// Returns nodes 1 to 9, except `down`.
fn all_but(down: &[u64]) -> BTreeSet<HostId> {
    (1..=9).filter(|number| !down.contains(number)).map(host).collect()
}

/// Returns a chain of seven nodes in which a keyspace's change from `old` to `new` has begun.
fn altering(old: Replication, new: Replication) -> (LayoutChain, [KeyspaceDef; 1]) {
    let (mut chain, keyspaces) = (cluster(7), [KeyspaceDef { replication: old, ..keyspace(1) }]);
    chain.stage_keyspace(host(1), &keyspaces[0], new);
    assert_eq!(decide(&mut chain, &all_but(&[]), &keyspaces), Some(Decision::Begin));
    (chain, keyspaces)
}

#[test]
fn replication_change_is_withdrawn_only_if_that_restores_a_quorum_lost_to_a_down_node() {
    let both = NetworkTopology([("dc1".into(), 2), ("dc2".into(), 3)].into());
    for (old, new, is_withdrawn, case) in [
        (Simple(3), Simple(2), true, "the quorum is lost"),
        (in_center("dc1", 3), both, true, "only the quorum in dc1 is lost"),
        (Simple(2), Simple(1), false, "there was no quorum before"),
        (Simple(3), Simple(15), false, "all nodes together are no quorum"),
    ] {
        let (mut chain, keyspaces) = altering(old, new.clone());
        let decision = decide(&mut chain, &all_but(&[3]), &keyspaces);
        assert_eq!(decision == Some(Decision::Withdraw), is_withdrawn, "{case}");
        assert_eq!(chain.staging().keyspace("ks").unwrap().replication, new, "the change stays staged");
    }
}

#[test]
fn removal_goes_ahead_of_a_replication_change_that_lacks_a_quorum() {
    let ((mut chain, keyspaces), live) = (altering(Simple(3), Simple(2)), all_but(&[3]));
    chain.stage(host(1), host(3), StagedChange::Remove).unwrap();
    assert_eq!(decide(&mut chain, &live, &keyspaces), Some(Decision::Abort));
    assert_eq!(decide(&mut chain, &live, &keyspaces), Some(Decision::Begin));
    assert_eq!(chain.newest().removed, [host(3)]);
    assert_eq!(*chain.newest().replication_of(&keyspaces[0]), Simple(3));

    settle(&mut chain, &live, &keyspaces);
    assert_eq!(*chain.completed().replication_of(&keyspaces[0]), Simple(2));
}

#[test]
fn replacement_may_take_the_address_of_another_down_member_but_not_its_name() {
    let mut chain = cluster(4);
    let mut replace = |by| chain.stage(host(9), host(4), StagedChange::Replace(by));
    let taken = StageError::NameTaken { name: "n2".into(), host: host(2) };
    assert_eq!(replace(Member { name: "n2".into(), ..node(9) }), Err(taken));
    assert_eq!(replace(Member { internode: node(2).internode, ..node(9) }), Ok(true));
    assert!(!chain.preview(&all_but(&[4]), &[]).after.contains(host(9)));
    assert!(chain.preview(&all_but(&[2, 4]), &[]).after.contains(host(9)));
}

#[test]
fn merging_a_known_change_reports_nothing_new() {
    let (mut chain, mut staging) = (cluster(2), Staging::default());
    chain.stage(host(2), host(2), StagedChange::Leave).unwrap();
    assert!(staging.merge(chain.staging()));
    assert!(!staging.merge(chain.staging()));
}

#[test]
fn changes_are_named_by_their_kind() {
    use StagedChange::{ForceRemove, Join, Leave, Remove, Replace};
    let names = [Join(node(1)), Leave, Remove, ForceRemove, Replace(node(1))].map(|change| change.name());
    assert_eq!(names, ["join", "leave", "remove", "remove", "replace"]);
}

#[test]
fn ownership_digest_follows_locations_and_shares_but_not_names_or_addresses() {
    let before = cluster(2).completed().clone();
    for (changed, is_same) in [
        (Member { name: "renamed".into(), internode: node(9).internode, ..node(2) }, true),
        (Member { rack: "r2".into(), ..node(2) }, false),
        (Member { data_center: "dc2".into(), ..node(2) }, false),
        (Member { weight: 200, ..node(2) }, false),
    ] {
        let after = before.next(3, vec![node(1), changed], Vec::new());
        assert_eq!(after.ownership_digest() == before.ownership_digest(), is_same, "{:?}", after.members);
    }
}
