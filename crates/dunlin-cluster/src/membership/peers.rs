//! Membership requests to other nodes.

use crate::error::ExchangeError;
use crate::membership::contacts::ContactFailure;
use crate::membership::shared::MembershipCore;
use crate::message::{MembershipMessage, MembershipRejection, gossiped_value};
use dunlin_gossip::{GossipRejection, key};
use dunlin_transport::Lane;
use dunlin_types::HostId;
use std::net::SocketAddr;
use std::time::Duration;

/// Timeout of a membership request to another node.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);

impl MembershipCore {
    /// Sends a membership request to a peer. Returns `None` if there is no response or the request is
    /// rejected; the reason is kept for status reports, and rejections are logged.
    pub(crate) async fn send_request(
        &self,
        address: SocketAddr,
        message: &MembershipMessage,
    ) -> Option<MembershipMessage> {
        let response = self.transport.call(address, Lane::Gossip, message.encode(), CALL_TIMEOUT).await;
        let failure = match response {
            Err(error) => ContactFailure::Unreachable(error.to_string()),
            Ok(response) => match MembershipMessage::decode(&response) {
                Ok(MembershipMessage::Rejected(MembershipRejection { reason, cluster, cluster_name })) => {
                    if let (Some(theirs), Some(ours)) = (cluster, self.cluster())
                        && theirs != ours
                        && cluster_name == self.settings.cluster_name
                    {
                        self.contacts.record_foreign_cluster(theirs, address, self.runtime.mono());
                    }
                    let failure = ContactFailure::Rejected(reason);
                    self.contacts.log_rejection(address, &failure);
                    failure
                }
                Ok(response) => {
                    self.contacts.record(address, None);
                    return Some(response);
                }
                Err(error) => {
                    self.contacts.log_rejection(address, &error);
                    ContactFailure::Rejected(error.to_string())
                }
            },
        };
        self.contacts.record(address, Some(failure));
        None
    }

    /// Performs one gossip exchange, and returns the peer's host id if it succeeded.
    pub(crate) async fn exchange_gossip(&self, address: SocketAddr) -> Option<HostId> {
        let syn = MembershipMessage::Syn(self.state.lock().gossip.syn());
        let sent_at = self.runtime.mono();
        let MembershipMessage::SynAck(response, wall) = self.send_request(address, &syn).await? else {
            return None;
        };
        let peer = response.header.from;
        let now = self.runtime.mono();
        let ack = self.update_state(|state| {
            let name = gossiped_value(&response.delta, peer, key::NAME).unwrap_or_else(|| state.name(peer));
            let at = gossiped_value(&response.delta, peer, key::INTERNODE).and_then(|at| at.parse().ok());
            state.admit(peer, &name, at)?;
            Ok(state.gossip.handle_syn_ack(response, now)?)
        });
        match ack {
            Ok(ack) => {
                self.clocks.record_sample(peer, wall, sent_at, now);
                if !ack.delta.nodes.is_empty() {
                    self.send_request(address, &MembershipMessage::Ack(ack)).await;
                }
                return Some(peer);
            }
            Err(ExchangeError::Gossip(GossipRejection::OwnHostId)) => {}
            Err(reason) => self.contacts.log_rejection(address, &reason),
        }
        None
    }
}
