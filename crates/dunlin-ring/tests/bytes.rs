//! Layouts and chains as bytes: what comes back, and what is refused because no node writes it.
#![allow(clippy::unwrap_used)] // helpers outside test functions too

mod ring;

use bytes::Bytes;
use dunlin_ring::layout::MEMBERS_MAX;
use dunlin_ring::{Altered, Layout, LayoutChain, Member, Partitioner, StagedChange, Vnode, VnodeCount};
use dunlin_types::codec::{Reader, put_varint};
use dunlin_types::schema::Replication;
use dunlin_types::{ClusterId, HostId, PartitionerKey};
use ring::{found, grow, keyspace, member};
use std::collections::BTreeSet;

fn reads_layout(bytes: &[u8]) -> bool {
    Layout::decode(&mut Reader::of_slice(bytes)).is_ok()
}

fn changed(layout: &Layout, change: impl FnOnce(&mut Layout)) -> Layout {
    let mut layout = layout.clone();
    change(&mut layout);
    layout
}

fn with_altered() -> Layout {
    let centers = Replication::NetworkTopology([("dc-a".into(), 1), ("dc-b".into(), 2)].into());
    changed(&found(4), |layout| {
        layout.altered.insert("ks-a".into(), Altered { id: 1, replication: Replication::Simple(2) });
        layout.altered.insert("ks-b".into(), Altered { id: 2, replication: centers });
    })
}

#[test]
fn a_layout_comes_back_with_its_partitioner_and_its_altered_keyspaces() {
    for layout in [found(4), with_altered()] {
        for partitioner in [Partitioner::SipHash, Partitioner::Murmur3] {
            let layout = layout.clone().with_partitioner(partitioner);
            let read = Layout::try_from(Bytes::from(layout.clone())).unwrap();
            assert_eq!(
                (read.digest(), read.partitioner, read.altered),
                (layout.digest(), partitioner, layout.altered)
            );
        }
    }
    assert_eq!((u32::from(VnodeCount::try_from(4).unwrap()), Vnode(3).to_string()), (4, "3".into()));
}

#[test]
fn names_that_come_twice_or_out_of_order_are_refused() {
    let bytes = Bytes::from(with_altered());
    for name in [b"ks-b", b"dc-b"] {
        let at = bytes.windows(4).position(|window| window == name).unwrap() + 3;
        for (letter, is_read) in [(b'c', true), (b'a', false), (b'A', false)] {
            assert_eq!(reads_layout(&[&bytes[..at], &[letter], &bytes[at + 1..]].concat()), is_read);
        }
    }
}

#[test]
fn a_layout_that_contradicts_itself_is_refused() {
    let layout = grow(&found(4), [2]);
    let reads = |change: fn(&mut Layout)| reads_layout(&Bytes::from(changed(&layout, change)));
    assert!(reads(|layout| layout.removed = vec![HostId([1; 16]), HostId([2; 16])]));
    assert!(!reads(|layout| layout.removed = vec![HostId([2; 16]), HostId([1; 16])]));
    assert!(!reads(|layout| layout.removed = vec![HostId([1; 16]); 2]));
    assert!(!reads(|layout| layout.removed = vec![layout.members[0].host]));
    assert!(!reads(|layout| layout.members[1].host = layout.members[0].host));
    assert!(!reads(|layout| layout.members.truncate(1)), "an owner that is no member");
    assert!(!reads(|layout| layout.version = 0));
}

#[test]
fn a_layout_has_as_many_members_as_its_owners_can_name() {
    for (count, is_read) in [(MEMBERS_MAX, true), (MEMBERS_MAX + 1, false)] {
        let members =
            (0..count as u128).map(|n| Member { host: HostId(n.to_be_bytes()), ..member(1) }).collect();
        assert_eq!(
            reads_layout(&Bytes::from(changed(&found(4), |layout| layout.members = members))),
            is_read
        );
    }
}

/// The parts of a chain's bytes, to be put together as no node would. Hosts and digests are one byte repeated.
#[derive(Default)]
struct Parts {
    candidates: Vec<Layout>,
    /// Host and stamp.
    heard: Vec<(u8, u64)>,
    /// Stamp and host, which leaves by its own word.
    staged: Vec<(u64, u8)>,
    /// Host, revision, and the versions acknowledged and synced.
    watermarks: Vec<(u8, u64, u8, u8)>,
    renounced: Vec<u8>,
}

impl Parts {
    fn read(&self) -> Option<LayoutChain> {
        fn list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&T, &mut Vec<u8>)) {
            put_varint(out, items.len() as u64);
            items.iter().for_each(|item| put(item, out));
        }
        let mut out = vec![5];
        found(4).encode(&mut out);
        list(&mut out, &self.candidates, Layout::encode);
        list(&mut out, &self.heard, |(host, stamp), out| {
            out.extend([*host; 16]);
            put_varint(out, *stamp);
        });
        list(&mut out, &self.staged, |(stamp, host), out| {
            put_varint(out, *stamp);
            out.extend([*host; 32].into_iter().chain([2]));
        });
        // Of keyspaces nothing was heard, and nothing is staged.
        out.extend([0, 0]);
        list(&mut out, &self.watermarks, |(host, revision, ack, sync), out| {
            out.extend([*host; 16]);
            put_varint(out, *revision);
            out.extend([*ack].into_iter().chain([0; 32]).chain([*sync, 1, 1, 1]));
        });
        list(&mut out, &self.renounced, |digest, out| out.extend([*digest; 32]));
        LayoutChain::decode(&out.into()).ok()
    }
}

#[test]
fn candidates_follow_the_base_each_once_and_in_order() {
    let reads = |candidates: &[Layout]| {
        Parts { candidates: candidates.to_vec(), ..Parts::default() }.read().is_some()
    };
    let (next, after) = (grow(&found(4), [2]), changed(&grow(&found(4), [3]), |layout| layout.version = 3));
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
fn stamps_and_watermarks_are_in_order_and_leave_room_for_the_next() {
    let staging = |heard: &[_], staged: &[_]| {
        Parts { heard: heard.to_vec(), staged: staged.to_vec(), ..Parts::default() }.read().is_some()
    };
    assert!(staging(&[(1, 5), (2, 6)], &[(5, 1), (6, 2)]));
    assert!(!staging(&[(1, 5), (1, 6)], &[]) && !staging(&[(1, 0)], &[]) && !staging(&[(1, u64::MAX)], &[]));
    assert!(!staging(&[(1, 5)], &[(5, 1), (5, 1)]) && !staging(&[(1, 5)], &[(6, 1)]));
    assert!(!staging(&[(1, 5)], &[(0, 1)]));
    let marks = |marks: &[_]| Parts { watermarks: marks.to_vec(), ..Parts::default() }.read().is_some();
    assert!(marks(&[(1, 1, 2, 1), (2, 1, 2, 2)]));
    assert!(!marks(&[(1, 1, 2, 1); 2]) && !marks(&[(1, u64::MAX, 2, 1)]) && !marks(&[(1, 1, 2, 3)]));
    assert!(Parts { renounced: vec![1, 1], ..Parts::default() }.read().is_none());
}

#[test]
fn chains_that_differ_in_any_part_are_not_equal() {
    let mut chains = [
        Parts::default(),
        Parts { candidates: vec![grow(&found(4), [2])], ..Parts::default() },
        Parts { heard: vec![(1, 5)], ..Parts::default() },
        Parts { watermarks: vec![(1, 1, 2, 1)], ..Parts::default() },
        Parts { renounced: vec![1, 2], ..Parts::default() },
    ]
    .map(|parts| parts.read().unwrap())
    .to_vec();
    chains.push(LayoutChain::found(found(8)));
    let mut altering = LayoutChain::found(found(4));
    altering.stage_keyspace(member(1).host, &keyspace(1), Replication::Simple(2));
    altering.stage(member(1).host, member(2).host, StagedChange::Join(member(2))).unwrap();
    chains.push(altering);
    for (at, chain) in chains.iter().enumerate() {
        assert_eq!(chains.iter().position(|other| other == chain), Some(at));
        assert_eq!(LayoutChain::try_from(Bytes::from(chain.clone())).as_ref(), Ok(chain));
    }
    assert_eq!(chains.iter().map(LayoutChain::digest).collect::<BTreeSet<_>>().len(), chains.len());
}
