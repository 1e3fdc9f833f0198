//! The effect of a topology change on each vnode, and the quorums that the change needs.
//!
//! Reads may switch to the new layout once, for each vnode whose owners change, a majority of the new owners have each
//! pulled it from a majority of the old owners. The same must hold within each data centre whose owners change,
//! unless the keyspace has `SimpleStrategy`: a data centre then has one or two owners by chance, and could spare none. The
//! sources reject writes under the old layout alone, and one of them has each such write that was acknowledged. Every
//! quorum of the new layout then includes an owner that has it too. Cassandra's CEP-21 has a similar barrier.

use crate::layout::Layout;
use crate::placement::Placement;
use dunlin_types::consistency::majority;
use dunlin_types::schema::{KeyspaceDef, Replication};
use dunlin_types::{HostId, TokenRange};
use std::collections::{BTreeMap, BTreeSet};

/// The owners of one vnode of a keyspace in two layouts.
#[derive(Clone, Copy, Debug)]
pub struct OwnerChange<'a> {
    /// Token range of the vnode.
    pub range: TokenRange,
    /// The last completed layout.
    pub old: &'a Layout,
    /// The layout that is to follow it.
    pub new: &'a Layout,
    /// Owners in `old`.
    pub before: &'a [HostId],
    /// Owners in `new`.
    pub after: &'a [HostId],
    /// Whether the replication counts owners by data centre in either layout.
    has_local_quorums: bool,
}

impl<'a> OwnerChange<'a> {
    /// Returns the vnodes whose owners change, in ring order, given a keyspace's replication and placement in each layout.
    pub fn between(
        replications: (&Replication, &Replication),
        (old, before): (&'a Layout, &'a Placement),
        (new, after): (&'a Layout, &'a Placement),
    ) -> impl Iterator<Item = OwnerChange<'a>> + use<'a> {
        let has_local_quorums = replications.0.has_local_quorums() || replications.1.has_local_quorums();
        let change = move |vnode| OwnerChange {
            range: new.range_of(vnode),
            old,
            new,
            before: before.replicas(vnode),
            after: after.replicas(vnode),
            has_local_quorums,
        };
        new.vnodes.iter().map(change).filter(|change| change.changed_centers().next().is_some())
    }

    /// Returns whether `host` owns the vnode in both layouts, and in the same data centre. An owner that moves leaves
    /// one local quorum and enters another.
    pub fn stays(&self, host: HostId) -> bool {
        self.before.contains(&host)
            && self.after.contains(&host)
            && self.old.data_center_of(host) == self.new.data_center_of(host)
    }

    /// Returns the old owners in the data centre of the new owner `host`, if the owners there change. It must pull from
    /// a majority of these, besides one of all old owners.
    pub fn local_sources(&self, host: HostId) -> Vec<HostId> {
        let center =
            self.centers_with_quorums().find(|center| Some(*center) == self.new.data_center_of(host));
        center.map_or_else(Vec::new, |center| within(self.old, self.before, center))
    }

    /// Returns the groups of new owners of which a majority must have pulled: all, and those of each data centre
    /// whose owners change.
    pub fn new_groups(&self) -> impl Iterator<Item = Vec<HostId>> {
        let local = self.centers_with_quorums().map(|center| within(self.new, self.after, center));
        std::iter::once(self.after.to_vec()).chain(local)
    }

    fn centers_with_quorums(&self) -> impl Iterator<Item = &'a str> {
        self.changed_centers().filter(|_| self.has_local_quorums)
    }

    /// Returns the data centres that lose or gain an owner. One may be repeated.
    fn changed_centers(&self) -> impl Iterator<Item = &'a str> {
        let change = *self;
        let centers = move |layout: &'a Layout, owners: &'a [HostId]| {
            owners
                .iter()
                .filter(move |host| !change.stays(**host))
                .filter_map(|host| layout.data_center_of(*host))
        };
        centers(self.old, self.before).chain(centers(self.new, self.after))
    }
}

/// Returns the `owners` of a keyspace's vnode that form a quorum of their own in the data centre `center`. With
/// `SimpleStrategy` there are none. [`OwnerChange::local_sources`] is the counterpart for a vnode that moves.
pub fn local_group(layout: &Layout, keyspace: &KeyspaceDef, owners: &[HostId], center: &str) -> Vec<HostId> {
    if layout.replication_of(keyspace).has_local_quorums() {
        within(layout, owners, center)
    } else {
        Vec::new()
    }
}

fn within(layout: &Layout, owners: &[HostId], center: &str) -> Vec<HostId> {
    owners.iter().copied().filter(|host| layout.data_center_of(*host) == Some(center)).collect()
}

/// Returns the hosts of `group` that are not `is_counted`, unless the others are a majority of it. Hosts that an
/// operator has given up (`is_lost`) never count. If the rest are fewer than a majority, all of them are needed.
pub fn missing_from_majority(
    group: &[HostId],
    is_lost: impl Fn(HostId) -> bool,
    is_counted: impl Fn(HostId) -> bool,
) -> Vec<HostId> {
    let remaining = group.iter().copied().filter(|host| !is_lost(*host));
    let (counted, missing): (Vec<HostId>, Vec<HostId>) = remaining.partition(|host| is_counted(*host));
    if counted.len() >= majority(group.len()) { Vec::new() } else { missing }
}

/// A change from one layout to the next, with the placements of all keyspaces in both.
pub(crate) struct LayoutTransition<'a> {
    pub(crate) old: &'a Layout,
    pub(crate) new: &'a Layout,
    keyspaces: &'a [KeyspaceDef],
    /// Placements are costly, so keyspaces with the same replication share them.
    placements: BTreeMap<(&'a Replication, &'a Replication), (Placement, Placement)>,
}

impl<'a> LayoutTransition<'a> {
    pub(crate) fn new(
        old: &'a Layout,
        new: &'a Layout,
        keyspaces: &'a [KeyspaceDef],
    ) -> LayoutTransition<'a> {
        let mut placements = BTreeMap::new();
        for def in keyspaces {
            let (before, after) = (old.replication_of(def), new.replication_of(def));
            let place = || (Placement::new(old, before), Placement::new(new, after));
            placements.entry((before, after)).or_insert_with(place);
        }
        LayoutTransition { old, new, keyspaces, placements }
    }

    /// Returns the vnodes of a keyspace whose owners change.
    pub(crate) fn changes_of(&self, def: &'a KeyspaceDef) -> impl Iterator<Item = OwnerChange<'_>> {
        let replications = (self.old.replication_of(def), self.new.replication_of(def));
        let (before, after) = &self.placements[&replications];
        OwnerChange::between(replications, (self.old, before), (self.new, after))
    }

    /// Returns the nodes that the change is about: those that join, leave or move to another data centre.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = HostId> {
        let hosts = self.old.members.iter().chain(&self.new.members).map(|member| member.host);
        hosts.filter(|host| {
            !self.new.removed.contains(host)
                && self.old.data_center_of(*host) != self.new.data_center_of(*host)
        })
    }

    fn missing_members(
        &self,
        is_lost: impl Fn(HostId) -> bool,
        is_counted: impl Fn(HostId) -> bool,
    ) -> BTreeSet<HostId> {
        let members: Vec<HostId> = self.new.members.iter().map(|member| member.host).collect();
        BTreeSet::from_iter(missing_from_majority(&members, is_lost, is_counted))
    }

    /// Returns the hosts that are missing from a majority of the new members, or of a group of new owners.
    pub(crate) fn missing_owners(
        &self,
        is_lost: impl Fn(HostId) -> bool,
        is_counted: impl Fn(HostId) -> bool,
    ) -> BTreeSet<HostId> {
        let mut missing = self.missing_members(&is_lost, &is_counted);
        for (replications, (before, after)) in &self.placements {
            for change in OwnerChange::between(*replications, (self.old, before), (self.new, after)) {
                for group in change.new_groups() {
                    missing.extend(missing_from_majority(&group, &is_lost, &is_counted));
                }
            }
        }
        missing
    }

    /// Returns the hosts that are missing from a majority of old owners that some new owner must pull from. The
    /// vnodes of a keyspace for which `is_exempt` holds are left out.
    pub(crate) fn missing_sources(
        &self,
        is_exempt: impl Fn(&KeyspaceDef, &OwnerChange<'_>) -> bool,
        is_up: impl Fn(HostId) -> bool,
    ) -> BTreeSet<HostId> {
        let mut missing = BTreeSet::new();
        for def in self.keyspaces {
            for change in self.changes_of(def).filter(|change| !is_exempt(def, change)) {
                let local = change.after.iter().map(|host| change.local_sources(*host));
                for group in local.chain([change.before.to_vec()]) {
                    missing.extend(missing_from_majority(
                        &group,
                        |host| self.new.removed.contains(&host),
                        &is_up,
                    ));
                }
            }
        }
        missing
    }

    /// Invariant L10: returns the nodes that are down, and without which requests or schema changes have a quorum in
    /// the old layout but not in the new one. Requests need one in both, so the change would make them fail.
    pub(crate) fn missing_from_quorums(&self, live: &BTreeSet<HostId>) -> BTreeSet<HostId> {
        let mut missing = self.missing_members(|_| false, |host| live.contains(&host));

        for ((old, new), (sources, owners)) in &self.placements {
            let named = match old {
                Replication::Simple(_) => None,
                Replication::NetworkTopology(factors) => Some(factors.keys()),
            };
            for center in named.into_iter().flatten().map(|name| Some(name.as_str())).chain([None]) {
                for vnode in self.old.vnodes.iter() {
                    let (sources, owners) = (sources.replicas(vnode), owners.replicas(vnode));
                    let is_live = |host: &HostId| live.contains(host);
                    if has_quorum(self.old, old, center, sources.iter().copied().filter(is_live))
                        && has_quorum(self.new, new, center, owners.iter().copied())
                        && !has_quorum(self.new, new, center, owners.iter().copied().filter(is_live))
                    {
                        missing.extend(owners.iter().filter(|host| !is_live(host)));
                    }
                }
            }
        }
        missing
    }
}

/// Returns whether `replicas` are a majority of the replication factor: that of one data centre, or else the total.
fn has_quorum(
    layout: &Layout,
    replication: &Replication,
    center: Option<&str>,
    replicas: impl Iterator<Item = HostId>,
) -> bool {
    let counts = |name: &str| center.is_none_or(|center| center == name);
    let factor: u32 = match replication {
        Replication::Simple(factor) => *factor,
        Replication::NetworkTopology(factors) => {
            factors.iter().filter(|(name, _)| counts(name.as_str())).map(|(_, factor)| *factor).sum()
        }
    };
    let members = replicas.filter_map(|host| layout.member(host));
    members.filter(|member| counts(member.data_center.as_str())).count() >= majority(factor as usize)
}
