//! Test helpers: layout builders and invariant checks.

#![allow(dead_code, reason = "each of two test binaries uses a part")]

use dunlin_ring::{
    ClusterFacts, Fence, Layout, LayoutChain, LayoutStamp, Member, MemberProgress, Move, Placement, Vnode,
    VnodeCount, moves_between,
};
use dunlin_types::schema::{KeyspaceDef, Replication};
use dunlin_types::{ClusterId, HostId, PartitionerKey};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Returns a test member whose host id is scattered like a random one.
pub fn member(number: u64) -> Member {
    member_in(number, "r1", "dc1")
}

/// Returns a test member in the given rack and data centre.
pub fn member_in(number: u64, rack: &str, data_center: &str) -> Member {
    let address = SocketAddr::from(([10, 0, (number >> 8) as u8, number as u8], 7000));
    Member {
        host: HostId::from_words(number.wrapping_mul(0x9e37_79b9_7f4a_7c15), number),
        name: format!("n{number}"),
        rack: rack.to_owned(),
        data_center: data_center.to_owned(),
        weight: 1,
        internode: address,
        client: address,
        admin: address,
    }
}

pub fn members(numbers: impl IntoIterator<Item = u64>) -> Vec<Member> {
    numbers.into_iter().map(member).collect()
}

/// Returns a `SimpleStrategy` keyspace with the given replication factor.
pub fn keyspace(copies: u32) -> KeyspaceDef {
    let replication = Replication::Simple(copies);
    KeyspaceDef {
        name: "ks".into(),
        replication,
        sloppy_quorum: false,
        was_sloppy: false,
        durable_writes: true,
        id: 7,
    }
}

/// Returns the bootstrap layout of a ring whose only member is node 1.
pub fn bootstrap(vnodes: u32) -> Layout {
    bootstrap_with(vnodes, member(1))
}

pub fn bootstrap_with(vnodes: u32, first_member: Member) -> Layout {
    let vnodes = VnodeCount::try_from(vnodes).unwrap();
    Layout::bootstrap(ClusterId([7; 16]), "test", PartitionerKey([1; 16]), vnodes, first_member)
}

/// Returns the layout after the given nodes join together.
pub fn grow(layout: &Layout, numbers: impl IntoIterator<Item = u64>) -> Layout {
    join(layout, members(numbers))
}

pub fn join(layout: &Layout, joining: Vec<Member>) -> Layout {
    let members = layout.members.iter().cloned().chain(joining).collect();
    layout.next(layout.version + 1, members, Vec::new())
}

/// Returns the layout after the given nodes leave together.
pub fn shrink(layout: &Layout, hosts: &[HostId]) -> Layout {
    let members = layout.members.iter().filter(|m| !hosts.contains(&m.host)).cloned().collect();
    layout.next(layout.version + 1, members, Vec::new())
}

pub fn primaries(layout: &Layout) -> Vec<u32> {
    layout.members.iter().map(|m| layout.vnodes_owned(m.host)).collect()
}

pub fn loads(layout: &Layout, replication: &Replication) -> Vec<u32> {
    let placement = Placement::new(layout, replication);
    let mut loads: BTreeMap<HostId, u32> = layout.members.iter().map(|m| (m.host, 0)).collect();
    for vnode in layout.vnodes.iter() {
        for host in placement.replicas(vnode) {
            *loads.get_mut(host).unwrap() += 1;
        }
    }
    loads.into_values().collect()
}

/// Asserts the placement invariants: replicas are on distinct nodes, no rack is reused while another rack (in
/// the same data centre, for `NetworkTopologyStrategy`) has fewer replicas, and there are as many replicas as
/// possible.
pub fn assert_replicas_spread(layout: &Layout, replication: &Replication) {
    let placement = Placement::new(layout, replication);
    let groups: Vec<(Option<&str>, u32)> = match replication {
        Replication::Simple(rf) => vec![(None, *rf)],
        Replication::NetworkTopology(per_center) => {
            per_center.iter().map(|(c, rf)| (Some(c.as_str()), *rf)).collect()
        }
    };
    for vnode in layout.vnodes.iter() {
        let replicas = placement.replicas(vnode);
        let distinct: BTreeSet<&HostId> = replicas.iter().collect();
        assert_eq!(distinct.len(), replicas.len(), "duplicate node in {replicas:?}");
        let mut counted = 0;
        for (center, rf) in &groups {
            counted += assert_spread_in_center(layout, vnode, replicas, *center, *rf);
        }
        assert_eq!(counted, replicas.len());
    }
}

fn assert_spread_in_center(
    layout: &Layout,
    vnode: Vnode,
    replicas: &[HostId],
    center: Option<&str>,
    rf: u32,
) -> usize {
    let inside = |m: &&Member| center.is_none_or(|c| m.data_center == c);
    let owning: Vec<&Member> =
        layout.members.iter().filter(inside).filter(|m| layout.vnodes_owned(m.host) > 0).collect();
    let here: Vec<&Member> = replicas.iter().map(|&h| layout.member(h).unwrap()).filter(inside).collect();
    assert_eq!(here.len(), owning.len().min(rf as usize), "{vnode}: replicas in {center:?}");
    let racks: BTreeSet<(&str, &str)> = owning.iter().map(|m| (&*m.data_center, &*m.rack)).collect();
    let in_rack = |list: &[&Member], rack: (&str, &str)| {
        list.iter().filter(|m| (&*m.data_center, &*m.rack) == rack).count()
    };
    let most = racks.iter().map(|&rack| in_rack(&here, rack)).max().unwrap_or(0);
    for &rack in &racks {
        let used = in_rack(&here, rack);
        assert!(
            used + 1 >= most || used == in_rack(&owning, rack),
            "{vnode}: replicas {here:?} underuse rack {rack:?}"
        );
    }
    here.len()
}

/// Returns the range transfers needed to go from `old` to `new`.
pub fn moves(old: &Layout, new: &Layout, replication: &Replication) -> Vec<Move> {
    moves_between(old, &Placement::new(old, replication), &Placement::new(new, replication))
}

/// Returns the fence of a node that has `chain`.
pub fn fence(chain: &LayoutChain) -> Fence {
    Fence { newest: LayoutStamp::of(chain.newest()), read: chain.read_layout().version }
}

/// Returns the report of a node that has done all that `chain` asks of it.
pub fn progress(chain: &LayoutChain) -> MemberProgress {
    let (epoch, streamed) = (chain.epoch(), chain.newest().version);
    MemberProgress { epoch, streamed, gains_marked: epoch, handed_over: epoch, ..MemberProgress::default() }
}

/// Returns the facts of a cluster whose `live` nodes have done all that `chain` asks of them.
pub fn facts(chain: &LayoutChain, live: &BTreeSet<HostId>, keyspaces: &[KeyspaceDef]) -> ClusterFacts {
    let progress = live.iter().map(|host| (*host, progress(chain))).collect();
    ClusterFacts { live: live.clone(), progress, keyspaces: keyspaces.to_vec(), ..ClusterFacts::default() }
}
