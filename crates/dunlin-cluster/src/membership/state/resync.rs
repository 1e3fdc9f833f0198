//! Announces through gossip whether this node is resynchronising (refetching lost data from other replicas),
//! and reads the announcements of other nodes.

use super::MembershipState;
use dunlin_gossip::key;
use dunlin_replication::view::{LayoutPlacement, View};
use dunlin_types::{HostId, TableId, Token, TokenRange, TokenRanges};

/// Gossip value of [`key::RESYNCING`] for a node that lost data only in ranges that it is gaining in a
/// topology change, so that its existing replicas are intact.
const PENDING_ONLY: &str = "pending";

impl MembershipState {
    /// Returns the members that gossip that they are refetching lost data, and whose existing replicas may
    /// therefore be incomplete.
    pub(crate) fn resyncing(&self) -> Vec<HostId> {
        let is_resyncing = |host: &HostId| {
            let value = self.gossip.text(*host, key::RESYNCING);
            value.is_some_and(|value| !value.is_empty() && value != PENDING_ONLY)
        };
        self.members().map(|member| member.host).filter(is_resyncing).collect()
    }

    /// Gossips whether this node is refetching lost data ([`key::RESYNCING`]), and returns whether that value
    /// changed.
    pub(super) fn announce_resync(&mut self, view: &View) -> bool {
        let value = match self.ranges.is_all_trusted() {
            true => "",
            false if self.only_pending_ranges_are_lost(view) => PENDING_ONLY,
            false => "true",
        };
        self.gossip.set(key::RESYNCING, value)
    }

    /// Returns whether this node lost data only in ranges that it does not replicate under the last completed
    /// ring layout. Such a loss does not make it a stale replica: a topology change cannot complete before
    /// the node has refetched the data, unless the node has already committed to it (see
    /// [`MembershipState::may_advance`]), in which case this returns `false`.
    fn only_pending_ranges_are_lost(&self, view: &View) -> bool {
        let Some(chain) = &self.chain else { return false };
        if self.ranges.is_everything_lost() || chain.watermarks(view.me).commitment().is_some() {
            return false;
        }
        let completed = chain.completed().digest();
        let is_pending = |(table, lost): (&TableId, &TokenRanges)| {
            let Some(table) = view.table(*table) else { return false };
            let placed = table.keyspace.placements.iter().find(|placed| placed.layout.digest() == completed);
            placed.is_some_and(|placed| !lost.iter().any(|range| owns_part_of(placed, view.me, *range)))
        };
        self.ranges.untrusted().iter().all(is_pending)
    }
}

/// Returns whether `host` is a replica of any token in `range`.
fn owns_part_of(placed: &LayoutPlacement, host: HostId, range: TokenRange) -> bool {
    let mut token = range.first;
    while !placed.replicas(token).contains(&host) {
        let last = placed.layout.range_of(placed.layout.vnode_of(token)).last;
        if last >= range.last {
            return false;
        }
        token = Token(last.0 + 1);
    }
    true
}
