//! Tests of the layout and chain encodings: round trips, and rejection of input that no node would write.

use crate::ring::{bootstrap, grow, keyspace, member};
use bytes::Bytes;
use dunlin_ring::layout::MEMBERS_MAX;
use dunlin_ring::{
    Layout, LayoutChain, Member, Partitioner, ReplicationOverride, StagedChange, Vnode, VnodeCount,
};
use dunlin_types::codec::{ByteReader, put_varint};
use dunlin_types::schema::Replication;
use dunlin_types::{ClusterId, HostId, PartitionerKey};
use std::collections::BTreeSet;

fn encoded(layout: &Layout) -> Vec<u8> {
    let mut bytes = Vec::new();
    layout.encode(&mut bytes);
    bytes
}

fn layout_decodes(bytes: &[u8]) -> bool {
    Layout::decode(&mut ByteReader::from_slice(bytes)).is_ok()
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
            let bytes = encoded(&layout);
            let mut reader = ByteReader::from_slice(&bytes);
            let read = Layout::decode(&mut reader).unwrap();
            assert_eq!(reader.remaining(), 0);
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
    let bytes = encoded(&with_altered());
    for name in [b"ks-b", b"dc-b"] {
        let at = bytes.windows(4).position(|window| window == name).unwrap() + 3;
        for (letter, is_read) in [(b'c', true), (b'a', false), (b'A', false)] {
            assert_eq!(layout_decodes(&[&bytes[..at], &[letter], &bytes[at + 1..]].concat()), is_read);
        }
    }
}

#[test]
fn inconsistent_layout_is_rejected() {
    let layout = grow(&bootstrap(4), [2]);
    let reads = |change: fn(&mut Layout)| layout_decodes(&encoded(&changed(&layout, change)));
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
}

#[test]
fn member_count_is_limited_to_members_max() {
    for (count, is_read) in [(MEMBERS_MAX, true), (MEMBERS_MAX + 1, false)] {
        let members =
            (0..count as u128).map(|n| Member { host: HostId(n.to_be_bytes()), ..member(1) }).collect();
        assert_eq!(
            layout_decodes(&encoded(&changed(&bootstrap(4), |layout| layout.members = members))),
            is_read
        );
    }
}

/// Builder for encoded chains, including invalid ones. Each host id and digest is one repeated byte.
#[derive(Default)]
struct RawChain {
    candidates: Vec<Layout>,
    /// Observed stamps, as (host, timestamp).
    observed: Vec<(u8, u64)>,
    /// Staged leaves, as (timestamp, host); each host stages its own leave.
    staged: Vec<(u64, u8)>,
    /// Watermarks, as (host, revision, acknowledged version, synced version).
    watermarks: Vec<(u8, u64, u8, u8)>,
    abandoned: Vec<u8>,
}

impl RawChain {
    fn read(&self) -> Option<LayoutChain> {
        fn list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&T, &mut Vec<u8>)) {
            put_varint(out, items.len() as u64);
            items.iter().for_each(|item| put(item, out));
        }
        let mut out = vec![1];
        bootstrap(4).encode(&mut out);
        list(&mut out, &self.candidates, Layout::encode);
        list(&mut out, &self.observed, |(host, stamp), out| {
            out.extend([*host; 16]);
            put_varint(out, *stamp);
        });
        list(&mut out, &self.staged, |(stamp, host), out| {
            put_varint(out, *stamp);
            out.extend([*host; 32].into_iter().chain([2]));
        });
        // No observed stamps and no staged changes for keyspaces, nor for accepted losses.
        out.extend([0; 4]);
        list(&mut out, &self.watermarks, |(host, revision, ack, sync), out| {
            out.extend([*host; 16]);
            put_varint(out, *revision);
            out.extend([*ack].into_iter().chain([0; 32]).chain([*sync, 1, 1, 1]));
        });
        list(&mut out, &self.abandoned, |digest, out| out.extend([*digest; 32]));
        LayoutChain::decode(&out.into()).ok()
    }
}

#[test]
fn candidates_must_be_unique_sorted_successors_of_the_base() {
    let reads = |candidates: &[Layout]| {
        RawChain { candidates: candidates.to_vec(), ..RawChain::default() }.read().is_some()
    };
    let (next, after) =
        (grow(&bootstrap(4), [2]), changed(&grow(&bootstrap(4), [3]), |layout| layout.version = 3));
    assert!(reads(&[next.clone(), after.clone()]));
    assert!(!reads(&[after, next.clone()]) && !reads(&[next.clone(), next.clone()]));
    let changes: [fn(&mut Layout); 4] = [
        |layout| layout.parent = [9; 32],
        |layout| layout.version = 1,
        |layout| layout.cluster = ClusterId([9; 16]),
        |layout| layout.partitioner_key = PartitionerKey([9; 16]),
    ];
    assert!(changes.into_iter().all(|change| !reads(&[changed(&next, change)])));
}

#[test]
fn stamps_and_watermarks_must_be_sorted_and_below_the_maximum() {
    let staging = |heard: &[_], staged: &[_]| {
        RawChain { observed: heard.to_vec(), staged: staged.to_vec(), ..RawChain::default() }.read().is_some()
    };
    assert!(staging(&[(1, 5), (2, 6)], &[(5, 1), (6, 2)]));
    assert!(!staging(&[(1, 5), (1, 6)], &[]) && !staging(&[(1, 0)], &[]) && !staging(&[(1, u64::MAX)], &[]));
    assert!(!staging(&[(1, 5)], &[(5, 1), (5, 1)]) && !staging(&[(1, 5)], &[(6, 1)]));
    assert!(!staging(&[(1, 5)], &[(0, 1)]));
    let marks = |marks: &[_]| RawChain { watermarks: marks.to_vec(), ..RawChain::default() }.read().is_some();
    assert!(marks(&[(1, 1, 2, 1), (2, 1, 2, 2)]));
    assert!(!marks(&[(1, 1, 2, 1); 2]) && !marks(&[(1, u64::MAX, 2, 1)]) && !marks(&[(1, 1, 2, 3)]));
    assert!(RawChain { abandoned: vec![1, 1], ..RawChain::default() }.read().is_none());
}

#[test]
fn chains_that_differ_in_any_part_are_not_equal() {
    let mut chains = [
        RawChain::default(),
        RawChain { candidates: vec![grow(&bootstrap(4), [2])], ..RawChain::default() },
        RawChain { observed: vec![(1, 5)], ..RawChain::default() },
        RawChain { watermarks: vec![(1, 1, 2, 1)], ..RawChain::default() },
        RawChain { abandoned: vec![1, 2], ..RawChain::default() },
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
