//! Properties of the table and the run that decide which rules a history must satisfy, and which of a key's
//! replicas a request at a given consistency level is guaranteed to reach.

use super::history::TableMode;
use dunlin_types::Consistency;
use dunlin_types::consistency::majority;
use dunlin_types::time::Nanos;
use serde::{Deserialize, Serialize};

/// Replication factor per data centre; the second entry is 0 if there is only one data centre.
pub type ReplicationFactors = [usize; 2];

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

#[cfg(any(test, feature = "testing"))]
impl CheckAssumptions {
    /// Returns whether a read must reach a replica that still has an acknowledged write. Each is given by its
    /// consistency level and the index of its coordinator's data centre.
    pub fn read_overlaps_write(&self, read: (Consistency, usize), write: (Consistency, usize)) -> bool {
        let [read, write] = [read, write].map(|(level, center)| ReplicaReach::of(level, center, self.copies));
        write.all > self.disks_lost && read.intersects(write, self.copies)
    }
}

/// A set of replicas of which only the size is known: the total, and the minimum number in each data centre.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplicaReach {
    /// Number of replicas in all data centres together.
    pub all: usize,
    each: ReplicationFactors,
}

impl ReplicaReach {
    /// Returns a set of `all` replicas in any data centres.
    pub fn any(all: usize) -> ReplicaReach {
        ReplicaReach { all, each: [0, 0] }
    }

    fn each(each: ReplicationFactors) -> ReplicaReach {
        ReplicaReach { all: each.iter().sum(), each }
    }

    /// Returns the replicas that a request at `level` waits for when its coordinator is in data centre
    /// `center`.
    pub fn of(level: Consistency, center: usize, copies: ReplicationFactors) -> ReplicaReach {
        let factor: usize = copies.iter().sum();
        let local = |wanted: usize| {
            let mut each = [0, 0];
            each[center] = wanted.min(copies[center]);
            ReplicaReach::each(each)
        };
        match level {
            Consistency::Any => ReplicaReach::any(0),
            Consistency::One => ReplicaReach::any(1.min(factor)),
            Consistency::Two => ReplicaReach::any(2.min(factor)),
            Consistency::Three => ReplicaReach::any(3.min(factor)),
            Consistency::Quorum | Consistency::Serial => ReplicaReach::any(majority(factor)),
            Consistency::All => ReplicaReach::any(factor),
            Consistency::LocalOne => local(1),
            Consistency::LocalQuorum | Consistency::LocalSerial => local(majority(copies[center])),
            Consistency::EachQuorum => {
                ReplicaReach::each(copies.map(|copies| if copies == 0 { 0 } else { majority(copies) }))
            }
        }
    }

    /// Returns whether two such replica sets are guaranteed to intersect.
    pub fn intersects(self, other: ReplicaReach, copies: ReplicationFactors) -> bool {
        let overlaps_in = |center: usize| self.each[center] + other.each[center] > copies[center];
        self.all + other.all > copies.iter().sum() || (0..copies.len()).any(overlaps_in)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Consistency::{All, EachQuorum, LocalOne, LocalQuorum, One, Quorum, Two};

    #[test]
    fn consistency_levels_intersect_as_expected() {
        let both = |a: (Consistency, usize), b: (Consistency, usize), copies: ReplicationFactors| {
            ReplicaReach::of(a.0, a.1, copies).intersects(ReplicaReach::of(b.0, b.1, copies), copies)
        };
        for (a, b, copies, meet) in [
            ((Quorum, 0), (Quorum, 0), [3, 0], true),
            ((Two, 0), (One, 0), [3, 0], false),
            ((LocalQuorum, 0), (Quorum, 0), [3, 0], true),
            ((Quorum, 0), (Quorum, 1), [3, 3], true),
            ((LocalQuorum, 0), (LocalQuorum, 0), [3, 3], true),
            ((LocalQuorum, 0), (LocalQuorum, 1), [3, 3], false),
            ((LocalQuorum, 0), (Quorum, 0), [3, 3], false),
            ((EachQuorum, 0), (LocalQuorum, 1), [3, 3], true),
            ((EachQuorum, 0), (Quorum, 1), [3, 3], true),
            ((EachQuorum, 0), (LocalOne, 1), [3, 3], false),
            ((EachQuorum, 0), (LocalOne, 1), [3, 1], true),
            ((EachQuorum, 0), (Quorum, 0), [3, 2], true),
            ((All, 0), (LocalOne, 1), [3, 2], true),
        ] {
            assert_eq!(both(a, b, copies), meet, "{a:?} {b:?} {copies:?}");
            assert_eq!(both(b, a, copies), meet, "{b:?} {a:?} {copies:?}");
        }
    }
}
