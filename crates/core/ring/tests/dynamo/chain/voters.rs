//! The quorums that agree on a decision, and the nodes that propose it.

use crate::chain::cluster::{decide, settle};
use crate::chain::decisions::{host, hosts, staged};
use crate::ring::{keyspace, member};
use dunlin_ring::Decision::{Begin, Finish, Switch};
use dunlin_ring::{LayoutChain, StagedChange};
use dunlin_types::Micros;
use dunlin_types::schema::SchemaStamp;
use std::collections::BTreeSet;

fn is_quorum(chain: &LayoutChain, voted: &[u64], rolled_back: &[u64]) -> bool {
    let is_among = |numbers: &[u64], voter| numbers.iter().any(|number| host(*number) == voter);
    chain.is_quorum(|voter| is_among(voted, voter), |voter| is_among(rolled_back, voter))
}

#[test]
fn quorum_is_a_majority_of_the_old_members_until_the_finish() {
    let mut chain = staged(3, 4, StagedChange::Join(member(4)));
    for decision in [Begin, Switch, Finish] {
        assert!(is_quorum(&chain, &[1, 2], &[]) && !is_quorum(&chain, &[1, 4], &[]));
        assert_eq!(decide(&mut chain, &hosts(1..=4), &[]), Some(decision));
    }
    assert!(is_quorum(&chain, &[1, 2, 4], &[]) && !is_quorum(&chain, &[1, 2], &[]));
}

#[test]
fn rolled_back_voter_counts_only_if_all_remaining_voters_vote() {
    let mut chain = staged(3, 4, StagedChange::Join(member(4)));
    assert!(!is_quorum(&chain, &[1, 2], &[2]) && is_quorum(&chain, &[1, 2, 3], &[2, 3]));
    chain.stage(host(1), host(3), StagedChange::Remove).unwrap();
    assert!(is_quorum(&chain, &[1, 2], &[2]) && !is_quorum(&chain, &[1], &[]));
}

#[test]
fn minority_is_a_quorum_only_if_every_removal_is_forced() {
    let mut chain = staged(5, 5, StagedChange::Remove);
    for number in [3, 4] {
        chain.stage(host(1), host(number), StagedChange::ForceRemove).unwrap();
    }
    assert!(!is_quorum(&chain, &[1, 2], &[]));
    chain.stage(host(1), host(5), StagedChange::ForceRemove).unwrap();
    assert!(is_quorum(&chain, &[1, 2], &[]) && !is_quorum(&chain, &[1], &[]));

    assert_eq!(settle(&mut chain, &hosts(1..=2), &[keyspace(5)]), [Begin, Switch, Finish]);
    assert_eq!(BTreeSet::from_iter(chain.voters()), hosts(1..=2));
}

#[test]
fn schema_of_the_epoch_is_given_up_with_a_majority_of_the_voters() {
    let (older, schema) = (SchemaStamp::default(), (Micros(1), host(3)));
    let mut chain = staged(3, 3, StagedChange::ForceRemove).with_doubled_vnodes(schema).unwrap();
    assert!(chain.awaits_schema(older) && !chain.awaits_schema(schema));
    chain.stage(host(1), host(2), StagedChange::ForceRemove).unwrap();
    assert!(!chain.awaits_schema(older));
}

#[test]
fn forced_removal_of_a_majority_lets_a_switched_change_finish() {
    let (mut chain, keyspaces) = (staged(3, 3, StagedChange::Leave), [keyspace(3)]);
    for decision in [Begin, Switch] {
        assert_eq!(decide(&mut chain, &hosts(1..=3), &keyspaces), Some(decision));
    }
    for number in [2, 3] {
        chain.stage(host(1), host(number), StagedChange::ForceRemove).unwrap();
    }
    for decision in [Finish, Begin, Switch, Finish] {
        assert!(is_quorum(&chain, &[1], &[]));
        assert_eq!(decide(&mut chain, &hosts([1]), &keyspaces), Some(decision));
    }
    assert!(chain.is_settled() && chain.voters().eq([host(1)]));
}

#[test]
fn proposers_are_the_live_voters_that_are_not_being_removed() {
    let chain = staged(4, 4, StagedChange::Remove);
    assert!(chain.proposers(&hosts(2..=5)).eq(hosts(2..=3)));
}

/// Nodes whose removal was forced have returned, after each side removed the other.
#[test]
fn rival_states_of_one_epoch_merge_to_the_same_one() {
    let [mut first, mut second] = [(1, 2), (2, 1)].map(|(me, other)| {
        let mut chain = staged(2, other, StagedChange::ForceRemove);
        settle(&mut chain, &hosts([me]), &[]);
        chain
    });
    assert_eq!(first.epoch(), second.epoch());
    let unmerged = first.clone();
    first.merge(&second);
    second.merge(&unmerged);
    assert_eq!(first.write_layouts(), second.write_layouts());
}
