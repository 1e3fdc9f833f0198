//! Properties of the table and the run that decide which rules a history must satisfy.

use super::history::TableMode;
use super::reach::{ReplicaReach, ReplicationFactors};
use dunlin_types::Consistency;
use dunlin_types::time::Nanos;
use serde::{Deserialize, Serialize};

/// Properties of the table and the run that determine which guarantees the checker may assume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckAssumptions {
    /// The table's conflict resolution mode.
    pub mode: TableMode,
    /// Number of replicas of each key, per data centre.
    pub copies: ReplicationFactors,
    /// Number of machines whose disk was lost, corrupted or rolled back; writes acknowledged only by them may
    /// be gone. Such a replica serves no reads until it has been repaired against all others, so a write that
    /// another replica also holds stays visible.
    pub disks_lost: usize,
    /// Whether sloppy quorums are used: writes may go to fallback replicas, and are only guaranteed to reach
    /// the real replicas by the end of the run.
    pub sloppy: bool,
    /// Maximum clock skew between nodes: a value with a TTL may expire this much earlier or later.
    pub clocks_apart: Nanos,
    /// Whether a write without a causal context or timestamp supersedes all writes acknowledged before it.
    /// False if disks were lost, sloppy quorums are used, or a wrong clock may purge a tombstone early.
    pub in_real_time: bool,
    /// Whether keys keep their replicas throughout the run. Only then is a read at ONE of a key's only replica
    /// as strong as a quorum read.
    #[serde(default)]
    pub fixed_replicas: bool,
}

impl CheckAssumptions {
    /// Returns whether a read must reach a replica that still has an acknowledged write. Each is given by its
    /// consistency level and the index of its coordinator's data centre.
    pub fn read_overlaps_write(&self, read: (Consistency, usize), write: (Consistency, usize)) -> bool {
        let [read, write] = [read, write].map(|(level, center)| ReplicaReach::of(level, center, self.copies));
        write.all > self.disks_lost && read.intersects(write, self.copies)
    }
}
