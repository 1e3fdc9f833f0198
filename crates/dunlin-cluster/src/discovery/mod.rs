//! State of a new node's search for its cluster, kept between the rounds of [`bootstrap`] and reported
//! to other nodes, and the failed requests that explain why a node cannot reach its cluster.

pub(crate) mod bootstrap;
pub(crate) mod seeds;

use dunlin_types::HostId;
use parking_lot::Mutex;
use seeds::Seeds;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Maximum number of addresses that a node searching for its cluster queries per round or lists in a
/// response.
pub(crate) const ADDRESSES_MAX: usize = 256;

/// State of a new node's search for its cluster, kept between rounds of querying the seeds.
#[derive(Default)]
pub(crate) struct DiscoveryState {
    /// Node that this node nominates to bootstrap the cluster.
    pub(crate) nominee: Option<HostId>,
    /// Address of the node most recently nominated to create the cluster.
    pub(crate) nominee_address: Option<SocketAddr>,
    /// Addresses of cluster members that have contacted this node.
    pub(crate) callers: BTreeSet<SocketAddr>,
}

impl DiscoveryState {
    /// Returns the addresses to query for an existing cluster: the seeds, the node last nominated to create
    /// one, and cluster members that contacted this node.
    pub(crate) fn addresses(&self, seeds: &Seeds) -> BTreeSet<SocketAddr> {
        seeds
            .addresses()
            .into_iter()
            .chain(self.nominee_address)
            .chain(self.callers.iter().copied())
            .collect()
    }
}

/// Maximum number of addresses for which a failure is recorded.
const FAILURES_MAX: usize = 1024;

/// Reason why a membership request failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ContactFailure {
    /// No response arrived; contains the transport error.
    Unreachable(String),
    /// The peer rejected this node; contains the peer's reason.
    Rejected(String),
}

impl std::fmt::Display for ContactFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ContactFailure::Unreachable(reason) => f.write_str(reason),
            ContactFailure::Rejected(reason) => write!(f, "the peer rejects this node: {reason}"),
        }
    }
}

/// Failure of the most recent request to each address. A successful request clears the entry.
#[derive(Default)]
pub(crate) struct Contacts(Mutex<BTreeMap<SocketAddr, ContactFailure>>);

impl Contacts {
    pub(crate) fn record(&self, address: SocketAddr, failure: Option<ContactFailure>) {
        let mut failures = self.0.lock();
        match failure {
            None => drop(failures.remove(&address)),
            Some(_) if failures.len() >= FAILURES_MAX && !failures.contains_key(&address) => {}
            Some(failure) => drop(failures.insert(address, failure)),
        }
    }

    pub(crate) fn failure(&self, address: SocketAddr) -> Option<ContactFailure> {
        self.0.lock().get(&address).cloned()
    }
}
