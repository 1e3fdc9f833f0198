//! The rules that only `dunlin-sim` checks, with workloads of its own or by inspecting the nodes.

use super::rule::Rule;

impl Rule {
    /// An acknowledged cell of a row is missing, although nothing else was written to that cell.
    pub const CELL_LOST: Rule = Rule::new(1, "CellLost");
    /// A wrong clock has allowed a node to purge values that have not expired yet.
    pub const DELETED_BY_WRONG_CLOCK: Rule = Rule::new(1, "DeletedByWrongClock");
    /// Fallbacks answered a request for which only owners count.
    pub const FALLBACK_COUNTED: Rule = Rule::new(5, "FallbackCounted");
    /// A lone node has a steady time, or uses a clock that its downtime cannot explain.
    pub const LONE_CLOCK_USED: Rule = Rule::new(1, "LoneClockUsed");
    /// Statements on one key that were pipelined on one connection took effect out of order.
    pub const PIPELINE_ORDER: Rule = Rule::new(7, "PipelineOrder");
    /// Two updates of a key that one worker began in order were applied in the opposite order.
    pub const UPDATES_REORDERED: Rule = Rule::new(7, "UpdatesReordered");
    /// A write to one cell of a row brought back another cell that had been deleted.
    pub const CELL_RESTORED: Rule = Rule::new(8, "CellRestored");
    /// A compaction changed the expiry of a value, or the time from which its record may be purged.
    pub const EXPIRY_CHANGED: Rule = Rule::new(8, "ExpiryChanged");
    /// A replica keeps the data of a value long after it has expired, in spite of compactions.
    pub const EXPIRED_DATA_KEPT: Rule = Rule::new(8, "ExpiredDataKept");
    /// Replicas still differ after all faults have ended and repair has had time to run.
    pub const DIVERGENCE: Rule = Rule::new(9, "Divergence");
    /// A Merkle tree leaf that a node takes for valid differs from the node's records.
    pub const TREE_STALE: Rule = Rule::new(9, "TreeStale");
    /// A hint was neither delivered nor dropped for a permitted reason.
    pub const HINT_UNACCOUNTED: Rule = Rule::new(10, "HintUnaccounted");
    /// Repair transferred records that did not differ between the replicas.
    pub const REPAIR_WASTE: Rule = Rule::new(11, "RepairWaste");
    /// A value of a dropped table or column was read from a new one with the same name.
    pub const DROPPED_VALUE_READ: Rule = Rule::new(12, "DroppedValueRead");
    /// Nodes finished topology changes with two different ring layouts that have the same version number.
    pub const LAYOUTS_FORKED: Rule = Rule::new(12, "LayoutsForked");
    /// A topology change finished, but a range's new owner lacks data that the previous owners held.
    pub const OWNER_MISSING_DATA: Rule = Rule::new(12, "OwnerMissingData");
    /// The purge floor of a token fell on a node that had saved it, and has owned the token since.
    pub const FLOOR_LOWERED: Rule = Rule::new(12, "FloorLowered");
    /// A replica served a read or write that was routed with a ring layout that a finished topology change
    /// had replaced.
    pub const SERVED_RETIRED: Rule = Rule::new(12, "ServedRetired");
    /// A QUORUM request failed during a topology change or a `TRUNCATE`, although a quorum was up.
    pub const FAILED_WITH_QUORUM_UP: Rule = Rule::new(12, "FailedWithQuorumUp");
    /// A topology change did not complete while a member was absent, although it had its quorums.
    pub const CHANGE_STALLED: Rule = Rule::new(12, "ChangeStalled");
    /// Several clients each got a response saying that they had created the same table.
    pub const SEVERAL_TABLES: Rule = Rule::new(14, "SeveralTables");
    /// A node panicked.
    pub const PANIC: Rule = Rule::new(14, "Panic");
    /// A task neither finished its step nor let virtual time advance, typically because another task held a
    /// lock at a preemption point.
    pub const DEADLOCK: Rule = Rule::new(14, "Deadlock");
    /// A task on a worker called a file operation that may wait for the disk.
    pub const DISK_WAIT_ON_WORKER: Rule = Rule::new(14, "DiskWaitOnWorker");
    /// A node logged a warning or error that no injected fault explains.
    pub const UNEXPECTED_WARNING: Rule = Rule::new(14, "UnexpectedWarning");
    /// A node leaked tasks after a clean shutdown.
    pub const TASK_LEAKED: Rule = Rule::new(14, "TaskLeaked");
    /// A node's queue exceeded its limit, or kept a slot for work that had already finished.
    pub const UNBOUNDED: Rule = Rule::new(14, "Unbounded");
    /// The cluster did not bootstrap.
    pub const NOT_FORMED: Rule = Rule::new(14, "NotFormed");
    /// A node failed to start, or returned an invalid response.
    pub const NODE_HEALTH: Rule = Rule::new(14, "NodeHealth");
    /// A slice or scan returned rows out of order, twice, outside its ranges or beyond its limit.
    pub const SLICE_ORDER: Rule = Rule::new(15, "SliceOrder");
    /// Only part of a batch on one partition was read or stored.
    pub const BATCH_TORN: Rule = Rule::new(16, "BatchTorn");
    /// Only part of a logged batch was applied, after its acknowledgement or at the end of the run.
    pub const LOGGED_BATCH_INCOMPLETE: Rule = Rule::new(16, "LoggedBatchIncomplete");
    /// An acknowledged element of a collection is missing, although no write can have removed it.
    pub const ELEMENT_LOST: Rule = Rule::new(17, "ElementLost");
    /// An element of a collection was read after its removal had been acknowledged.
    pub const ELEMENT_RESURRECTED: Rule = Rule::new(17, "ElementResurrected");
    /// A list has the element of one append twice.
    pub const ELEMENT_REPEATED: Rule = Rule::new(17, "ElementRepeated");
    /// A filtered query returned a row that does not match, or disagrees with a full scan of converged replicas.
    pub const FILTER_MISMATCH: Rule = Rule::new(18, "FilterMismatch");
    /// `count(*)` is below the number of rows that must match, or above the number that may.
    pub const WRONG_COUNT: Rule = Rule::new(18, "WrongCount");
    /// No order of a partition's conditional statements and serial reads explains their responses.
    pub const NOT_LINEARIZABLE: Rule = Rule::new(19, "NotLinearizable");
    /// The search for such an order exceeded its budget.
    pub const SEARCH_BUDGET_EXCEEDED: Rule = Rule::new(19, "SearchBudgetExceeded");
    /// Two attempts under one request id got different results.
    pub const DECIDED_TWICE: Rule = Rule::new(19, "DecidedTwice");
    /// The value of a conditional statement was seen, although its client was told that it was not applied.
    pub const REJECTED_VALUE_SEEN: Rule = Rule::new(19, "RejectedValueSeen");
    /// A statement with an unknown outcome took effect after a later operation had shown that it had not.
    pub const APPLIED_LATE: Rule = Rule::new(19, "AppliedLate");
    /// The write times of a partition's conditional statements do not strictly increase.
    pub const FENCING_TOKEN_ORDER: Rule = Rule::new(19, "FencingTokenOrder");
    /// A lease expired before its TTL had passed, or was still held afterwards.
    pub const LEASE_DURATION: Rule = Rule::new(19, "LeaseDuration");
    /// A lease was seen again after an operation had seen it expired.
    pub const LEASE_REVIVED: Rule = Rule::new(19, "LeaseRevived");
    /// A counter lacks an increment, or has one that was rejected, deleted or counted before.
    pub const WRONG_TOTAL: Rule = Rule::new(20, "WrongTotal");
    /// A Paxos register still has changes long after all faults have ended.
    pub const PAXOS_UNFINISHED: Rule = Rule::new(21, "PaxosUnfinished");
    /// Paxos state was not purged.
    pub const PAXOS_STATE_LEFT: Rule = Rule::new(21, "PaxosStateLeft");
    /// A conditional statement, serial read or increment failed in a run without faults.
    pub const FAILED_WITHOUT_FAULT: Rule = Rule::new(21, "FailedWithoutFault");
    /// A watcher's mirror differs from the converged table, or has a row outside its scope.
    pub const MIRROR_DIFFERS: Rule = Rule::new(22, "MirrorDiffers");
    /// A page ended in `caught_up`, but the watcher's mirror lacks a change that a quorum read had to include.
    pub const CHANGE_MISSED: Rule = Rule::new(22, "ChangeMissed");
    /// A watcher received a state that no quorum read could have returned, or a later read returned an older one.
    pub const WATCH_WENT_BACK: Rule = Rule::new(23, "WatchWentBack");
    /// A watcher was reset although nothing was lost, or keeps receiving changes of an idle table.
    pub const WATCH_WASTE: Rule = Rule::new(24, "WatchWaste");
    /// An index is still being built or removed long after all faults have ended.
    pub const INDEX_NOT_BUILT: Rule = Rule::new(25, "IndexNotBuilt");
    /// After a full compaction, an index has other postings than the records have terms.
    pub const INDEX_GARBAGE: Rule = Rule::new(25, "IndexGarbage");
    /// A request failed, although the healthy nodes could meet its consistency level.
    pub const FAILED_WITH_HEALTHY_NODES: Rule = Rule::new(26, "FailedWithHealthyNodes");
    /// A request was late, although the healthy nodes could meet its consistency level.
    pub const SLOW_WITH_HEALTHY_NODES: Rule = Rule::new(26, "SlowWithHealthyNodes");
    /// Hints or logged batches remain long after their cause has ended.
    pub const BACKLOG_NOT_DRAINED: Rule = Rule::new(26, "BacklogNotDrained");
    /// A node whose disk has hung for five seconds does not report that.
    pub const STALL_UNREPORTED: Rule = Rule::new(26, "StallUnreported");
}
