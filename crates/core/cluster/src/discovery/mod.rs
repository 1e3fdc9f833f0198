//! State of a new node's search for its cluster, kept between the rounds of [`bootstrap`] and reported
//! to other nodes.

pub(crate) mod bootstrap;
pub(crate) mod seeds;

use dunlin_types::HostId;
use seeds::Seeds;
use std::collections::BTreeSet;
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
