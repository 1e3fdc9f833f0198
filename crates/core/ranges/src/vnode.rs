//! An owned vnode and its repair status, from which the purger computes a purge limit.

use dunlin_types::cluster_time::Steady;
use dunlin_types::{HostId, Micros, TokenRange};
use std::collections::BTreeSet;
use std::time::Duration;

/// A vnode that this node owns in at least one active ring layout.
#[derive(Clone, Debug)]
pub struct OwnedVnode {
    /// Token range of the vnode.
    pub range: TokenRange,
    /// Other owners of the vnode, in any active ring layout.
    pub peers: BTreeSet<HostId>,
}

/// Repair time and purge limit of one vnode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VnodeRepairStatus {
    /// Time before which the vnode's tombstones have reached all other owners (the maximum time if there are none),
    /// or an owner with which it has not been repaired yet.
    pub repaired_at: Result<Micros, HostId>,
    /// The vnode's purge limit; zero if compaction may purge no tombstones.
    pub limit: Micros,
}

impl VnodeRepairStatus {
    /// Returns the time to which the vnode's purge limit may rise. No message sent before `arrived` is still in
    /// flight, and Paxos allows purging before `paxos_limit`.
    pub fn purge_before(&self, arrived: Steady, gc_grace_s: u32, paxos_limit: Micros) -> Steady {
        // Within the grace period, a hint may still carry the data that the tombstone deletes.
        let grace_start = arrived.before(Duration::from_secs(gc_grace_s.into()));
        // Invariants R8 and P8.
        grace_start.at_most(self.repaired_at.unwrap_or(Micros(0))).at_most(paxos_limit)
    }
}
