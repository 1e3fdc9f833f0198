//! Tests of the layout and chain encodings: round trips, and rejection of input that no node would write.

use crate::chain::cluster::decide;
use crate::ring::{bootstrap, grow, keyspace, member};
use bytes::Bytes;
use dunlin_ring::chain::EPOCH_MAX;
use dunlin_ring::layout::MEMBERS_MAX;
use dunlin_ring::{
    Layout, LayoutChain, Member, Partitioner, ReplicationOverride, StagedChange, Vnode, VnodeCount,
};
use dunlin_types::codec::stable;
use dunlin_types::schema::{Replication, SchemaStamp};
use dunlin_types::{ClusterId, Hlc, HostId, PartitionerKey};
use std::collections::BTreeSet;

fn layout_decodes(layout: &Layout) -> bool {
    Layout::decode(&layout.encode()).is_ok()
}

fn changed(layout: &Layout, change: impl FnOnce(&mut Layout)) -> Layout {
    let mut layout = layout.clone();
    change(&mut layout);
    layout
}

fn with_altered() -> Layout {
    let centers = Replication::NetworkTopology([("dc-a".into(), 1), ("dc-b".into(), 2)].into());
    changed(&bootstrap(4), |layout| {
        layout
            .altered
            .insert("ks-a".into(), ReplicationOverride { id: 1, replication: Replication::Simple(2) });
        layout.altered.insert("ks-b".into(), ReplicationOverride { id: 2, replication: centers });
    })
}

#[test]
fn layout_round_trips_with_partitioner_and_altered_keyspaces() {
    for layout in [bootstrap(4), with_altered()] {
        for partitioner in [Partitioner::SipHash, Partitioner::Murmur3] {
            let layout = layout.clone().with_partitioner(partitioner);
            let read = Layout::decode(&layout.encode()).unwrap();
            assert!(Layout::decode(&[layout.encode(), vec![0]].concat()).is_err());
            assert_eq!(
                (read.digest(), read.partitioner, read.altered),
                (layout.digest(), partitioner, layout.altered)
            );
        }
    }
    assert_eq!((VnodeCount::try_from(4).unwrap().get(), Vnode(3).to_string()), (4, "3".into()));
}

#[test]
fn duplicate_or_unsorted_names_are_rejected() {
    let bytes = LayoutChain::bootstrap(with_altered()).encode();
    for name in [b"ks-b", b"dc-b"] {
        let at = bytes.windows(4).position(|window| window == name).unwrap() + 3;
        for (letter, is_read) in [(b'c', true), (b'a', false), (b'A', false)] {
            let renamed = [&bytes[..at], &[letter], &bytes[at + 1..]].concat();
            assert_eq!(LayoutChain::decode(&renamed).is_ok(), is_read);
        }
    }
}

#[test]
fn inconsistent_layout_is_rejected() {
    let layout = grow(&bootstrap(4), [2]);
    let reads = |change: fn(&mut Layout)| layout_decodes(&changed(&layout, change));
    assert!(reads(|layout| layout.removed = vec![HostId([1; 16]), HostId([2; 16])]));
    assert!(!reads(|layout| layout.removed = vec![HostId([2; 16]), HostId([1; 16])]));
    assert!(!reads(|layout| layout.removed = vec![HostId([1; 16]); 2]));
    assert!(!reads(|layout| layout.removed = vec![layout.members[0].host]));
    assert!(!reads(|layout| layout.members[1].host = layout.members[0].host));
    assert!(
        !reads(|layout| layout.members.truncate(1)),
        "a vnode owner that is not a member must be rejected"
    );
    assert!(!reads(|layout| layout.version = 0));
    assert!(reads(|layout| layout.doublings = 2), "a ring of one vnode may be doubled");
    assert!(!reads(|layout| layout.doublings = 3));
}

#[test]
fn member_count_is_limited_to_members_max() {
    for (count, is_read) in [(MEMBERS_MAX, true), (MEMBERS_MAX + 1, false)] {
        let members =
            (0..count as u128).map(|n| Member { host: HostId(n.to_be_bytes()), ..member(1) }).collect();
        assert_eq!(layout_decodes(&changed(&bootstrap(4), |layout| layout.members = members)), is_read);
    }
}

/// Builder for encoded chains, including invalid ones. Each host id is one repeated byte.
#[derive(Default)]
struct RawChain {
    epoch: u64,
    schema: SchemaStamp,
    /// The layouts after the completed one.
    later: Vec<Layout>,
    is_switched: bool,
    /// The hosts that have missed gains.
    gains: Vec<u8>,
    /// Observed stamps, as (host, timestamp).
    observed: Vec<(u8, u64)>,
    /// Staged changes, as (timestamp, host); each host stages its own change.
    staged: Vec<(u64, u8)>,
    /// The change that they stage, if it is not a leave.
    change: Option<StagedChange>,
    /// A host that is listed without any staged change.
    without_change: Option<u8>,
}

impl RawChain {
    fn read(&self) -> Option<LayoutChain> {
        let layouts: Vec<_> = [&bootstrap(4)].into_iter().chain(&self.later).map(Layout::encode).collect();
        // Each entry has an epoch and no keyspaces, and there are no missed handovers.
        let missed = (Vec::from_iter(self.gains.iter().map(|&host| ([host; 16], 1u64, 0u8))), 0u8);
        let observed: Vec<_> = self.observed.iter().map(|&(host, stamp)| ([host; 16], stamp)).collect();
        let change = self.change.as_ref().unwrap_or(&StagedChange::Leave);
        let staged = self.staged.iter().map(|&(stamp, host)| ([host; 16], vec![(stamp, [host; 16], change)]));
        let staged: Vec<_> = staged.chain(self.without_change.map(|host| ([host; 16], Vec::new()))).collect();
        // No observed stamps and no staged changes for keyspaces, nor for accepted losses.
        let staging = (observed, staged, [0u8; 4]);
        let parts = (2u8, self.epoch, self.schema, layouts, self.is_switched, missed, staging);
        LayoutChain::decode(&stable::encode(&parts)).ok()
    }
}

#[test]
fn layouts_must_be_those_of_one_change() {
    let reads = |later: &[Layout], is_switched| {
        RawChain { later: later.to_vec(), is_switched, ..RawChain::default() }.read().is_some()
    };
    let next = grow(&bootstrap(4), [2]);
    assert!(reads(&[], false) && !reads(&[], true));
    assert!(reads(std::slice::from_ref(&next), false) && reads(std::slice::from_ref(&next), true));
    assert!(!reads(&[next.clone(), grow(&next, [3])], false));
    let changes: [fn(&mut Layout); 5] = [
        |layout| layout.parent = [9; 32],
        |layout| layout.version = 1,
        |layout| layout.version = u64::MAX,
        |layout| layout.cluster = ClusterId([9; 16]),
        |layout| layout.partitioner_key = PartitionerKey([9; 16]),
    ];
    assert!(changes.into_iter().all(|change| !reads(&[changed(&next, change)], false)));
}

#[test]
fn merge_keeps_the_later_epoch_and_breaks_a_tie_by_the_encoding() {
    let chain = |epoch, host| RawChain { epoch, gains: vec![host], ..RawChain::default() }.read().unwrap();
    // The encoding of epoch 255 sorts after that of 256.
    for (mut loser, mut winner) in [(chain(255, 1), chain(256, 1)), (chain(7, 1), chain(7, 2))] {
        assert!(!winner.merge(&loser));
        assert!(loser.merge(&winner));
        assert_eq!(loser, winner);
    }
}

#[test]
fn no_decision_follows_the_highest_epoch() {
    assert!(RawChain { epoch: EPOCH_MAX + 1, ..RawChain::default() }.read().is_none());
    for (epoch, is_due) in [(EPOCH_MAX - 1, true), (EPOCH_MAX, false)] {
        let (mut chain, host) = (RawChain { epoch, ..RawChain::default() }.read().unwrap(), member(2).host);
        chain.stage(host, host, StagedChange::Join(member(2))).unwrap();
        assert_eq!(decide(&mut chain, &[member(1).host, host].into(), &[]).is_some(), is_due);
    }
}

#[test]
fn stamps_and_hosts_must_be_sorted_and_below_the_maximum() {
    let staging = |heard: &[_], staged: &[_]| {
        RawChain { observed: heard.to_vec(), staged: staged.to_vec(), ..RawChain::default() }.read().is_some()
    };
    assert!(staging(&[(1, 5), (2, 6)], &[(5, 1), (6, 2)]));
    assert!(!staging(&[(1, 5), (1, 6)], &[]) && !staging(&[(1, 0)], &[]) && !staging(&[(1, u64::MAX)], &[]));
    assert!(!staging(&[(1, 5)], &[(5, 1), (5, 1)]) && !staging(&[(1, 5)], &[(6, 1)]));
    assert!(!staging(&[(1, 5)], &[(0, 1)]));
    let gains = |hosts: &[u8]| RawChain { gains: hosts.to_vec(), ..RawChain::default() }.read().is_some();
    assert!(gains(&[1, 2]) && !gains(&[2, 1]) && !gains(&[1, 1]));
    assert!(RawChain { without_change: Some(1), ..RawChain::default() }.read().is_none());
}

#[test]
fn host_joins_as_itself_and_is_replaced_by_another() {
    let reads = |change: fn(Member) -> StagedChange, host: u8| {
        let change = Some(change(Member { host: HostId([host; 16]), ..member(1) }));
        RawChain { observed: vec![(1, 5)], staged: vec![(5, 1)], change, ..RawChain::default() }
            .read()
            .is_some()
    };
    assert!(reads(StagedChange::Join, 1) && !reads(StagedChange::Join, 2));
    assert!(reads(StagedChange::Replace, 2) && !reads(StagedChange::Replace, 1));
}

#[test]
fn chains_that_differ_in_any_part_are_not_equal() {
    let mut chains = [
        RawChain::default(),
        RawChain { later: vec![grow(&bootstrap(4), [2])], ..RawChain::default() },
        RawChain { later: vec![grow(&bootstrap(4), [2])], is_switched: true, ..RawChain::default() },
        RawChain { observed: vec![(1, 5)], ..RawChain::default() },
        RawChain { epoch: 1, ..RawChain::default() },
        RawChain { schema: (Hlc::default(), member(1).host), ..RawChain::default() },
        RawChain { gains: vec![1], ..RawChain::default() },
    ]
    .map(|parts| parts.read().unwrap())
    .to_vec();
    chains.push(LayoutChain::bootstrap(bootstrap(8)));
    let mut altering = LayoutChain::bootstrap(bootstrap(4));
    altering.stage_keyspace(member(1).host, &keyspace(1), Replication::Simple(2));
    altering.stage(member(1).host, member(2).host, StagedChange::Join(member(2))).unwrap();
    chains.push(altering);
    for (at, chain) in chains.iter().enumerate() {
        assert_eq!(chains.iter().position(|other| other == chain), Some(at));
        assert_eq!(LayoutChain::try_from(Bytes::from(chain.clone())).as_ref(), Ok(chain));
    }
    assert_eq!(chains.iter().map(LayoutChain::digest).collect::<BTreeSet<_>>().len(), chains.len());
}
