//! Tests that layout previews match the layouts that are later proposed.

use crate::chain::cluster::decide;
use crate::ring;
use crate::ring::{bootstrap_with, join, member, member_in};
use dunlin_ring::{Decision, LayoutChain, LayoutPreview, Member, Placement, StagedChange, rack_distribution};
use dunlin_types::HostId;
use dunlin_types::schema::Replication;
use std::collections::BTreeSet;

/// Six nodes on three racks of one data centre.
fn six() -> LayoutChain {
    let racked = |n: u64| member_in(n, ["a", "b", "c"][(n % 3) as usize], "dc1");
    LayoutChain::bootstrap(join(&bootstrap_with(64, racked(1)), (2..=6).map(racked).collect()))
}

fn hosts(chain: &LayoutChain) -> BTreeSet<HostId> {
    chain.newest().members.iter().map(|m| m.host).collect()
}

/// Asserts that a change begins with exactly the previewed layout.
fn check(mut chain: LayoutChain, live: &BTreeSet<HostId>) -> LayoutChain {
    let LayoutPreview { before, after, .. } = chain.preview(live, &[]);
    assert_eq!(before.digest(), chain.completed().digest());
    assert_eq!(decide(&mut chain, live, &[]), (before != after).then_some(Decision::Begin));
    assert_eq!(chain.newest().digest(), after.digest());
    chain
}

#[test]
fn every_change_matches_its_preview() {
    let chain = six();
    let live = hosts(&chain);
    let (me, last) = (*live.first().unwrap(), *live.last().unwrap());
    check(chain.clone(), &live);
    let heavy = Member { weight: 3, ..chain.newest().member(last).unwrap().clone() };
    for change in [StagedChange::Leave, StagedChange::Remove, StagedChange::Join(heavy)] {
        let mut chain = chain.clone();
        chain.stage(me, last, change).unwrap();
        check(chain, &live);
    }
    let mut altered = chain.clone();
    assert!(altered.stage_keyspace(me, &ring::keyspace(3), Replication::Simple(5)));
    let altered = check(altered, &live);
    assert_eq!(altered.newest().owners(), chain.newest().owners());
}

#[test]
fn change_staged_during_a_transition_follows_the_change_in_progress() {
    let mut chain = six();
    let mut live = hosts(&chain);
    let (me, last) = (*live.first().unwrap(), *live.last().unwrap());
    let seventh = member(7);
    live.insert(seventh.host);
    chain.stage(me, seventh.host, StagedChange::Join(seventh.clone())).unwrap();
    let mut chain = check(chain, &live);
    assert_eq!(chain.preview(&live, &[]).before, chain.preview(&live, &[]).after);
    chain.stage(me, last, StagedChange::Leave).unwrap();
    let LayoutPreview { before, after, .. } = chain.preview(&live, &[]);
    assert_eq!(before.digest(), chain.newest().digest());
    assert!(after.contains(seventh.host) && !after.contains(last));
    // A removal replaces the change under way, which waits for the node that is removed.
    chain.stage(me, last, StagedChange::Remove).unwrap();
    let LayoutPreview { before, after, .. } = chain.preview(&live, &[]);
    assert_eq!(before.digest(), chain.completed().digest());
    assert_eq!(decide(&mut chain, &live, &[]), Some(Decision::Abort));
    // The abort takes a version, so the digests differ.
    assert_eq!(check(chain, &live).newest().ownership_digest(), after.ownership_digest());
}

#[test]
fn replicas_are_counted_by_rack() {
    let chain = six();
    let layout = chain.completed();
    let of = |replication| rack_distribution(layout, &Placement::new(layout, &replication));
    let three = &of(Replication::Simple(3))["dc1"];
    assert_eq!((three.replicas_min, three.racks_min, three.racks.len()), (3, 3, 3));
    assert_eq!(three.racks.values().sum::<u32>(), 3 * 64);
    let five = &of(Replication::Simple(5))["dc1"];
    assert_eq!((five.replicas_min, five.racks_min), (5, 3));
    assert!(of(Replication::NetworkTopology([("dc2".to_owned(), 3)].into())).is_empty());
}
