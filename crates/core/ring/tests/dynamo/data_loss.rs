//! Tests that no layout drops the last replica of a range unless an operator accepted the loss.

use crate::chain::cluster::{decide, settle};
use crate::chain::decisions::staged;
use crate::ring::{bootstrap_with, join, keyspace, member_in};
use dunlin_ring::{
    ChangeSubject, DataLoss, Decision, Layout, LayoutChain, LayoutPreview, LossCause, Member, Placement,
    StageError, StagedChange,
};
use dunlin_types::HostId;
use dunlin_types::schema::{KeyspaceDef, Replication};
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Nodes 1 to 4 are in dc1, all others in dc2.
pub fn node(number: u64) -> Member {
    Member { weight: 100, ..member_in(number, "r1", if number <= 4 { "dc1" } else { "dc2" }) }
}

pub fn host(number: u64) -> HostId {
    node(number).host
}

pub fn cluster(nodes: u64) -> LayoutChain {
    LayoutChain::bootstrap(join(&bootstrap_with(64, node(1)), (2..=nodes).map(node).collect()))
}

pub fn in_center(name: &str, factor: u32) -> Replication {
    Replication::NetworkTopology([(name.to_owned(), factor)].into())
}

fn in_dc2(factor: u32) -> [KeyspaceDef; 1] {
    [KeyspaceDef { replication: in_center("dc2", factor), ..keyspace(1) }]
}

/// Stages a change with the data loss check, as an operator command does.
fn stage_as_operator(
    chain: &mut LayoutChain,
    (number, change): (u64, StagedChange),
    keyspaces: &[KeyspaceDef],
    accepted: &[&str],
) -> Result<(), Vec<DataLoss>> {
    let (by, accepted) = (host(number), accepted.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>());
    match chain.stage_checked(by, &ChangeSubject::Host(by), keyspaces, &accepted, |chain| {
        chain.stage(by, by, change)
    }) {
        Ok(_) => Ok(()),
        Err(StageError::DataLoss(losses)) => Err(losses),
        Err(error) => panic!("{error}"),
    }
}

/// Runs the protocol to completion on nodes 1 to 9, except `down`. All nodes share one chain.
fn converge(chain: &mut LayoutChain, keyspaces: &[KeyspaceDef], down: &[u64]) {
    let live: BTreeSet<HostId> = (1..=9).filter(|number| !down.contains(number)).map(host).collect();
    settle(chain, &live, keyspaces);
}

fn blocked(chain: &LayoutChain, keyspaces: &[KeyspaceDef]) -> Vec<ChangeSubject> {
    chain.blocked_changes(keyspaces).into_iter().map(|blocked| blocked.subject).collect()
}

#[test]
fn every_change_that_drops_the_last_copy_is_rejected_until_the_loss_is_accepted() {
    let update = |member| StagedChange::Join(member);
    let changes = [
        (5, StagedChange::Leave, LossCause::NoOwner),
        (5, StagedChange::Remove, LossCause::NoOwner),
        (5, StagedChange::ForceRemove, LossCause::NoOwner),
        (5, StagedChange::Replace(node(9)), LossCause::NoSource),
        (5, update(Member { weight: 1, ..node(5) }), LossCause::NoOwner),
        (5, update(Member { data_center: "DC2".into(), ..node(5) }), LossCause::NoOwner),
        // Other nodes' weights leave the only node of dc2 without a vnode.
        (1, update(Member { weight: u32::MAX, ..node(1) }), LossCause::NoOwner),
        (9, update(Member { weight: u32::MAX, data_center: "dc1".into(), ..node(9) }), LossCause::NoOwner),
    ];
    for (number, change, cause) in changes {
        let (mut chain, keyspaces) = (cluster(5), in_dc2(1));
        let down: &[u64] = if change.declares_dead() { &[5] } else { &[] };
        let losses =
            stage_as_operator(&mut chain, (number, change.clone()), &keyspaces, &["other"]).unwrap_err();
        let found: Vec<_> =
            losses.iter().map(|loss| (loss.keyspace.as_str(), loss.cause, loss.vnodes)).collect();
        assert_eq!(found, [("ks", cause, 64)], "{change:?}");
        assert_eq!(chain, cluster(5), "a rejected change must leave the chain unchanged");

        // Changes from a node's configuration are staged unchecked; the proposer performs the check.
        chain.stage(host(number), host(number), change.clone()).unwrap();
        converge(&mut chain, &keyspaces, down);
        assert_eq!(chain.newest(), cluster(5).newest(), "{change:?}");
        assert_eq!(blocked(&chain, &keyspaces), [ChangeSubject::Host(host(number))]);

        stage_as_operator(&mut chain, (number, change.clone()), &keyspaces, &["ks"]).unwrap();
        let mut chain = LayoutChain::decode(&chain.encode()).unwrap();
        assert_eq!(chain.pending_keyspaces().count(), 0, "an acceptance must not count as a keyspace change");
        converge(&mut chain, &keyspaces, down);
        assert_eq!((chain.completed().version, chain.pending_changes().count()), (3, 0), "{change:?}");
    }
}

#[test]
fn a_rejection_names_the_keyspace_the_share_and_the_remedy() {
    let losses =
        stage_as_operator(&mut cluster(4), (4, StagedChange::Remove), &[keyspace(1)], &[]).unwrap_err();
    assert_eq!(
        losses[0].to_string(),
        "keyspace ks would lose 25% of its ranges (16 of 64): their only replicas are on n4 (if a disk is intact, \
         start that node again and decommission it instead)"
    );
    stage_as_operator(&mut cluster(4), (4, StagedChange::Leave), &[keyspace(1)], &[]).unwrap();
    stage_as_operator(&mut cluster(4), (4, StagedChange::Remove), &[keyspace(2)], &[]).unwrap();
}

#[test]
fn only_one_of_two_jointly_unsafe_changes_proceeds() {
    for (change, down) in [(StagedChange::Leave, &[][..]), (StagedChange::Remove, &[5, 6])] {
        let (mut here, mut there, keyspaces) = (cluster(6), cluster(6), in_dc2(2));
        stage_as_operator(&mut here, (5, change.clone()), &keyspaces, &[]).unwrap();
        stage_as_operator(&mut here.clone(), (6, change.clone()), &keyspaces, &[]).unwrap_err();
        stage_as_operator(&mut there, (6, change), &keyspaces, &[]).unwrap();
        here.merge(&there);
        converge(&mut here, &keyspaces, down);
        assert_eq!([5, 6].iter().filter(|number| here.newest().contains(host(**number))).count(), 1);
        assert_eq!(blocked(&here, &keyspaces).len(), 1);
    }
}

#[test]
fn a_keyspace_does_not_move_to_a_data_center_whose_last_node_leaves() {
    let (mut chain, keyspaces) = (cluster(5), [keyspace(3)]);
    chain.stage(host(5), host(5), StagedChange::Leave).unwrap();
    chain.stage_keyspace(host(1), &keyspaces[0], in_center("dc2", 1));
    converge(&mut chain, &keyspaces, &[]);
    assert_eq!(*chain.completed().replication_of(&keyspaces[0]), Replication::Simple(3));
    assert_eq!(blocked(&chain, &keyspaces), [ChangeSubject::Keyspace("ks".into())]);
}

#[test]
fn a_blocked_change_delays_no_other_and_goes_ahead_once_it_is_safe() {
    let (mut chain, keyspaces) = (cluster(5), in_dc2(1));
    chain.stage(host(5), host(5), StagedChange::Leave).unwrap();
    stage_as_operator(&mut chain, (4, StagedChange::Leave), &keyspaces, &[]).unwrap();
    converge(&mut chain, &keyspaces, &[]);
    assert!(!chain.completed().contains(host(4)) && chain.completed().contains(host(5)));
    chain.stage(host(6), host(6), StagedChange::Join(node(6))).unwrap();
    converge(&mut chain, &keyspaces, &[]);
    assert!(chain.completed().contains(host(6)) && !chain.completed().contains(host(5)));
}

#[test]
fn an_acceptance_covers_one_change_of_one_host() {
    let (mut chain, keyspaces) = (cluster(6), [keyspace(1)]);
    stage_as_operator(&mut chain, (6, StagedChange::Remove), &keyspaces, &["ks"]).unwrap();
    stage_as_operator(&mut chain, (5, StagedChange::Remove), &keyspaces, &[]).unwrap_err();
    assert_eq!(
        blocked(&chain, &[KeyspaceDef { id: 8, ..keyspace(1) }]).len(),
        1,
        "the keyspace was created again"
    );
    chain.abort(host(6)).unwrap();
    stage_as_operator(&mut chain, (6, StagedChange::Remove), &keyspaces, &[]).unwrap_err();
}

#[test]
fn a_change_is_aborted_if_a_new_keyspace_would_lose_data() {
    let (mut chain, keyspaces) = (cluster(5), in_dc2(1));
    let live: BTreeSet<HostId> = (1..=5).map(host).collect();
    chain.stage(host(5), host(5), StagedChange::Leave).unwrap();
    assert_eq!(decide(&mut chain, &live, &[]), Some(Decision::Begin));
    assert_eq!(settle(&mut chain, &live, &keyspaces), [Decision::Abort]);
    assert!(!chain.in_transition() && chain.completed().contains(host(5)));
}

/// An abort withdraws the acceptance of a loss, which matters only before the switch.
#[test]
fn an_abort_does_not_hold_back_a_change_that_has_switched() {
    let (mut chain, keyspaces) = (cluster(3), [keyspace(1)]);
    let live = [host(1), host(2)].into();
    stage_as_operator(&mut chain, (3, StagedChange::Remove), &keyspaces, &["ks"]).unwrap();
    for (reached, after_abort) in [(Decision::Begin, Decision::Abort), (Decision::Switch, Decision::Finish)] {
        assert_eq!(decide(&mut chain, &live, &keyspaces), Some(reached));
        let mut aborted = chain.clone();
        aborted.abort(host(3)).unwrap();
        assert_eq!(settle(&mut aborted, &live, &keyspaces), [after_abort]);
    }
}

/// Returns whether a range loses its data, from the replicas of every vnode in both layouts.
fn loses_a_range(before: &Layout, after: &Layout, replication: &Replication) -> bool {
    let (old, new) = (Placement::new(before, replication), Placement::new(after, replication));
    before.vnodes.iter().any(|vnode| {
        let holders = old.replicas(vnode);
        let has_no_source = holders.iter().all(|host| after.removed.contains(host));
        !holders.is_empty() && (has_no_source || new.replicas(vnode).is_empty())
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// The check does not search for the vnodes to move, whereas a forecast does.
    #[test]
    fn changes_are_blocked_exactly_if_the_resulting_layout_would_lose_data(
        changes in prop::collection::vec((1..=8u64, 0..6usize), 1..5),
        factor in 1..=2u32,
        is_in_dc2 in any::<bool>(),
    ) {
        let mut chain = cluster(6);
        for (number, kind) in changes {
            let change = match kind {
                0 => StagedChange::Leave,
                1 => StagedChange::Remove,
                _ => StagedChange::Join(Member { weight: [0, 3, 100, 10_000][kind - 2], ..node(number) }),
            };
            let _ = chain.stage(host(number), host(number), change);
        }
        let keyspaces = if is_in_dc2 { in_dc2(factor) } else { [keyspace(factor)] };
        let loses = |after: &Layout| loses_a_range(chain.completed(), after, &keyspaces[0].replication);
        let LayoutPreview { after, blocked, .. } = chain.forecast(&keyspaces);
        prop_assert!(!loses(&after));
        prop_assert!(blocked.is_empty() || loses(&chain.forecast(&[]).after));
        prop_assert_eq!(chain.blocked_changes(&keyspaces), blocked);
    }
}

#[test]
fn removal_is_rejected_while_all_remaining_replicas_are_resynchronising() {
    let (mut chain, keyspaces) = (cluster(3), [keyspace(3)]);
    let all = [1, 2, 3].map(host);
    assert!(!chain.has_stale_source(&keyspaces[0], &all, &all), "no node is being removed");
    stage_as_operator(&mut chain, (3, StagedChange::Remove), &keyspaces, &[]).unwrap();
    assert!(!chain.has_stale_source(&keyspaces[0], &all[2..], &all), "that range has no source at all");
    let mut check = |resyncing: &[HostId], accepted: &[String]| {
        chain.check_sources((host(1), host(3)), resyncing, &keyspaces, accepted)
    };
    check(&all[..1], &[]).unwrap();
    let Err(StageError::DataLoss(losses)) = check(&all[..2], &[]) else { panic!("the removal is allowed") };
    assert_eq!((losses[0].cause, losses[0].vnodes), (LossCause::StaleSource, 64));
    check(&all[..2], &["ks".to_owned()]).unwrap();
}

#[test]
fn removal_waits_for_a_second_replica_unless_the_loss_is_accepted() {
    let (mut chain, keyspaces) = (staged(5, 3, StagedChange::Remove), [keyspace(3)]);
    let live = [1, 4, 5].map(host).into();
    assert!(chain.keyspaces_without_quorum(&keyspaces).is_empty());
    assert_eq!(chain.waits_for(&live, &keyspaces), [host(2)].into());

    chain.check_sources((host(1), host(3)), &[], &keyspaces, &["ks".to_owned()]).unwrap();
    assert_eq!(chain.keyspaces_without_quorum(&keyspaces), ["ks".to_owned()].into());
    assert_eq!(chain.waits_for(&live, &keyspaces), [].into());
}

#[test]
fn an_acceptance_outlasts_the_abort_and_the_completion_of_other_changes() {
    let (mut chain, keyspaces) = (cluster(5), in_dc2(1));
    // The replacement waits, because node 9 is down.
    stage_as_operator(&mut chain, (5, StagedChange::Replace(node(9))), &keyspaces, &["ks"]).unwrap();
    for number in [3, 4] {
        stage_as_operator(&mut chain, (number, StagedChange::Leave), &keyspaces, &[]).unwrap();
    }
    chain.abort(host(3)).unwrap();
    converge(&mut chain, &keyspaces, &[9]);
    assert_eq!([3, 4, 5].map(|number| chain.completed().contains(host(number))), [true, false, true]);
    assert_eq!(blocked(&chain, &keyspaces), []);
}

#[test]
fn changes_that_are_safe_only_together_are_not_blocked() {
    let (mut here, mut there, keyspaces) = (cluster(5), cluster(5), in_dc2(1));
    let moved = Member { data_center: "dc3".into(), ..node(5) };
    here.stage(host(5), host(5), StagedChange::Join(moved)).unwrap();
    there.stage_keyspace(host(1), &keyspaces[0], in_center("dc3", 1));
    assert_eq!([&here, &there].map(|chain| blocked(chain, &keyspaces).len()), [1, 1]);
    here.merge(&there);
    assert_eq!(blocked(&here, &keyspaces), []);
}

#[test]
fn a_change_to_zero_replicas_is_blocked() {
    let (mut chain, keyspaces) = (cluster(3), [keyspace(3)]);
    chain.stage_keyspace(host(1), &keyspaces[0], Replication::Simple(0));
    assert_eq!(blocked(&chain, &keyspaces), [ChangeSubject::Keyspace("ks".into())]);
}

#[test]
fn a_rejection_describes_every_loss() {
    let keyspaces = [keyspace(1), KeyspaceDef { name: "other".into(), ..keyspace(1) }];
    let losses = stage_as_operator(&mut cluster(4), (4, StagedChange::Remove), &keyspaces, &[]).unwrap_err();
    let expected = format!("{}; {}", losses[0], losses[1]);
    assert_eq!(StageError::DataLoss(losses).to_string(), expected);
}
