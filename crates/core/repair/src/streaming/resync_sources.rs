//! The owners that a lost vnode must be resynchronised from (invariant R2).
//!
//! A replica that lost data may have acknowledged a write together with any other owner, so it needs them all. In two
//! cases a majority of the owners that serve reads suffices, and so a member that is down holds up nothing:
//!
//! - The replica is a witness (invariant L9). Every write that it has acknowledged is also on a quorum of those owners.
//! - It has only gained the vnode, and so still has all that it has acknowledged. It then counts for the majority.

use dunlin_peers::core::ReplicationCore;
use dunlin_peers::view::{TableView, View};
use dunlin_ranges::RangeStates;
use dunlin_ring::transition::{local_group, missing_from_majority};
use dunlin_types::paxos::ROUND_TIMEOUT_MAX;
use dunlin_types::{HostId, MonoTime, TokenRange, TokenRanges};
use std::collections::BTreeSet;

/// Invariant P7: returns whether all rounds in which a Paxos table had voted at `lost_since` have ended. The table has
/// deleted those votes, so until then only a round's proposer may have one.
pub(super) fn have_rounds_ended(lost_since: MonoTime, now: MonoTime) -> bool {
    now.since(lost_since) > ROUND_TIMEOUT_MAX
}

/// The other owners of a table's vnodes, in one attempt.
pub(super) struct ResyncSources<'a> {
    view: &'a View,
    table: &'a TableView,
    /// The ranges in which this replica may lack what it has acknowledged.
    missing: TokenRanges,
    /// Whether an owner may be left out yet.
    allows_majority: bool,
    /// The hosts with which an exchange has failed.
    pub(super) failed: BTreeSet<HostId>,
}

impl<'a> ResyncSources<'a> {
    /// Creates the sources of a table whose ranges were already lost at the time `lost_since`.
    pub(super) fn new(
        core: &ReplicationCore,
        view: &'a View,
        table: &'a TableView,
        lost_since: MonoTime,
    ) -> ResyncSources<'a> {
        let is_paxos = table.base.is_some();
        let gained = |states: &RangeStates| states.lost_gains(table.def.id);
        let gained = if is_paxos { TokenRanges::default() } else { core.node.ranges.read(gained) };
        let allows_majority = !is_paxos || have_rounds_ended(lost_since, core.runtime.mono());
        ResyncSources { view, table, missing: gained.complement(), allows_majority, failed: BTreeSet::new() }
    }

    /// Returns whether a host can be asked now.
    pub(super) fn is_usable(&self, host: HostId) -> bool {
        let is_up = self.view.why_unreachable(host).is_none() && !self.view.is_stalled(host);
        is_up && !self.is_removed(host) && !self.failed.contains(&host)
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

    /// Returns whether a majority of the owners that serve reads suffices, and is there: of all, and of those in this
    /// node's data centre, if the replication counts them.
    fn has_majority(&self, vnode: TokenRange, is_intact: impl Fn(HostId) -> bool) -> bool {
        let Some(read) = self.table.keyspace.placements.get(self.table.keyspace.read) else { return false };
        let (me, owners) = (self.view.me, read.replicas(vnode.first));
        if owners.contains(&me) && self.missing.overlaps(vnode) {
            return false;
        }

        let local = local_group(&read.layout, &self.table.keyspace.def, owners, &self.view.data_center);
        let is_source = |host| host != me && self.is_usable(host) && is_intact(host);
        let is_met = |group: &[HostId]| {
            missing_from_majority(group, |host| self.is_removed(host), |host| host == me || is_source(host))
                .is_empty()
        };
        // Only another owner can tell what was deleted.
        owners.iter().any(|host| is_source(*host)) && is_met(owners) && is_met(&local)
    }

    fn is_removed(&self, host: HostId) -> bool {
        self.view.layouts.iter().any(|layout| layout.removed.contains(&host))
    }
}
