//! State of a new node's search for its cluster, kept between the rounds of [`bootstrap`] and reported
//! to other nodes.

pub(crate) mod bootstrap;
pub(crate) mod contacts;
pub(crate) mod seeds;

use dunlin_types::HostId;
use parking_lot::{Mutex, MutexGuard};
use seeds::Seeds;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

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

/// A new node's search for its cluster: the addresses that it queries, and the node that it nominates to
/// create the cluster if none exists.
pub(crate) struct Discovery {
    seeds: Arc<Seeds>,
    state: Mutex<DiscoveryState>,
}

impl Discovery {
    pub(crate) fn new(seeds: &Arc<Seeds>) -> Arc<Discovery> {
        Arc::new(Discovery { seeds: seeds.clone(), state: Mutex::default() })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, DiscoveryState> {
        self.state.lock()
    }

    /// Returns the addresses to query for an existing cluster: the seeds, the node last nominated to create
    /// one, and cluster members that contacted this node.
    pub(crate) fn addresses(&self) -> BTreeSet<SocketAddr> {
        let search = self.lock();
        self.seeds
            .addresses()
            .into_iter()
            .chain(search.nominee_address)
            .chain(search.callers.iter().copied())
            .collect()
    }
}
