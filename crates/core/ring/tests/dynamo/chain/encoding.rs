//! Caching of the encoding, and the golden file.

use crate::chain::cluster::{decide_on, settle};
use crate::ring::{bootstrap_with, facts, grow, keyspace, member};
use bytes::Bytes;
use dunlin_ring::{ChangeSubject, ClusterFacts, Decision, LayoutChain, StagedChange};
use dunlin_testkit::golden;
use dunlin_types::Hlc;
use dunlin_types::schema::KeyspaceDef;
use std::sync::Arc;

/// The chain has missed transfers, a change in progress, a staged join, and a staged removal with an accepted loss.
#[test]
fn chain_equals_the_golden_file() {
    let [me, dead, absent, joined, newcomer] = [1, 2, 3, 4, 5].map(|number| member(number).host);
    let mut chain = LayoutChain::bootstrap(grow(&bootstrap_with(8, member(1)), [2, 3]));
    chain.stage(joined, joined, StagedChange::Join(member(4))).unwrap();
    settle(&mut chain, &[me, dead, joined].into(), &[keyspace(3)]);

    let keyspaces = [keyspace(3), KeyspaceDef { name: "single".into(), ..keyspace(1) }];
    let remove = |chain: &mut LayoutChain| chain.stage(me, dead, StagedChange::ForceRemove);
    chain.stage_checked(me, &ChangeSubject::Host(dead), &keyspaces, &["single".into()], remove).unwrap();
    chain.stage(newcomer, newcomer, StagedChange::Join(member(5))).unwrap();
    let facts =
        ClusterFacts { schema: (Hlc::default(), me), ..facts(&chain, &[me, joined].into(), &keyspaces) };
    assert_eq!(decide_on(&mut chain, &facts), Some(Decision::Begin));
    assert!(chain.missed().handovers.contains_key(&absent));

    golden::assert_equal(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/chain"), chain.encode());
    assert_eq!(LayoutChain::decode(&chain.encode()), Ok(chain));
}

#[test]
fn copies_of_a_chain_share_the_staged_changes_until_one_changes_them() {
    let (me, mut chain) = (member(1).host, LayoutChain::bootstrap(bootstrap_with(8, member(1))));
    chain.stage(me, member(2).host, StagedChange::Join(member(2))).unwrap();
    let mut copy = chain.clone();
    assert!(!copy.merge(&LayoutChain::decode(&chain.encode()).unwrap()));
    assert!(Arc::ptr_eq(copy.staging(), chain.staging()));

    copy.abort(member(2).host).unwrap();
    assert_eq!((chain.pending_changes().count(), copy.pending_changes().count()), (1, 0));
    assert_ne!(copy.digest(), chain.digest());
}

#[test]
fn chain_and_its_copies_are_encoded_once() {
    let chain = LayoutChain::bootstrap(bootstrap_with(8, member(1)));
    let (first, copy) = (chain.encode(), chain.clone());
    assert_eq!(Bytes::from(copy).as_ptr(), first.as_ptr());
}
