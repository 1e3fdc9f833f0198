//! The consistency and health rules that a run can violate.

use std::fmt;

/// A correctness rule that a run can violate. Each belongs to one of the numbered checks (oracles) in
/// `docs/simulation.md`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Rule {
    /// An acknowledged write is absent from the final state, and no write that could have seen it superseded
    /// it.
    AcknowledgedWriteLost,
    /// An acknowledged cell of a row is missing, although nothing else was written to that cell.
    CellLost,
    /// A read returned a value that was never written, was written to another key or only later, or whose
    /// write was rejected.
    UnwrittenValue,
    /// An acknowledged write is absent from the final state, although it should be a sibling of the remaining
    /// values.
    FalseSupersession,
    /// A read returned two values as siblings, although one certainly superseded the other.
    FalseSiblings,
    /// A read with W + R > RF missed a write that was acknowledged before the read began.
    QuorumVisibility,
    /// A quorum read missed a write that an earlier quorum read had returned.
    MonotonicReads,
    /// A read with `USING AFTER` missed a write covered by the causal context that it passed.
    SessionGuarantee,
    /// A read returned a value that was certainly superseded by a write that the read had to include.
    Resurrection,
    /// A write to one cell of a row brought back another cell that had been deleted.
    CellRestored,
    /// Statements on one key that were pipelined on one connection took effect out of order.
    PipelineOrder,
    /// Two updates of a key that one worker began in order were applied in the opposite order.
    UpdatesReordered,
    /// A wrong clock has allowed a node to purge values that have not expired yet.
    DeletedByWrongClock,
    /// A read returned a value after its TTL had expired.
    ExpiredValueRead,
    /// A value of a dropped table or column was read from a new one with the same name.
    DroppedValueRead,
    /// Nodes finished topology changes with two different ring layouts that have the same version number.
    LayoutsForked,
    /// A topology change finished, but a range's new owner lacks data that the previous owners held.
    OwnerMissingData,
    /// A replica served a read or write that was routed with a ring layout that a finished topology change
    /// had replaced.
    ServedRetired,
    /// Replicas still differ after all faults have ended and repair has had time to run.
    Divergence,
    /// A Merkle tree leaf that a node takes for valid differs from the node's records.
    TreeStale,
    /// A hint was neither delivered nor dropped for a permitted reason.
    HintUnaccounted,
    /// Repair transferred records that did not differ between the replicas.
    RepairWaste,
    /// A key of a `last_write_wins` table returned several values.
    SeveralWinners,
    /// The final value of a `last_write_wins` key is not the one with the largest timestamp.
    WrongWinner,
    /// Several clients each got a response saying that they had created the same table.
    SeveralTables,
    /// A node panicked.
    Panic,
    /// A task neither finished its step nor let virtual time advance, typically because another task held a
    /// lock at a preemption point.
    Deadlock,
    /// A task on a worker called a file operation that may wait for the disk.
    DiskWaitOnWorker,
    /// A node logged a warning or error that no injected fault explains.
    UnexpectedWarning,
    /// A node leaked tasks after a clean shutdown.
    TaskLeaked,
    /// A node's queue exceeded its limit, or kept a slot for work that had already finished.
    Unbounded,
    /// The cluster did not recover in time after the injected faults ended.
    NotHealed,
    /// The cluster did not bootstrap.
    NotFormed,
    /// A node failed to start, or returned an invalid response.
    NodeHealth,
    /// A QUORUM request failed during a topology change or a `TRUNCATE`, although a quorum was up.
    FailedWithQuorumUp,
    /// A slice or scan returned rows out of order, twice, outside its ranges or beyond its limit.
    SliceOrder,
    /// Only part of a batch on one partition was read or stored.
    BatchTorn,
    /// Only part of a logged batch was applied, after its acknowledgement or at the end of the run.
    LoggedBatchIncomplete,
    /// An acknowledged element of a collection is missing, although no write can have removed it.
    ElementLost,
    /// An element of a collection was read after its removal had been acknowledged.
    ElementResurrected,
    /// A list has the element of one append twice.
    ElementRepeated,
    /// A filtered query omitted a row whose acknowledged cells match.
    FilteredRowMissed,
    /// A filtered query returned a row as it was before an acknowledged write.
    FilteredRowStale,
    /// A filtered query returned a row that does not match, or disagrees with a full scan of converged replicas.
    FilterMismatch,
    /// `count(*)` is below the number of rows that must match, or above the number that may.
    WrongCount,
    /// No order of a partition's conditional statements and serial reads explains their responses.
    NotLinearizable,
    /// The search for such an order exceeded its budget.
    SearchBudgetExceeded,
    /// Two attempts under one request id got different results.
    DecidedTwice,
    /// The value of a conditional statement was seen, although its client was told that it was not applied.
    RejectedValueSeen,
    /// A statement with an unknown outcome took effect after a later operation had shown that it had not.
    AppliedLate,
    /// The write times of a partition's conditional statements do not strictly increase.
    FencingTokenOrder,
    /// A lease expired before its TTL had passed, or was still held afterwards.
    LeaseDuration,
    /// A lease was seen again after an operation had seen it expired.
    LeaseRevived,
    /// A counter lacks an increment, or has one that was rejected, deleted or counted before.
    WrongTotal,
    /// A Paxos register still has changes long after all faults have ended.
    PaxosUnfinished,
    /// Paxos state was not purged.
    PaxosStateLeft,
    /// A conditional statement, serial read or increment failed in a run without faults.
    FailedWithoutFault,
    /// A watcher's mirror differs from the converged table, or has a row outside its scope.
    MirrorDiffers,
    /// A page ended in `caught_up`, but the watcher's mirror lacks a change that a quorum read had to include.
    ChangeMissed,
    /// A watcher received a state that no quorum read could have returned, or a later read returned an older one.
    WatchWentBack,
    /// A watcher was reset although nothing was lost, or keeps receiving changes of an idle table.
    WatchWaste,
    /// An index is still being built or removed long after all faults have ended.
    IndexNotBuilt,
    /// After a full compaction, an index has other postings than the records have terms.
    IndexGarbage,
}

impl Rule {
    /// Returns the number under which `docs/simulation.md` lists the check (oracle) for this rule.
    pub fn oracle(self) -> u8 {
        match self {
            Rule::AcknowledgedWriteLost | Rule::CellLost | Rule::DeletedByWrongClock => 1,
            Rule::UnwrittenValue => 2,
            Rule::FalseSupersession => 3,
            Rule::FalseSiblings => 4,
            Rule::QuorumVisibility => 5,
            Rule::MonotonicReads => 6,
            Rule::SessionGuarantee | Rule::PipelineOrder | Rule::UpdatesReordered => 7,
            Rule::Resurrection | Rule::CellRestored | Rule::ExpiredValueRead => 8,
            Rule::Divergence | Rule::TreeStale => 9,
            Rule::HintUnaccounted => 10,
            Rule::RepairWaste => 11,
            Rule::DroppedValueRead
            | Rule::LayoutsForked
            | Rule::OwnerMissingData
            | Rule::ServedRetired
            | Rule::FailedWithQuorumUp => 12,
            Rule::SeveralWinners | Rule::WrongWinner => 13,
            Rule::SeveralTables
            | Rule::Panic
            | Rule::Deadlock
            | Rule::DiskWaitOnWorker
            | Rule::UnexpectedWarning
            | Rule::TaskLeaked
            | Rule::Unbounded
            | Rule::NotHealed
            | Rule::NotFormed
            | Rule::NodeHealth => 14,
            Rule::SliceOrder => 15,
            Rule::BatchTorn | Rule::LoggedBatchIncomplete => 16,
            Rule::ElementLost | Rule::ElementResurrected | Rule::ElementRepeated => 17,
            Rule::FilteredRowMissed | Rule::FilteredRowStale | Rule::FilterMismatch | Rule::WrongCount => 18,
            Rule::NotLinearizable
            | Rule::SearchBudgetExceeded
            | Rule::DecidedTwice
            | Rule::RejectedValueSeen
            | Rule::AppliedLate
            | Rule::FencingTokenOrder
            | Rule::LeaseDuration
            | Rule::LeaseRevived => 19,
            Rule::WrongTotal => 20,
            Rule::PaxosUnfinished | Rule::PaxosStateLeft | Rule::FailedWithoutFault => 21,
            Rule::MirrorDiffers | Rule::ChangeMissed => 22,
            Rule::WatchWentBack => 23,
            Rule::WatchWaste => 24,
            Rule::IndexNotBuilt | Rule::IndexGarbage => 25,
        }
    }
}

/// One violation of a rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The rule that was violated.
    pub rule: Rule,
    /// Human-readable description of the violation.
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "oracle {} ({:?}): {}", self.rule.oracle(), self.rule, self.message)
    }
}
