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
