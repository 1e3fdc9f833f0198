//! Replica selection by walking the ring.
//!
//! The walk goes clockwise from a vnode and takes each node at most once. A rack is reused only after every
//! rack that owns vnodes has been used equally often. `NetworkTopologyStrategy` does this separately in each
//! data centre. The preference order is the order in which the walk selects the nodes.

use crate::member::Member;
use dunlin_types::schema::Replication;
use std::collections::BTreeMap;

/// Selects replicas by walking the ring. Precomputes each member's data centre and rack once, for use in many
/// walks.
pub(crate) struct Walker<'a> {
    /// Owner of each vnode, as an index into the member list.
    owners: &'a [u16],
    /// For each member, the indexes of its data centre (0 for `SimpleStrategy`) and rack; `None` if its data
    /// centre gets no replicas.
    locations: Vec<Option<(usize, usize)>>,
    /// Number of replicas wanted in each data centre (one entry for `SimpleStrategy`), capped at the number
    /// of its members that own vnodes.
    wanted: Vec<usize>,
    /// For each data centre (one entry for `SimpleStrategy`), the number of members that own vnodes on each
    /// rack.
    rack_members: Vec<BTreeMap<usize, usize>>,
}

impl<'a> Walker<'a> {
    pub(crate) fn new(members: &[Member], owners: &'a [u16], replication: &Replication) -> Walker<'a> {
        let mut owns = vec![false; members.len()];
        for &owner in owners {
            owns[usize::from(owner)] = true;
        }

        let mut racks: BTreeMap<(&str, &str), usize> = BTreeMap::new();
        let mut groups: BTreeMap<&str, usize> = BTreeMap::new();
        let mut wanted: Vec<usize> = Vec::new();
        match replication {
            Replication::Simple(rf) => wanted.push(*rf as usize),
            Replication::NetworkTopology(per_center) => {
                for (center, rf) in per_center {
                    groups.insert(center, wanted.len());
                    wanted.push(*rf as usize);
                }
            }
        }

        let mut rack_members = vec![BTreeMap::new(); wanted.len()];
        let mut locations = Vec::with_capacity(members.len());
        for (index, member) in members.iter().enumerate() {
            let group = match replication {
                Replication::Simple(_) => Some(0),
                Replication::NetworkTopology(_) => groups.get(member.data_center.as_str()).copied(),
            };
            let next = racks.len();
            let rack = *racks.entry((&member.data_center, &member.rack)).or_insert(next);
            locations.push(group.map(|group| (group, rack)));
            // The walk never meets a member without vnodes, so it must not count as an available replica.
            if let Some(group) = group
                && owns[index]
            {
                *rack_members[group].entry(rack).or_insert(0) += 1;
            }
        }

        // The walk ends only when it has all wanted replicas, so it must not want more than there are nodes.
        for (wanted, racks) in wanted.iter_mut().zip(&rack_members) {
            *wanted = (*wanted).min(racks.values().sum());
        }
        Walker { owners, locations, wanted, rack_members }
    }

    /// Returns the replicas of the vnode at position `start` in preference order, as indexes into the ring layout's member list.
    pub(crate) fn replicas(&self, start: usize) -> Vec<u16> {
        let mut left = self.wanted.clone();
        let mut found: Vec<u16> = Vec::with_capacity(left.iter().sum());
        let owners = self.owners;
        let mut pass = 0;
        while left.iter().any(|&n| n > 0) {
            // Each pass may use every rack once more.
            pass += 1;
            // Number of replicas that this pass can add in each group. The pass ends when all are found.
            let racks_left = |group: usize| self.rack_members[group].values().filter(|&&n| n >= pass).count();
            let mut open: Vec<usize> =
                (0..left.len()).map(|group| racks_left(group).min(left[group])).collect();

            for step in 0..owners.len() {
                if open.iter().all(|&n| n == 0) {
                    break;
                }
                let owner = owners[(start + step) % owners.len()];
                let Some((group, rack)) = self.locations[usize::from(owner)] else { continue };
                if open[group] == 0 || found.contains(&owner) {
                    continue;
                }

                let used = found
                    .iter()
                    .filter(|&&o| self.locations[usize::from(o)].is_some_and(|p| p.1 == rack))
                    .count();
                if used < pass {
                    found.push(owner);
                    open[group] -= 1;
                    left[group] -= 1;
                }
            }
            debug_assert!(open.iter().all(|&n| n == 0), "a pass meets every rack that has an unused node");
        }
        found
    }
}
