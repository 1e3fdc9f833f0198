//! Membership requests to other nodes, and the record of their failures and rejections.

use crate::discovery::ContactFailure;
use crate::error::ExchangeError;
use crate::membership::shared::MembershipCore;
use crate::message::{MembershipMessage, MembershipRejection, gossiped_value};
use dunlin_gossip::{GossipRejection, key};
use dunlin_transport::Lane;
use dunlin_types::{ClusterId, HostId, MonoTime};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Timeout of a membership request to another node.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a different cluster with the same name is reported after the last contact.
const FOREIGN_CLUSTER_TTL: Duration = Duration::from_secs(60);
/// Maximum number of other clusters with this cluster's name that are remembered for reporting.
const FOREIGN_CLUSTERS_MAX: usize = 16;

/// Last contact with a cluster that has this cluster's name but a different id.
#[derive(Clone, Debug)]
struct ForeignCluster {
    address: SocketAddr,
    last_seen: MonoTime,
}

/// Sends membership requests and tracks their failures.
pub struct PeerClient {
    core: Arc<MembershipCore>,
    /// Addresses with a gossip exchange or fetch in progress, to allow only one per peer.
    pub(crate) exchanging: Mutex<BTreeSet<SocketAddr>>,
    /// Latest rejection reason per peer, so that a repeated reason is logged only once.
    rejections: Mutex<BTreeMap<SocketAddr, String>>,
    foreign_clusters: Mutex<BTreeMap<ClusterId, ForeignCluster>>,
}

impl PeerClient {
    pub(crate) fn new(core: &Arc<MembershipCore>) -> Arc<PeerClient> {
        Arc::new(PeerClient {
            core: core.clone(),
            exchanging: Mutex::default(),
            rejections: Mutex::default(),
            foreign_clusters: Mutex::default(),
        })
    }

    /// Sends a membership request to a peer. Returns `None` if there is no response or the request is
    /// rejected; the reason is kept for status reports, and rejections are logged.
    pub(crate) async fn send_request(
        &self,
        address: SocketAddr,
        message: &MembershipMessage,
    ) -> Option<MembershipMessage> {
        let response = self.core.transport.call(address, Lane::Gossip, message.encode(), CALL_TIMEOUT).await;
        let failure = match response {
            Err(error) => ContactFailure::Unreachable(error.to_string()),
            Ok(response) => match MembershipMessage::decode(&response) {
                Ok(MembershipMessage::Rejected(MembershipRejection { reason, cluster, cluster_name })) => {
                    if let (Some(theirs), Some(ours)) = (cluster, self.core.cluster())
                        && theirs != ours
                        && cluster_name == self.core.settings.cluster_name
                    {
                        self.record_foreign_cluster(theirs, address);
                    }
                    self.log_rejection(address, &format!("the peer rejects this node: {reason}"));
                    ContactFailure::Rejected(reason)
                }
                Ok(response) => {
                    self.core.contacts.record(address, None);
                    return Some(response);
                }
                Err(error) => {
                    self.log_rejection(address, &error);
                    ContactFailure::Rejected(error.to_string())
                }
            },
        };
        self.core.contacts.record(address, Some(failure));
        None
    }

    /// Performs one gossip exchange, and returns the peer's host id if it succeeded.
    pub(crate) async fn exchange(&self, address: SocketAddr) -> Option<HostId> {
        let syn = MembershipMessage::Syn(self.core.state.lock().gossip.syn());
        let sent_at = self.core.runtime.mono();
        let MembershipMessage::SynAck(response, wall) = self.send_request(address, &syn).await? else {
            return None;
        };
        let peer = response.header.from;
        let now = self.core.runtime.mono();
        let ack = self.core.update_state(|state| {
            let name = gossiped_value(&response.delta, peer, key::NAME).unwrap_or_else(|| state.name(peer));
            let at = gossiped_value(&response.delta, peer, key::INTERNODE).and_then(|at| at.parse().ok());
            state.admit(peer, &name, at)?;
            Ok(state.gossip.handle_syn_ack(response, now)?)
        });
        match ack {
            Ok(ack) => {
                self.core.clocks.record_sample(peer, wall, sent_at, now);
                if !ack.delta.nodes.is_empty() {
                    self.send_request(address, &MembershipMessage::Ack(ack)).await;
                }
                return Some(peer);
            }
            Err(ExchangeError::Gossip(GossipRejection::OwnHostId)) => {}
            Err(reason) => self.log_rejection(address, &reason),
        }
        None
    }

    /// Returns the reason why the last membership request to `host` failed, if it did.
    pub fn failure_of(&self, host: HostId) -> Option<String> {
        let address = self.core.state.lock().address(host)?;
        self.core.contacts.failure(address).map(|failure| failure.to_string())
    }

    /// Records contact with a different cluster that has the same name.
    pub(crate) fn record_foreign_cluster(&self, cluster: ClusterId, address: SocketAddr) {
        let mut clusters = self.foreign_clusters.lock();
        if clusters.len() < FOREIGN_CLUSTERS_MAX || clusters.contains_key(&cluster) {
            clusters.insert(cluster, ForeignCluster { address, last_seen: self.core.runtime.mono() });
        }
    }

    /// Returns the id and a node address of each recently seen cluster that has this cluster's name but a
    /// different id.
    pub fn foreign_clusters(&self) -> Vec<(ClusterId, SocketAddr)> {
        let now = self.core.runtime.mono();
        let mut clusters = self.foreign_clusters.lock();
        clusters.retain(|_, foreign| now.since(foreign.last_seen) < FOREIGN_CLUSTER_TTL);
        clusters.iter().map(|(cluster, foreign)| (*cluster, foreign.address)).collect()
    }

    /// Logs a rejected membership message, unless the reason repeats the previous one for this peer.
    pub(crate) fn log_rejection(&self, peer: SocketAddr, reason: &impl ToString) {
        let reason = reason.to_string();
        let mut rejections = self.rejections.lock();
        if rejections.len() > 1024 {
            rejections.clear();
        }
        if rejections.get(&peer).is_none_or(|last| *last != reason) {
            tracing::warn!(%peer, reason, "cluster membership message rejected");
            rejections.insert(peer, reason);
        }
    }
}
