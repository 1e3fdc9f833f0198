//! Progress and results of repairs, by table and peer.

use super::initiator::{RepairError, RepairOutcome};
use dunlin_types::{HostId, Micros};

/// Result of repairing one table against one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PairOutcome {
    /// Number of ranges compared.
    pub ranges: u64,
    /// Number of ranges that differed. Unless this was a preview, they are now synchronised.
    pub ranges_differing: u64,
    /// Number of ranges skipped because one side lost data in them and must first refetch it from the other
    /// replicas.
    pub ranges_needing_resync: u64,
    /// Record and byte counts of the repair.
    pub outcome: RepairOutcome,
}

/// Repair report for one table and peer.
#[derive(Clone, Debug)]
pub struct PairReport {
    /// Table name, as `keyspace.table`.
    pub table: String,
    /// Peer that the table was repaired against.
    pub peer: HostId,
    /// Result of the repair; `None` if the peer was down and was skipped.
    pub result: Option<Result<PairOutcome, RepairError>>,
}

/// Result of [`super::repairer::Repairer::run_once`]: one report per table and co-replica.
#[derive(Clone, Debug, Default)]
pub struct RepairReport {
    /// Reports in execution order.
    pub pairs: Vec<PairReport>,
}

impl RepairReport {
    /// Returns whether the repair succeeded with every co-replica.
    pub fn is_complete(&self) -> bool {
        self.pairs.iter().all(|p| matches!(p.result, Some(Ok(_))))
    }

    /// Returns the summed counts of all successful repairs.
    pub fn total(&self) -> PairOutcome {
        let mut total = PairOutcome::default();
        for pair in self.pairs.iter().filter_map(|p| p.result.as_ref()?.as_ref().ok()) {
            total.ranges += pair.ranges;
            total.ranges_differing += pair.ranges_differing;
            total.ranges_needing_resync += pair.ranges_needing_resync;
            total.outcome.add(pair.outcome);
        }
        total
    }
}

/// Progress of a running repair.
#[derive(Clone, Debug)]
pub struct RepairProgress<'a> {
    /// Ranges completed, counted once per table and peer.
    pub done: u64,
    /// Total number of ranges, counted once per table and peer.
    pub total: u64,
    /// Report of the table and peer that have just finished, if any.
    pub pair: Option<&'a PairReport>,
}

/// Differences found in the most recent repair of a table against a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Divergence {
    /// Completion time of the repair, by this node's clock.
    pub at: Micros,
    /// Differences that the repair found.
    pub found: PairOutcome,
}
