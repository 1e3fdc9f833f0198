//! The owners that a lost vnode must be resynchronised from (invariant R2).
//!
//! An owner that serves reads may have acknowledged a write together with any other owner, so it needs them all. A
//! witness (invariant L9) needs only what a transfer needs: every acknowledged write is also on a quorum of the layout that
//! serves reads. A topology change therefore does not wait for a member that is down because a new owner has old data.

use dunlin_replication::view::{TableView, View};
use dunlin_ring::missing_from_majority;
use dunlin_types::{HostId, TokenRange};

/// The other owners of a table's vnodes, in one view.
pub(super) struct ResyncSources<'a> {
    pub(super) view: &'a View,
    pub(super) table: &'a TableView,
    /// Whether a witness may leave out an owner yet.
    pub(super) allows_majority: bool,
}

impl ResyncSources<'_> {
    /// Returns whether a host can be asked now.
    pub(super) fn is_usable(&self, host: HostId) -> bool {
        !self.is_removed(host) && self.view.why_unreachable(host).is_none() && !self.view.is_stalled(host)
    }

    /// Returns whether every other owner of a vnode is usable, apart from those that an operator is removing. Data that
    /// only those had is abandoned, and their removal may be waiting for this replica.
    pub(super) fn has_all(&self, vnode: TokenRange) -> bool {
        let mut owners =
            self.table.keyspace.placements.iter().flat_map(|placed| placed.replicas(vnode.first));
        owners.all(|host| *host == self.view.me || self.is_removed(*host) || self.is_usable(*host))
    }

    /// Returns whether the usable owners of a vnode suffice, if those for which `is_intact` holds have lost no data.
    pub(super) fn are_enough(&self, vnode: TokenRange, is_intact: impl Fn(HostId) -> bool) -> bool {
        self.has_all(vnode) || (self.allows_majority && self.has_majority(vnode, is_intact))
    }

    /// Returns whether this node is a witness, and can read a majority of the owners that serve reads: of all, and of
    /// those in its data centre.
    fn has_majority(&self, vnode: TokenRange, is_intact: impl Fn(HostId) -> bool) -> bool {
        let Some(read) = self.table.keyspace.placements.get(self.table.keyspace.read) else { return false };
        let owners = read.replicas(vnode.first);
        let is_local = |host: &HostId| read.layout.data_center_of(*host) == Some(&*self.view.data_center);
        let local: Vec<HostId> = owners.iter().copied().filter(is_local).collect();

        let is_counted = |host| self.is_usable(host) && is_intact(host);
        let is_met = |group: &[HostId]| {
            missing_from_majority(group, |host| self.is_removed(host), is_counted).is_empty()
        };
        !owners.contains(&self.view.me) && is_met(owners) && is_met(&local)
    }

    fn is_removed(&self, host: HostId) -> bool {
        self.view.layouts.iter().any(|layout| layout.removed.contains(&host))
    }
}
