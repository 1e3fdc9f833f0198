//! The history of a run: every client request with its outcome.

use dunlin_types::time::Nanos;
use dunlin_types::{Consistency, named_enum};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// Numeric id of a key in the workload.
pub type KeyId = u32;
/// Id of a write in the workload: its index in [`RunHistory::writes`].
pub type WriteId = usize;

/// Returns the unique value written by the write with this id.
pub fn value_of(write: WriteId) -> String {
    format!("w{write}")
}

/// Returns the id of the write that produced `value`; `None` if the value does not name a write.
pub fn write_of(value: &str) -> Option<WriteId> {
    value.strip_prefix('w')?.parse().ok()
}

named_enum! {
    /// The table's conflict resolution mode for concurrent writes, named as in the table option `conflicts`.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, clap::ValueEnum)]
    #[serde(rename_all = "snake_case")]
    #[value(rename_all = "snake_case")]
    pub enum TableMode {
        /// All concurrent values are kept as siblings.
        Siblings = "siblings",
        /// Only the value with the largest timestamp is kept.
        LastWriteWins = "last_write_wins",
    }
}

/// The writes that a causal context token is known to cover, as observed by the client.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ObservedContext {
    /// The writes whose values the client received together with this causal context, plus the write that
    /// returned the context, if any.
    pub shown: Vec<WriteId>,
    /// Completion time of the read that this causal context derives from. The context covers no write invoked
    /// later, except the client's own.
    pub at: Nanos,
}

/// The mechanism that determines which earlier writes a write supersedes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Basis {
    /// The write has no causal context: it supersedes what a read at the same consistency level would have
    /// returned at invocation, and possibly concurrent writes.
    Upsert,
    /// Supersedes the writes covered by the given causal context.
    Context(ObservedContext),
    /// Supersedes writes with a smaller timestamp than this client-supplied one (`last_write_wins`).
    Timestamp(u64),
    /// Supersedes writes with a smaller timestamp than the one assigned by the server's clock.
    Clock,
}

/// The outcome of a write as seen by its client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteOutcome {
    /// The write was acknowledged at the given time.
    Acknowledged(Nanos),
    /// The write was rejected and certainly not applied.
    NotApplied,
    /// The write may or may not have been applied.
    Unknown,
}

/// One write or delete in a history.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryWrite {
    /// The key written.
    pub key: KeyId,
    /// Whether the operation is a delete.
    #[serde(default)]
    pub is_delete: bool,
    /// Determines which earlier writes this one supersedes.
    pub basis: Basis,
    /// The requested consistency level.
    pub level: Consistency,
    /// Index of the coordinator's data centre.
    #[serde(default)]
    pub center: usize,
    /// Whether the write was acknowledged without waiting for fsync, so that a power loss may undo it even
    /// after it was read.
    #[serde(default)]
    pub is_buffered: bool,
    /// Whether the write was retried under one request id while replicas were unreachable, or sent more than
    /// `gc_grace_seconds` after its timestamp. It may then appear after being superseded.
    #[serde(default)]
    pub may_be_double: bool,
    /// Time to live of the value; `None` means no expiry.
    pub ttl: Option<Nanos>,
    /// Time at which the client sent the write.
    pub invoked: Nanos,
    /// The write's outcome as seen by the client.
    pub outcome: WriteOutcome,
}

/// One successful read in a history.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HistoryRead {
    /// The key read.
    pub key: KeyId,
    /// The requested consistency level.
    pub level: Consistency,
    /// Index of the coordinator's data centre.
    #[serde(default)]
    pub center: usize,
    /// Time at which the client sent the read.
    pub invoked: Nanos,
    /// Time at which the client received the response.
    pub completed: Nanos,
    /// The values returned.
    pub values: Vec<String>,
    /// The causal context passed with `USING AFTER`, whose writes the read must include.
    pub after: Option<ObservedContext>,
    /// Whether the read was part of a table scan, which guarantees nothing about later reads.
    #[serde(default)]
    pub is_scan: bool,
    /// The values that a filtered query selected. The key may have had others, which it did not return.
    #[serde(skip)]
    pub filter: Option<RangeInclusive<String>>,
}

/// All client operations of a run. Writes are in invocation order.
#[derive(Clone, Debug, Default)]
pub struct RunHistory {
    /// Every write, regardless of outcome.
    pub writes: Vec<HistoryWrite>,
    /// Every successful read.
    pub reads: Vec<HistoryRead>,
    /// Number of failed reads.
    pub reads_failed: u64,
}

impl RunHistory {
    /// Records a write that is about to be sent and returns its id, which also determines its value.
    pub fn invoke(&mut self, write: HistoryWrite) -> WriteId {
        debug_assert!(self.writes.last().is_none_or(|last| last.invoked <= write.invoked));
        self.writes.push(write);
        self.writes.len() - 1
    }

    /// Returns the numbers of acknowledged, rejected and unknown-outcome writes, in that order.
    pub fn outcomes(&self) -> [u64; 3] {
        let mut counts = [0; 3];
        for write in &self.writes {
            let kind = match write.outcome {
                WriteOutcome::Acknowledged(_) => 0,
                WriteOutcome::NotApplied => 1,
                WriteOutcome::Unknown => 2,
            };
            counts[kind] += 1;
        }
        counts
    }

    /// Records a write's outcome and its coordinator's data centre.
    pub fn complete(&mut self, id: WriteId, center: usize, outcome: WriteOutcome) {
        let write = &mut self.writes[id];
        debug_assert!(!matches!(outcome, WriteOutcome::Acknowledged(at) if at < write.invoked));
        write.center = center;
        write.outcome = outcome;
    }
}
