//! Decides whether a peer has passed the check that its data directory was not replaced by an older copy, and
//! whether topology changes must wait for such checks.

use super::MembershipState;
use crate::message::HistoryMessage;
use dunlin_types::HostId;

impl MembershipState {
    /// Returns whether a peer's data directory counts as not rolled back: the handshake that checks this is
    /// done, and no third node has since shown otherwise.
    pub(crate) fn is_verified(&self, host: HostId) -> bool {
        let Some(history) = self.detector.histories.get(&host) else {
            return false;
        };
        let current = history.current().map_or(0, |run| run.generation);
        let reports = self.detector.log.reports_of(host);
        reports.iter().all(|report| report.generation >= current || history.covers(report))
    }

    /// Returns whether this node may let a topology change advance to the point where previous owners drop
    /// their data. It may not while it needs them to refetch lost data, or while a live member has not yet
    /// confirmed that this node's data directory was not rolled back.
    pub(crate) fn may_advance(&self) -> bool {
        let me = self.me();
        let is_checked = |host| host == me || !self.gossip.is_up(host) || self.is_verified(host);
        let has_committed = self.chain.as_ref().is_some_and(|c| c.watermarks(me).commitment().is_some());
        has_committed
            || (self.ranges.is_all_trusted() && self.members().all(|member| is_checked(member.host)))
    }

    pub(crate) fn history_message(&mut self, peer: HostId) -> HistoryMessage {
        HistoryMessage {
            from: self.me(),
            cluster: self.gossip.cluster(),
            history: self.detector.history().clone(),
            reports: self.detector.log.reports_for(peer),
        }
    }
}
