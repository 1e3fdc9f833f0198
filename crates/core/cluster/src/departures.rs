//! Finds the former members of a cluster from its nodes' data directories, without starting a node.

use crate::data_directory::LAYOUTS;
use crate::identity;
use dunlin_ring::{LayoutChain, Staging};
use dunlin_storage::fs::Fs;
use dunlin_types::HostId;
use std::collections::BTreeSet;

/// A node's host id and its knowledge of the ring, as saved in its data directory.
pub struct SavedMembership {
    /// Host id of the node.
    pub host: HostId,
    chain: LayoutChain,
}

impl SavedMembership {
    /// Reads a data directory, whose node may be running. Returns `None` if the node has not found a cluster yet, or
    /// its files cannot be read.
    pub fn read(fs: &dyn Fs) -> Option<SavedMembership> {
        Some(SavedMembership { host: identity::saved_host(fs)?, chain: LAYOUTS.load(fs).ok()?? })
    }
}

/// Returns the `hosts` that the `nodes` of their cluster know to be decommissioned, or declared dead by a removal or
/// replacement.
pub fn departed_hosts(hosts: impl Iterator<Item = HostId>, nodes: &[SavedMembership]) -> BTreeSet<HostId> {
    // A decommissioned node is needed until one of the remaining members knows that the change is complete.
    let members = nodes.iter().filter(|node| node.chain.completed().contains(node.host));
    let Some(newest) = members.map(|node| &node.chain).max_by_key(|chain| chain.completed().version) else {
        return BTreeSet::new();
    };

    // A removed node does not know of its removal, and any node may have missed a request or its abort.
    let mut staging = Staging::clone(newest.staging());
    for node in nodes {
        staging.merge(node.chain.staging());
    }

    let has_departed = |host: &HostId| {
        let Some(change) = staging.change(*host) else { return false };
        change.declares_dead() || (change.ends_membership() && !newest.completed().contains(*host))
    };
    hosts.filter(has_departed).collect()
}
