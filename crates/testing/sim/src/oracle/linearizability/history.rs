//! The history of conditional statements, serial reads and counters.
//!
//! A partition is a register of numbered rows, each absent or with one value. A lock is a row with a TTL, whose
//! value is its holder and whose write time is the fencing token. The checks are strongest if every statement
//! writes a value of its own.

use dunlin_check::oracle::{KeyId, WriteOutcome};
use dunlin_types::Consistency;
use dunlin_types::time::Nanos;
use serde::{Deserialize, Serialize};

/// Maximum number of increments of one counter. Each adds its own power of two, so a total identifies them.
pub const INCREMENTS_MAX: u8 = 60;

/// The number of a row within its partition, and its value; `None` if the row is absent.
pub type RegisterRow = (u8, Option<u64>);

/// Operations in any order. Every partition and counter is absent at first. Failed reads are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SerialHistory {
    /// Statements and reads of registers and locks.
    pub registers: Vec<RegisterOperation>,
    /// Increments, deletions and reads of counters.
    pub counters: Vec<CounterOperation>,
}

/// A conditional statement or batch with its retries, or a read, which has neither conditions nor writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterOperation {
    /// The partition. Its check takes memory that is quadratic in its operations, so use a few thousand at most.
    pub partition: KeyId,
    /// Time at which the first attempt was sent.
    pub invoked: Nanos,
    /// Conditions by row number, which must all hold.
    pub conditions: Vec<(u8, RegisterCondition)>,
    /// Rows that are written or deleted if the conditions hold.
    pub writes: Vec<RegisterRow>,
    /// TTL of the written values.
    pub ttl: Option<Nanos>,
    /// Completion time and response of each attempt under the same request id, in order. Without any, the outcome
    /// is unknown.
    pub responses: Vec<(Nanos, RegisterResponse)>,
    /// Time after which no attempt can be on its way to a proposer or in its queue, if known. A statement with an
    /// unknown outcome takes effect before all operations that begin later, or never.
    pub abandoned: Option<Nanos>,
}

/// A condition on one row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegisterCondition {
    /// `IF NOT EXISTS`.
    Absent,
    /// `IF EXISTS`.
    Exists,
    /// `IF v = ?`.
    Equals(u64),
}

/// The response to one attempt of a [`RegisterOperation`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegisterResponse {
    /// The conditions held. Contains the write time in microseconds, if the response has it.
    Applied(Option<u64>),
    /// A condition failed. Contains the rows whose state the response shows.
    NotApplied(Vec<RegisterRow>),
    /// The rows that a read covered, including the absent ones.
    Read(Vec<RegisterRow>),
    /// An error with `applied=no`.
    Rejected,
    /// An error with `applied=maybe`, or no response.
    Unknown,
}

/// One statement on a counter, with its retries under the same request id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CounterOperation {
    /// The counter.
    pub counter: KeyId,
    /// The kind of statement.
    pub action: CounterAction,
    /// The requested consistency level.
    pub level: Consistency,
    /// Index of the coordinator's data centre.
    pub center: usize,
    /// Time at which the first attempt was sent.
    pub invoked: Nanos,
    /// Outcome of all attempts together. A read is acknowledged when it completes.
    pub outcome: WriteOutcome,
}

/// The kind of a [`CounterOperation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CounterAction {
    /// Adds 2 to the power of this number, which is below [`INCREMENTS_MAX`] and unique for the counter.
    Increment(u8),
    /// Deletes the counter.
    Delete,
    /// Returned this total; 0 if the counter was absent.
    Read(i64),
    /// Returned this total after all changes were finished and the replicas had converged.
    FinalRead(i64),
}
