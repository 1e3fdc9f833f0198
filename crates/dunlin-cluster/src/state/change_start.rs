//! Decides whether a staged topology change may start.
//!
//! A ring layout cannot complete while a member is down, but requests need a quorum of its owners as soon as it is
//! proposed. The failure detector takes seconds, so the proposer waits until every member has announced the change.

use super::MembershipState;
use dunlin_gossip::key;
use dunlin_ring::LayoutChain;
use dunlin_types::HostId;

impl MembershipState {
    /// Returns whether the staged changes of `chain` wait for a member that is down or has not received them.
    ///
    /// Removals and replacements never wait, because the dead node may hold up requests and resynchronisation.
    /// Neither does the successor of a change in progress, so that an abort takes effect while a member is down.
    pub(super) fn waits_for_members(&self, chain: &LayoutChain) -> bool {
        if chain.in_transition() || chain.pending_changes().any(|(_, change)| change.declares_dead()) {
            return false;
        }
        let has_chain = |host: HostId| {
            self.gossip.is_up(host)
                && self.gossip.value(host, key::CHAIN_DIGEST).is_some_and(|theirs| *theirs == chain.digest())
        };
        !chain.completed().members.iter().all(|member| member.host == self.me() || has_chain(member.host))
    }
}
