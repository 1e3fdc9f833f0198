//! The preconditions and effects of each decision.

use crate::chain::cluster::{decide, decide_on, settle};
use crate::ring::{bootstrap, facts, grow, keyspace, member, progress};
use dunlin_ring::Decision::{Abort, Begin, Finish, Switch, Withdraw};
use dunlin_ring::{ClusterFacts, LayoutChain, MemberProgress, Obstacle, StagedChange};
use dunlin_types::schema::Replication;
use dunlin_types::{Hlc, HostId};
use std::collections::BTreeSet;

pub fn host(number: u64) -> HostId {
    member(number).host
}

pub fn hosts(numbers: impl IntoIterator<Item = u64>) -> BTreeSet<HostId> {
    numbers.into_iter().map(host).collect()
}

/// Returns the chain of nodes 1 to `members`, with a change staged for the node `subject`.
pub fn staged(members: u64, subject: u64, change: StagedChange) -> LayoutChain {
    let mut chain = LayoutChain::bootstrap(grow(&bootstrap(16), 2..=members));
    chain.stage(host(1), host(subject), change).unwrap();
    chain
}

/// Returns the chain of nodes 1 to 3, in which the join of node 4 has begun.
fn joining() -> LayoutChain {
    let mut chain = staged(3, 4, StagedChange::Join(member(4)));
    assert_eq!(decide(&mut chain, &hosts(1..=4), &[keyspace(3)]), Some(Begin));
    chain
}

#[test]
fn writes_go_to_both_layouts_and_reads_move_at_the_switch() {
    let mut chain = staged(3, 4, StagedChange::Join(member(4)));
    for (decision, epoch, written, read, streamed, voters) in [
        (Begin, 1, &[2, 3][..], 2, Some(3), 3),
        (Switch, 2, &[2, 3], 3, None, 3),
        (Finish, 3, &[3], 3, None, 4),
    ] {
        assert!(!chain.is_settled());
        assert_eq!(decide(&mut chain, &hosts(1..=4), &[keyspace(3)]), Some(decision));
        assert_eq!(Vec::from_iter(chain.write_layouts().iter().map(|layout| layout.version)), written);
        assert_eq!((chain.epoch(), chain.read_layout().version), (epoch, read));
        assert_eq!(chain.layout_to_stream().map(|layout| layout.version), streamed);
        assert_eq!(BTreeSet::from_iter(chain.voters()), hosts(1..=voters));
    }
    assert!(chain.is_settled());
}

#[test]
fn begin_can_be_delayed_and_records_the_schema_version() {
    let mut chain = staged(3, 4, StagedChange::Join(member(4)));
    let facts = ClusterFacts { schema: (Hlc::default(), host(2)), ..facts(&chain, &hosts(1..=4), &[]) };
    assert_eq!(decide_on(&mut chain, &ClusterFacts { delays_begin: true, ..facts.clone() }), None);
    assert_eq!(decide_on(&mut chain, &facts), Some(Begin));
    assert_eq!(chain.schema_version(), facts.schema);
}

#[test]
fn abort_returns_to_the_old_owners_under_a_new_version() {
    let mut chain = joining();
    let old = chain.completed().clone();
    chain.abort(host(4)).unwrap();
    assert_eq!(settle(&mut chain, &hosts(1..=2), &[keyspace(3)]), [Abort]);
    assert_eq!((chain.newest().version, chain.newest().ownership_digest()), (4, old.ownership_digest()));
}

#[test]
fn cancelled_join_is_aborted_although_another_is_staged() {
    let mut chain = joining();
    chain.abort(host(4)).unwrap();
    chain.stage(host(5), host(5), StagedChange::Join(member(5))).unwrap();
    assert_eq!(settle(&mut chain, &hosts(1..=5), &[keyspace(3)]), [Abort, Begin, Switch, Finish]);
    assert_eq!(BTreeSet::from_iter(chain.voters()), hosts([1, 2, 3, 5]));
}

#[test]
fn cancelled_change_of_replication_is_aborted() {
    let (mut chain, keyspaces) = (LayoutChain::bootstrap(grow(&bootstrap(16), 2..=3)), [keyspace(2)]);
    assert!(chain.stage_keyspace(host(1), &keyspaces[0], Replication::Simple(3)));
    assert_eq!(decide(&mut chain, &hosts(1..=3), &keyspaces), Some(Begin));
    assert!(chain.abort_keyspace(&keyspaces[0].name));
    assert_eq!(settle(&mut chain, &hosts(1..=3), &keyspaces), [Abort]);
}

#[test]
fn vnodes_are_not_doubled_during_a_change() {
    let mut chain = joining();
    assert_eq!(chain.with_doubled_vnodes(chain.schema_version()), None);
    settle(&mut chain, &hosts(1..=4), &[keyspace(3)]);
    assert_eq!(chain.with_doubled_vnodes(chain.schema_version()).unwrap().completed().vnodes.get(), 32);
}

#[test]
fn switch_waits_for_a_live_member_unless_it_is_failing_or_overdue() {
    let chain = joining();
    let (behind, streaming) = (MemberProgress::default(), MemberProgress { streamed: 0, ..progress(&chain) });
    let hindered_by = |obstacle| MemberProgress { obstacle: Some(obstacle), ..streaming };
    for (report, is_overdue, expected, case) in [
        (behind, false, None, "it may still learn of the change"),
        (behind, true, Some(Switch), "it has not learned of the change in time"),
        (streaming, true, None, "streaming has no time limit"),
        (hindered_by(Obstacle::Failure), false, Some(Switch), "it cannot stream"),
        (hindered_by(Obstacle::NoSpace), true, None, "its ranges would lack a replica indefinitely"),
    ] {
        let mut facts = ClusterFacts { is_overdue, ..facts(&chain, &hosts(1..=4), &[keyspace(3)]) };
        facts.progress.insert(host(3), report);
        assert_eq!(decide_on(&mut chain.clone(), &facts), expected, "{case}");
    }
}

#[test]
fn switch_needs_the_joining_node_and_a_majority_of_the_new_owners() {
    let chain = joining();
    for failing in [&[4][..], &[2, 3]] {
        let mut facts = ClusterFacts { is_overdue: true, ..facts(&chain, &hosts(1..=4), &[keyspace(3)]) };
        let report = MemberProgress { obstacle: Some(Obstacle::Failure), ..MemberProgress::default() };
        facts.progress.extend(failing.iter().map(|number| (host(*number), report)));
        assert_eq!(decide_on(&mut chain.clone(), &facts), None, "{failing:?}");
    }
}

#[test]
fn finish_needs_a_majority_of_the_new_owners_to_know_the_switch() {
    let mut chain = joining();
    let before_switch = progress(&chain);
    assert_eq!(decide(&mut chain, &hosts(1..=4), &[keyspace(3)]), Some(Switch));
    for (unaware, is_overdue, expected) in
        [(&[4][..], false, None), (&[4], true, Some(Finish)), (&[3, 4], true, None)]
    {
        let mut facts = ClusterFacts { is_overdue, ..facts(&chain, &hosts(1..=4), &[keyspace(3)]) };
        facts.progress.extend(unaware.iter().map(|number| (host(*number), before_switch)));
        assert_eq!(decide_on(&mut chain.clone(), &facts), expected, "{unaware:?}");
    }
}

#[test]
fn change_that_takes_a_quorum_away_is_withdrawn_until_all_are_up() {
    for (members, copies, is_withdrawn) in [(3, 3, true), (4, 3, false), (5, 5, false)] {
        let (mut chain, keyspaces) = (staged(members, 2, StagedChange::Leave), [keyspace(copies)]);
        let (all, live) = (hosts(1..=members), hosts(2..=members));
        assert_eq!(decide(&mut chain, &all, &keyspaces), Some(Begin));
        let expected: &[_] = if is_withdrawn { &[Withdraw] } else { &[Switch, Finish] };
        assert_eq!(settle(&mut chain, &live, &keyspaces), expected);
        assert_eq!(chain.waits_for(&live, &keyspaces), hosts(is_withdrawn.then_some(1)));

        settle(&mut chain, &all, &keyspaces);
        assert!(chain.is_settled() && !chain.completed().contains(host(2)));
    }
}

#[test]
fn change_does_not_begin_while_all_remaining_members_are_down() {
    let mut chain = staged(3, 2, StagedChange::Leave);
    chain.stage(host(3), host(3), StagedChange::Leave).unwrap();
    assert_eq!(decide(&mut chain, &hosts(2..=3), &[]), None);
    assert_eq!(decide(&mut chain, &hosts(1..=3), &[]), Some(Begin));
}

#[test]
fn change_begins_without_a_majority_of_the_new_members_only_if_it_removes_a_node() {
    for (change, expected) in [(StagedChange::Leave, None), (StagedChange::Remove, Some(Begin))] {
        // Of the members 1 and 4 that remain, one is down.
        let mut chain = staged(5, 5, change);
        for leaving in [2, 3] {
            chain.stage(host(leaving), host(leaving), StagedChange::Leave).unwrap();
        }
        assert_eq!(decide(&mut chain, &hosts(1..=3), &[]), expected);
    }
}

#[test]
fn change_that_has_switched_is_not_withdrawn() {
    let (mut chain, keyspaces) = (staged(3, 2, StagedChange::Leave), [keyspace(3)]);
    for decision in [Begin, Switch] {
        assert_eq!(decide(&mut chain, &hosts(1..=3), &keyspaces), Some(decision));
    }
    assert_eq!(decide(&mut chain, &hosts(2..=3), &keyspaces), None);
    assert_eq!(chain.waits_for(&hosts(2..=3), &keyspaces), hosts([1]));

    // The change need not wait for a member that is being removed.
    chain.stage(host(3), host(1), StagedChange::Remove).unwrap();
    assert_eq!(decide(&mut chain, &hosts(2..=3), &keyspaces), Some(Finish));
}

#[test]
fn change_waits_only_for_its_subject_and_for_quorums() {
    let keyspaces = [keyspace(3)];
    assert_eq!(
        LayoutChain::bootstrap(grow(&bootstrap(16), 2..=3)).waits_for(&hosts([1]), &keyspaces),
        hosts([])
    );
    for chain in [staged(3, 4, StagedChange::Join(member(4))), joining()] {
        for (live, awaited) in
            [(&[1, 2, 3, 4][..], &[][..]), (&[1, 2, 4], &[]), (&[1, 2, 3], &[4]), (&[1, 4], &[2, 3])]
        {
            let live = hosts(live.iter().copied());
            assert_eq!(chain.waits_for(&live, &keyspaces), hosts(awaited.iter().copied()));
        }
    }
}
