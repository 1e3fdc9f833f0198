//! Encoding of large chains, and the golden file.

use crate::ring::{bootstrap_with, member};
use bytes::Bytes;
use dunlin_ring::{ChangeSubject, LayoutChain, StagedChange};
use dunlin_testkit::golden;
use dunlin_types::schema::{KeyspaceDef, Replication};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Each side of a partitioned cluster may have proposed a different candidate.
#[test]
fn merged_chain_with_many_candidates_round_trips() {
    let first_member = member(1);
    let (me, alone) = (first_member.host, LayoutChain::bootstrap(bootstrap_with(8, first_member)));
    let mut merged = alone.clone();
    for number in 2..102 {
        let newcomer = member(number);
        let (host, mut other) = (newcomer.host, alone.clone());
        other.stage(host, host, StagedChange::Join(newcomer)).unwrap();
        assert!(other.propose(me, &[me, host].into(), &[]));
        merged.merge(&other);
    }
    assert!(merged.write_layouts().len() > 100);
    assert_eq!(LayoutChain::decode(&merged.encode()), Ok(merged));
}

/// The chain has a candidate, a staged join, and a staged removal with an accepted loss.
#[test]
fn chain_equals_the_golden_file() {
    let [me, dead, newcomer] = [1, 2, 3].map(|number| member(number).host);
    let mut chain = LayoutChain::bootstrap(bootstrap_with(8, member(1)));
    chain.stage(dead, dead, StagedChange::Join(member(2))).unwrap();
    assert!(chain.propose(me, &BTreeSet::from([me, dead]), &[]));
    for host in [me, dead].repeat(4) {
        chain.acknowledge(host);
        if let Some(digest) = chain.candidate_to_sync(host).map(|layout| layout.digest()) {
            chain.set_synced(host, &digest);
        }
        chain.advance(host);
    }
    let name = "ks".to_owned();
    let replication = Replication::Simple(1);
    let keyspaces = [KeyspaceDef {
        name: name.clone(),
        replication,
        sloppy_quorum: false,
        was_sloppy: false,
        durable_writes: true,
        id: 7,
    }];
    let remove = |chain: &mut LayoutChain| chain.stage(me, dead, StagedChange::ForceRemove);
    chain.stage_checked(me, &ChangeSubject::Host(dead), &keyspaces, &[name], remove).unwrap();
    chain.stage(newcomer, newcomer, StagedChange::Join(member(3))).unwrap();
    assert!(chain.propose(me, &BTreeSet::from([me]), &keyspaces));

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
