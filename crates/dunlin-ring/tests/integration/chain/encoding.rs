//! Encoding of large chains, and decoding of earlier formats.

use crate::ring::{bootstrap_with, member};
use bytes::Bytes;
use dunlin_ring::{LayoutChain, StagedChange};
use std::collections::BTreeMap;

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

/// Both files contain a join, a removal and a cancelled removal; the second also has a replication change and
/// a candidate.
#[test]
fn legacy_chain_formats_are_decoded() {
    let hosts = [1, 2, 3, 4].map(|number| member(number).host);
    let files: [&[u8]; 2] = [include_bytes!("../../golden/chain-1"), include_bytes!("../../golden/chain-4")];
    for (file, keyspaces) in files.into_iter().zip([0, 1]) {
        let chain = LayoutChain::decode(&Bytes::from_static(file)).unwrap();
        let pending: BTreeMap<_, _> =
            chain.pending_changes().map(|(host, change)| (host, change.name())).collect();
        assert_eq!(pending, BTreeMap::from([(hosts[2], "remove"), (hosts[3], "join")]));
        assert_eq!((chain.pending_keyspaces().count(), chain.in_transition()), (keyspaces, keyspaces > 0));
        assert_eq!(LayoutChain::decode(&chain.encode()), Ok(chain));
    }
}
