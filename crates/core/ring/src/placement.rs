//! Precomputed replica lists for all vnodes, and the ranges that move between two of them.

use crate::layout::Layout;
use crate::member::Member;
use crate::vnode::Vnode;
use crate::walk::Walker;
use dunlin_types::schema::Replication;
use dunlin_types::{HostId, TokenRange};
use std::collections::{BTreeMap, BTreeSet};

/// Replica list of every vnode of one ring layout, under one replication strategy.
///
/// # Examples
///
/// ```
/// use dunlin_ring::{Placement, Vnode};
/// use dunlin_types::schema::Replication;
/// # use dunlin_ring::{Layout, Member, VnodeCount};
/// # use dunlin_types::{ClusterId, HostId, PartitionerKey};
/// # fn member(n: u8) -> Member {
/// #     let address = std::net::SocketAddr::from(([10, 0, 0, n], 7000));
/// #     let (name, rack, data_center) = (format!("node{n}"), "rack1".into(), "dc1".into());
/// #     let (internode, client, admin) = (address, address, address);
/// #     Member { host: HostId([n; 16]), name, rack, data_center, weight: 1, internode, client, admin }
/// # }
/// # let vnodes = VnodeCount::try_from(16)?;
/// # let one_node = Layout::bootstrap(ClusterId([1; 16]), "demo", PartitionerKey([2; 16]), vnodes, member(1));
/// # let layout = one_node.next(2, (1..=4).map(member).collect(), Vec::new());
///
/// // `layout` has 16 vnodes and four members of equal weight.
/// let placement = Placement::new(&layout, &Replication::Simple(3));
/// assert_eq!(placement.replicas(Vnode(0)).len(), 3);
/// assert_eq!(placement.replicas(Vnode(0))[0], layout.owner(Vnode(0)));
/// // Each member is a replica of three quarters of the ring.
/// assert!(layout.members.iter().all(|m| placement.load(m.host) == 12));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    hosts: Vec<HostId>,
    /// Start offset of each vnode's replica list in `hosts`, followed by the end of the last list.
    starts: Vec<u32>,
}

impl Placement {
    /// Computes the replicas of every vnode by walking the ring from each.
    pub fn new(layout: &Layout, replication: &Replication) -> Placement {
        let walker = Walker::new(&layout.members, layout.owners(), replication);
        let mut hosts = Vec::new();
        let mut starts = vec![0];
        for vnode in layout.vnodes.iter() {
            let replicas = walker.replicas(layout.position_of(vnode));
            debug_assert!(
                (1..replicas.len()).all(|at| !replicas[..at].contains(&replicas[at])),
                "a node counts only once toward a quorum"
            );
            hosts.extend(layout.hosts(&replicas));
            starts.push(
                u32::try_from(hosts.len())
                    .expect("65536 vnodes with at most 65535 replicas each fit in a u32"),
            );
        }
        Placement { hosts, starts }
    }

    /// Returns a vnode's replicas in preference order.
    ///
    /// # Panics
    ///
    /// Panics if the vnode is out of range.
    pub fn replicas(&self, vnode: Vnode) -> &[HostId] {
        let at = vnode.0 as usize;
        &self.hosts[self.starts[at] as usize..self.starts[at + 1] as usize]
    }

    /// Returns the number of vnodes that `host` is a replica of.
    pub fn load(&self, host: HostId) -> u32 {
        let load = self.hosts.iter().filter(|&&h| h == host).count();
        u32::try_from(load).expect("a node replicates at most 65536 vnodes")
    }

    /// Returns the vnodes that `host` is a replica of, in ring order.
    pub fn vnodes_of(&self, host: HostId) -> impl Iterator<Item = Vnode> + '_ {
        let vnodes = u32::try_from(self.starts.len() - 1).expect("a ring has at most 65536 vnodes");
        (0..vnodes).map(Vnode).filter(move |&vnode| self.replicas(vnode).contains(&host))
    }
}

/// Range transfer: a range that a node becomes a replica of, and the nodes it can stream it from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Move {
    /// Vnode to transfer.
    pub vnode: Vnode,
    /// Token range of the vnode.
    pub range: TokenRange,
    /// Replicas of the range before the topology change, in preference order. To miss no write, `to` streams
    /// from as many of them as a quorum read would use (or from all that are available).
    pub from: Vec<HostId>,
    /// The node that gains the range.
    pub to: HostId,
}

/// Returns the range transfers that a topology change needs for one keyspace, in vnode order. `before` lists its
/// replicas under the ring layout `old`, and `after` under the next one.
///
/// # Examples
///
/// ```
/// use dunlin_ring::{Placement, moves_between};
/// use dunlin_types::schema::Replication;
/// # use dunlin_ring::{Layout, Member, VnodeCount};
/// # use dunlin_types::{ClusterId, HostId, PartitionerKey};
/// # fn member(n: u8) -> Member {
/// #     let address = std::net::SocketAddr::from(([10, 0, 0, n], 7000));
/// #     let (name, rack, data_center) = (format!("node{n}"), "rack1".into(), "dc1".into());
/// #     let (internode, client, admin) = (address, address, address);
/// #     Member { host: HostId([n; 16]), name, rack, data_center, weight: 1, internode, client, admin }
/// # }
/// # let vnodes = VnodeCount::try_from(16)?;
/// # let one_node = Layout::bootstrap(ClusterId([1; 16]), "demo", PartitionerKey([2; 16]), vnodes, member(1));
///
/// let two_nodes = one_node.next(2, vec![member(1), member(2)], Vec::new());
/// // With two replicas, the new node streams all 16 vnodes from the first node.
/// let placed = |layout: &Layout| Placement::new(layout, &Replication::Simple(2));
/// let transfers = moves_between(&one_node, &placed(&one_node), &placed(&two_nodes));
/// assert_eq!(transfers.len(), 16);
/// assert!(transfers.iter().all(|m| m.from == [member(1).host] && m.to == member(2).host));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn moves_between(old: &Layout, before: &Placement, after: &Placement) -> Vec<Move> {
    let mut found = Vec::new();
    for vnode in old.vnodes.iter() {
        let from = before.replicas(vnode);
        for &to in after.replicas(vnode) {
            if !from.contains(&to) {
                found.push(Move { vnode, range: old.range_of(vnode), from: from.to_vec(), to });
            }
        }
    }
    found
}

/// Distribution of a keyspace's replicas across the racks of one data centre.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RackDistribution {
    /// Number of vnode replicas on each rack.
    pub racks: BTreeMap<String, u32>,
    /// Minimum number of replicas that any key has in the data centre.
    pub replicas_min: usize,
    /// Minimum number of distinct racks that any key's replicas occupy in the data centre.
    pub racks_min: usize,
}

/// Returns the rack distribution of replicas for each data centre that holds any.
pub fn rack_distribution(layout: &Layout, placement: &Placement) -> BTreeMap<String, RackDistribution> {
    let centers: BTreeSet<&str> = layout.members.iter().map(|m| m.data_center.as_str()).collect();
    let found = centers.into_iter().map(|center| {
        let mut distribution =
            RackDistribution { racks: BTreeMap::new(), replicas_min: usize::MAX, racks_min: usize::MAX };
        for vnode in layout.vnodes.iter() {
            let replicas = placement.replicas(vnode).iter().filter_map(|host| layout.member(*host));
            let here: Vec<&Member> = replicas.filter(|m| m.data_center == center).collect();
            for member in &here {
                *distribution.racks.entry(member.rack.clone()).or_default() += 1;
            }
            let racks: BTreeSet<&str> = here.iter().map(|m| m.rack.as_str()).collect();
            distribution.replicas_min = distribution.replicas_min.min(here.len());
            distribution.racks_min = distribution.racks_min.min(racks.len());
        }
        (center.to_owned(), distribution)
    });
    found.filter(|(_, distribution)| !distribution.racks.is_empty()).collect()
}

/// Returns a message for the cluster, or each data centre, in which `replication` requires more replicas than
/// there are nodes. A member whose weight is too small for one vnode stores no replicas and is not counted.
pub fn too_few_nodes(replication: &Replication, layout: &Layout) -> Vec<String> {
    let owners: BTreeSet<usize> = layout.owners().iter().map(|owner| usize::from(*owner)).collect();
    let shortage = |center: Option<&str>, wanted: u32| {
        let members = layout.members.iter().enumerate();
        let members = members.filter(|(_, member)| center.is_none_or(|center| member.data_center == center));
        let (owning, idle): (Vec<_>, Vec<_>) = members.partition(|(at, _)| owners.contains(at));

        let place = center.map_or_else(|| "the cluster".to_owned(), |center| format!("data center {center}"));
        let there = owning.len();
        let s = if owning.len() == 1 { "" } else { "s" };
        let mut text = format!("{wanted} replicas are requested but {place} has {there} node{s}");
        if !idle.is_empty() {
            let names: Vec<&str> = idle.iter().map(|(_, member)| member.name.as_str()).collect();
            text +=
                &format!(" with vnodes (node.weight is too small to get a vnode on {})", names.join(", "));
        }
        (wanted as usize > there).then_some(text)
    };

    match replication {
        Replication::Simple(wanted) => shortage(None, *wanted).into_iter().collect(),
        Replication::NetworkTopology(centers) => {
            centers.iter().filter_map(|(center, wanted)| shortage(Some(center), *wanted)).collect()
        }
    }
}
