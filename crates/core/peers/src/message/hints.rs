//! Internode messages for hinted handoff, and for the batch log, which holds the records of a batch as hints.

use dunlin_types::cluster_time::TimeMarks;
use dunlin_types::partition::Slice;
use dunlin_types::{Dot, Hlc, HostId, KeyAddress, Micros, Record, RecordBytes, TableId, Token};
use serde::{Deserialize, Serialize};

/// Maximum number of hints per message.
pub const HINTS_MAX: usize = 512;
/// Maximum total size of the hints in one message, in bytes. A single larger hint is sent on its own.
pub const HINTS_BYTES_MAX: u64 = 1 << 20;

/// A write stored for a replica that missed it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Hint {
    /// When the write began, by its coordinator's wall clock. The hint may be stored much later, after a pause, when
    /// the record has already been deleted and the tombstone purged.
    pub created: Micros,
    /// The marks of the steady time when the write began. They correct `created` if the clocks step back.
    pub marks: TimeMarks,
    /// Table, token and key of the record.
    pub at: KeyAddress,
    /// Record to merge into the target replica.
    pub record: Record,
    /// Whether the hint acknowledges a write in a sloppy keyspace, and so never expires. The node that stores it sets
    /// this.
    pub is_counted: bool,
}

impl Hint {
    /// Returns the time at which the oldest part was written. A row of siblings counts with its latest write, and may
    /// carry much older ones (invariant R20).
    pub fn since(&self) -> Micros {
        oldest_row(&self.record).unwrap_or(self.created).min(self.created)
    }

    /// Returns the earliest date that a replica can give this hint, however the clocks step back later (invariant T4).
    pub fn earliest_date(&self) -> Micros {
        self.since().min(self.marks.highest)
    }

    /// Merges another hint for the same key into this one. The earlier time is kept, so that merging cannot extend the
    /// life of the older hint.
    pub fn merge(&mut self, other: &Hint) {
        debug_assert!(!matches!(other.record, Record::Bundle(_)), "invariant V2: bundles are not merged");
        self.created = self.created.min(other.created);
        self.marks.highest = self.marks.highest.min(other.marks.highest);
        self.record.merge(&other.record);
    }
}

/// Returns the lowest timestamp in a record of a `last_write_wins` table.
pub fn lowest_timestamp(record: &RecordBytes) -> Option<Micros> {
    record.view().ok().filter(|_| record.is_last_write_wins()).map(|view| view.written_min)
}

fn oldest_row(record: &Record) -> Option<Micros> {
    match record {
        Record::Siblings(set) => Some(set.written_max()).filter(|written| *written > Micros(0)),
        Record::Bundle(bundle) => bundle.records().filter_map(oldest_row).min(),
        Record::Latest(_) | Record::RangeTombstones(_) | Record::Paxos(_) => None,
    }
}

/// Action that the receiver takes with a batch of hints. It responds once the result is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HintsPurpose {
    /// Merge the hints into the receiver's local replica.
    Deliver,
    /// Store the hints as a fallback replica for the given host. They become counted hints.
    Fallback(HostId),
    /// Store the hints for the given host on behalf of the sender, which is leaving the cluster.
    Move(HostId),
}

/// A batch of hints for the receiver to apply or store.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct HintsRequest {
    /// Action that the receiver should take.
    pub purpose: HintsPurpose,
    /// The hints; at most [`HINTS_MAX`].
    pub hints: Vec<Hint>,
}

/// Request for the merge of a fallback replica's counted hints for one key or slice, whichever owners they are for.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct HintReadRequest {
    /// The owner for which the receiver stands in; `None` if the owners have met the level.
    pub owner: Option<HostId>,
    /// The sender's latest purge horizon of the table.
    pub horizon: Micros,
    /// Table, token and key to read.
    pub at: KeyAddress,
    /// Rows to read as a bundle. The key is then the prefix of their partition.
    pub slice: Option<Slice>,
}

/// Outcome of one hint at the receiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HintOutcome {
    /// The hint was merged or stored.
    Accepted,
    /// The receiver does not own the token in any active ring layout.
    NotOwner,
    /// The receiver does not know the table.
    UnknownTable,
    /// The hint was not stored because of the receiver's hint window, size limits or disk space, or because it
    /// cannot promise to deliver a counted one.
    Rejected,
    /// A disk write failed, or the receiver cannot tell yet whether the hint is obsolete. It may or may not be stored.
    Failed,
    /// The hint was discarded, because its values may have been deleted and the tombstones purged.
    Obsolete,
}

impl HintOutcome {
    /// Returns whether the receiver needs the hint no more.
    pub fn is_done(self) -> bool {
        matches!(self, HintOutcome::Accepted | HintOutcome::Obsolete)
    }
}

/// Response to a batch of hints: the outcome of each, and the rate at which the sender may send more.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HintsResponse {
    /// One outcome per hint, in request order.
    pub outcomes: Vec<HintOutcome>,
    /// Rate at which the sender may send further hints, in bytes per second; at least 1.
    pub rate_bytes: u64,
    /// Latest timestamp that a fallback replica already had for these rows of a `last_write_wins` table.
    pub written_max: Option<Hlc>,
}

impl HintsResponse {
    /// Returns whether every hint was merged or stored.
    pub fn has_accepted_all(&self) -> bool {
        self.outcomes.iter().all(|outcome| *outcome == HintOutcome::Accepted)
    }
}

/// Id of a logged batch: its coordinator's [batch actor](dunlin_types::Actor::batch_actor) and a counter. The rows
/// that the batch writes in `siblings` tables get their dots from another counter.
pub type BatchId = Dot;

/// The records of a logged batch, with their final timestamps and versions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LoggedBatch {
    /// Id of the batch.
    pub id: BatchId,
    /// One record for each partition.
    pub writes: Vec<Hint>,
}

/// The elements that a fold could hide.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FoldScope {
    /// Table of the folded row.
    pub table: TableId,
    /// Token of that row.
    pub token: Token,
    /// Time after which no element is affected.
    pub before: Micros,
}

/// Request to the receiver's batch log. Idempotent.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum BatchLogRequest {
    /// Stores a batch durably, to be replayed unless it is removed soon.
    Store(LoggedBatch),
    /// Removes a batch whose records have reached their replicas.
    Remove(BatchId),
    /// Fails if an unfinished batch may add one of these elements.
    CheckFold(FoldScope),
    /// Delays the replay of a batch, because the sender is still replaying it.
    Postpone(BatchId),
}

impl LoggedBatch {
    /// Returns the approximate size in memory, in bytes.
    pub fn size(&self) -> usize {
        let of = |write: &Hint| {
            size_of::<Hint>() + write.at.key.as_bytes().len() + write.record.approximate_size()
        };
        size_of::<LoggedBatch>() + self.writes.iter().map(of).sum::<usize>()
    }
}
