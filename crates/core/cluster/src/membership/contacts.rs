//! The record of membership requests by address: those in progress, and the failures and rejections that explain why
//! a node cannot reach its cluster.

use dunlin_types::{ClusterId, MonoTime};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum number of addresses for which a failure or rejection is recorded.
const FAILURES_MAX: usize = 1024;
/// Time for which a different cluster with the same name is reported after the last contact.
const FOREIGN_CLUSTER_TTL: Duration = Duration::from_secs(60);
/// Maximum number of other clusters with this cluster's name that are remembered for reporting.
const FOREIGN_CLUSTERS_MAX: usize = 16;

/// Reason why a membership request failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ContactFailure {
    /// No response arrived; contains the transport error.
    #[error("{0}")]
    Unreachable(String),
    /// The peer rejected this node; contains the peer's reason.
    #[error("the peer rejects this node: {0}")]
    Rejected(String),
}

/// What this node has recorded about its contacts with other nodes.
#[derive(Default)]
pub(crate) struct Contacts {
    /// Addresses with a gossip exchange in progress, each with whether the peer was reachable when that began.
    exchanging: Mutex<BTreeSet<(SocketAddr, bool)>>,
    /// Addresses from which the chain or schema is being fetched. Fetches wait for the disks of both nodes, and gossip must not.
    pub(crate) fetching: Mutex<BTreeSet<SocketAddr>>,
    /// Failure of the most recent request to each address. A successful request clears the entry.
    failures: Mutex<BTreeMap<SocketAddr, ContactFailure>>,
    /// Latest rejection reason per peer, so that a repeated reason is logged only once.
    rejections: Mutex<BTreeMap<SocketAddr, String>>,
    /// Address and time of the last contact with each cluster that has this cluster's name but a different id.
    foreign_clusters: Mutex<BTreeMap<ClusterId, (SocketAddr, MonoTime)>>,
}

impl Contacts {
    /// Records the start of a gossip exchange, unless one is in progress. One that began while the peer was unreachable
    /// may only be waiting for its timeout, so it does not count once the peer `is_reachable`.
    pub(crate) fn begin_exchange(&self, address: SocketAddr, is_reachable: bool) -> bool {
        let mut exchanging = self.exchanging.lock();
        !exchanging.contains(&(address, true)) && exchanging.insert((address, is_reachable))
    }

    pub(crate) fn end_exchange(&self, address: SocketAddr, was_reachable: bool) {
        self.exchanging.lock().remove(&(address, was_reachable));
    }

    pub(crate) fn is_exchanging(&self, address: SocketAddr) -> bool {
        self.exchanging.lock().range((address, false)..=(address, true)).next().is_some()
    }

    pub(crate) fn record(&self, address: SocketAddr, failure: Option<ContactFailure>) {
        let mut failures = self.failures.lock();
        failures.remove(&address);
        let Some(failure) = failure else { return };
        // Nothing else removes the addresses that are no longer in use. The next requests record the others again.
        if failures.len() >= FAILURES_MAX {
            failures.clear();
        }
        failures.insert(address, failure);
    }

    pub(crate) fn failure(&self, address: SocketAddr) -> Option<ContactFailure> {
        self.failures.lock().get(&address).cloned()
    }

    /// Records contact with a different cluster that has the same name.
    pub(crate) fn record_foreign_cluster(&self, cluster: ClusterId, address: SocketAddr, now: MonoTime) {
        let mut clusters = self.foreign_clusters.lock();
        if clusters.len() < FOREIGN_CLUSTERS_MAX || clusters.contains_key(&cluster) {
            clusters.insert(cluster, (address, now));
        }
    }

    pub(crate) fn foreign_clusters(&self, now: MonoTime) -> Vec<(ClusterId, SocketAddr)> {
        let mut clusters = self.foreign_clusters.lock();
        clusters.retain(|_, (_, last_seen)| now.since(*last_seen) < FOREIGN_CLUSTER_TTL);
        clusters.iter().map(|(cluster, (address, _))| (*cluster, *address)).collect()
    }

    /// Logs a rejected membership message, unless the reason repeats the previous one for this peer.
    pub(crate) fn log_rejection(&self, peer: SocketAddr, reason: &impl ToString) {
        let reason = reason.to_string();
        let mut rejections = self.rejections.lock();
        if rejections.len() > FAILURES_MAX {
            rejections.clear();
        }
        if rejections.get(&peer).is_none_or(|last| *last != reason) {
            tracing::warn!(%peer, reason, "cluster membership message rejected");
            rejections.insert(peer, reason);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_of_former_addresses_do_not_displace_new_ones() {
        let contacts = Contacts::default();
        let failure = Some(ContactFailure::Unreachable("timeout".to_owned()));
        for port in 0..=FAILURES_MAX as u16 {
            let address = SocketAddr::from(([10, 0, 0, 1], port));
            contacts.record(address, failure.clone());
            assert_eq!(contacts.failure(address), failure);
        }
        assert!(contacts.failures.lock().len() <= FAILURES_MAX);
    }
}
