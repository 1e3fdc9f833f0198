//! Requests to the proposer of a partition, and their responses.

use bytes::Bytes;
use dunlin_types::partition::{KeyRanges, Slice};
use dunlin_types::paxos::{PaxosScope, ReceiptId};
use dunlin_types::schema::SchemaStamp;
use dunlin_types::{ClusterError, Key, Micros, RecordBytes, TableId};
use serde::{Deserialize, Serialize};

/// Request to order an operation among the others on its partition. Safe to repeat, also at another replica.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ProposeRequest {
    /// Base table.
    pub table: TableId,
    /// Version of the sender's schema. The proposer's must be at least as new.
    pub schema: SchemaStamp,
    /// Serialised partition key.
    pub partition: Key,
    /// Replicas that vote.
    pub scope: PaxosScope,
    /// Operation to order.
    pub operation: ProposedOperation,
}

/// An operation on a partition's register.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ProposedOperation {
    /// Evaluates a statement, unless it has a receipt.
    Write(ProposedWrite),
    /// Reads a slice, or the row of a table without clustering columns.
    Read(Option<Slice>),
    /// Only finishes the changes of earlier ballots.
    Finish,
}

/// A conditional statement or counter update.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ProposedWrite {
    /// Id under which it is decided once.
    pub id: ReceiptId,
    /// Hash of the statement that is equal for all its retries.
    pub fingerprint: [u8; 16],
    /// The statement, as the query layer encodes it.
    pub statement: Bytes,
    /// Rows that must be read completely.
    pub rows: KeyRanges,
    /// Whether the first rows of the partition are read too.
    pub any_row: bool,
    /// Whether the sender needs the changed rows, to write them to more replicas than a majority of the voters.
    pub returns_rows: bool,
}

/// Decided result of a [`ProposeRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ProposeOutcome {
    /// The write is applied on a majority of the voters.
    Applied {
        /// Its write time.
        written: Micros,
        /// A record that includes it, if that was [requested](ProposedWrite::returns_rows).
        rows: Option<RecordBytes>,
    },
    /// The write's condition did not hold. Contains the result for the client.
    NotApplied(Bytes),
    /// The write is invalid, and no attempt of it will be applied.
    Failed(Box<ClusterError>),
    /// Result of a read.
    Read {
        /// The row or slice.
        record: Option<RecordBytes>,
        /// Time by which its TTLs must be evaluated.
        now: Micros,
    },
    /// The changes of earlier ballots are applied on a majority of the voters.
    Finished,
}

/// Response to a [`ProposeRequest`]. An error means that the operation is undecided, and its `applied` field
/// refers to this attempt alone.
pub type ProposeResult = Result<ProposeOutcome, Box<ClusterError>>;

impl ProposedOperation {
    /// Returns the write, if the operation is one.
    pub fn write(&self) -> Option<&ProposedWrite> {
        if let ProposedOperation::Write(write) = self { Some(write) } else { None }
    }
}
