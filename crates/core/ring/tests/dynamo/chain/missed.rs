//! The transfers that members miss while topology changes go on without them.

use crate::chain::cluster::{decide, decide_on, settle};
use crate::chain::decisions::{host, hosts, staged};
use crate::ring::{facts, keyspace, member, progress};
use dunlin_ring::Decision::{Abort, Begin, CatchUp, Finish, Switch};
use dunlin_ring::{Layout, LayoutChain, MemberProgress, MissedRanges, StagedChange};
use dunlin_types::Token;
use std::collections::BTreeSet;

/// Returns the first tokens of the vnodes for which `holds` is true.
fn vnodes_where(layout: &Layout, holds: impl Fn(Token) -> bool) -> BTreeSet<Token> {
    layout.vnodes.iter().map(|vnode| layout.range_of(vnode).first).filter(|token| holds(*token)).collect()
}

/// Returns the vnodes of which node 1 is a replica.
fn owned(chain: &LayoutChain) -> BTreeSet<Token> {
    let layout = chain.completed();
    vnodes_where(layout, |token| layout.replicas(token, &keyspace(3).replication).contains(&host(1)))
}

fn listed(chain: &LayoutChain, missed: Option<&MissedRanges>) -> BTreeSet<Token> {
    vnodes_where(chain.completed(), |token| missed.is_some_and(|of| of.contains(&keyspace(3), token)))
}

/// Completes a change for the node `subject` while node 1 is down.
fn change_without_node_1(chain: &mut LayoutChain, subject: u64, change: StagedChange) {
    chain.stage(host(2), host(subject), change).unwrap();
    assert_eq!(settle(chain, &hosts(2..=5), &[keyspace(3)]), [Begin, Switch, Finish]);
}

/// Returns a chain in which node 1 has missed the join of node 4 in epoch 2, and its departure in epoch 5.
fn after_join_and_leave() -> LayoutChain {
    let mut chain = staged(3, 4, StagedChange::Join(member(4)));
    settle(&mut chain, &hosts(2..=4), &[keyspace(3)]);
    change_without_node_1(&mut chain, 4, StagedChange::Leave);
    chain
}

#[test]
fn missed_transfers_accumulate() {
    let mut chain = staged(3, 4, StagedChange::Join(member(4)));
    let (mut gained, mut lost) = (BTreeSet::new(), BTreeSet::new());
    let join = |number| (number, StagedChange::Join(member(number)));
    for (subject, change) in [join(4), join(5), (2, StagedChange::Leave), (3, StagedChange::Leave)] {
        let before = owned(&chain);
        change_without_node_1(&mut chain, subject, change);
        gained.extend(owned(&chain).difference(&before));
        lost.extend(before.difference(&owned(&chain)));

        let missed = chain.missed();
        assert_eq!(listed(&chain, missed.gains.get(&host(1))), gained);
        assert_eq!(listed(&chain, missed.handovers.get(&host(1))), lost);
        assert!(missed.gains.keys().chain(missed.handovers.keys()).all(|other| *other == host(1)));
        let is_former = |token| missed.former_owners(&keyspace(3), token).eq([host(1)]);
        assert_eq!(vnodes_where(chain.completed(), is_former), lost);
    }
    assert!(!gained.is_empty() && !lost.is_empty() && !chain.is_settled());
}

#[test]
fn missed_transfers_are_cleared_by_a_report_that_covers_the_last_of_them() {
    let mut chain = after_join_and_leave();
    for (gains_marked, handed_over, decision, left) in
        [(4, 1, None, (1, 1)), (4, 2, Some(CatchUp), (1, 0)), (5, 2, Some(CatchUp), (0, 0))]
    {
        let mut facts = facts(&chain, &hosts(1..=3), &[keyspace(3)]);
        facts.progress.insert(host(1), MemberProgress { gains_marked, handed_over, ..progress(&chain) });
        assert_eq!(decide_on(&mut chain, &facts), decision);
        assert_eq!((chain.missed().gains.len(), chain.missed().handovers.len()), left);
    }
    assert!(chain.is_settled());
}

#[test]
fn no_catch_up_comes_between_a_switch_and_its_finish() {
    let (mut chain, keyspaces) = (staged(3, 4, StagedChange::Join(member(4))), [keyspace(3)]);
    for decision in [Begin, Switch] {
        assert_eq!(decide(&mut chain, &hosts(2..=4), &keyspaces), Some(decision));
    }
    assert_eq!(settle(&mut chain, &hosts(1..=4), &keyspaces), [Finish, CatchUp]);
}

#[test]
fn member_that_has_streamed_but_misses_the_switch_is_a_former_owner() {
    let (mut chain, keyspaces) = (staged(3, 4, StagedChange::Join(member(4))), [keyspace(3)]);
    let before = owned(&chain);
    for decision in [Begin, Switch] {
        assert_eq!(decide(&mut chain, &hosts(1..=4), &keyspaces), Some(decision));
    }
    assert!(chain.missed().is_empty());

    assert_eq!(settle(&mut chain, &hosts(2..=4), &keyspaces), [Finish]);
    assert_eq!(listed(&chain, chain.missed().handovers.get(&host(1))), &before - &owned(&chain));
    assert_eq!(settle(&mut chain, &hosts(1..=4), &keyspaces), [CatchUp]);
}

#[test]
fn member_leaves_only_after_its_missed_handovers() {
    let (mut chain, keyspaces) = (after_join_and_leave(), [keyspace(3)]);
    chain.stage(host(1), host(1), StagedChange::Leave).unwrap();
    let mut facts = facts(&chain, &hosts(1..=3), &keyspaces);
    facts.progress.insert(host(1), MemberProgress { handed_over: 0, ..progress(&chain) });
    assert_eq!([(); 2].map(|()| decide_on(&mut chain, &facts)), [Some(CatchUp), None]);
    assert_eq!(settle(&mut chain, &hosts(1..=3), &keyspaces), [CatchUp, Begin, Switch, Finish]);
}

#[test]
fn missed_transfers_end_with_their_member_or_keyspace() {
    let mut chain = after_join_and_leave();
    change_without_node_1(&mut chain, 1, StagedChange::Remove);
    assert!(chain.is_settled());

    let mut chain = after_join_and_leave();
    chain.stage(host(5), host(5), StagedChange::Join(member(5))).unwrap();
    settle(&mut chain, &hosts(2..=5), &[]);
    assert!(chain.is_settled());
}

#[test]
fn missed_transfers_outlast_an_aborted_removal_of_their_member() {
    let (mut chain, keyspaces) = (after_join_and_leave(), [keyspace(3)]);
    let missed = chain.missed().clone();
    chain.stage(host(2), host(1), StagedChange::Remove).unwrap();
    assert_eq!(decide(&mut chain, &hosts(2..=3), &keyspaces), Some(Begin));
    chain.abort(host(1)).unwrap();
    assert_eq!(settle(&mut chain, &hosts(2..=3), &keyspaces), [Abort]);
    assert_eq!(chain.missed(), &missed);
}

#[test]
fn missed_handovers_alone_keep_the_chain_unsettled() {
    let mut chain = staged(3, 4, StagedChange::Join(member(4)));
    let before = owned(&chain);
    settle(&mut chain, &hosts(2..=4), &[keyspace(3)]);
    assert!(chain.missed().gains.is_empty() && !chain.is_settled());

    let ranges = chain.missed().handovers[&host(1)].of(&keyspace(3));
    let is_listed = |token| ranges.iter().any(|range| range.contains(token));
    assert_eq!(vnodes_where(chain.completed(), is_listed), &before - &owned(&chain));
}
