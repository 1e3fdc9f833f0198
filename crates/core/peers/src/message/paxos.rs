//! Requests to the acceptors and the proposer of a partition, and their responses.

use bytes::Bytes;
use dunlin_types::partition::{KeyRanges, Slice};
use dunlin_types::paxos::{Ballot, PaxosScope, ReceiptId, RegisterKey};
use dunlin_types::record::{PaxosRecord, Receipt};
use dunlin_types::schema::SchemaStamp;
use dunlin_types::{ClusterError, Key, KeyAddress, Micros, RecordBytes, TableId};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// Maximum number of steps in a [`PaxosClose`](super::ReplicaRequest::PaxosClose) request.
pub const CLOSING_BATCH_MAX: usize = 64;

/// Request for one step of an acceptor. Safe to repeat.
#[derive(Clone, PartialEq, Debug)]
pub struct PaxosRequest {
    /// Address in the base table: of the partition's prefix, or of its row without clustering columns.
    pub at: KeyAddress,
    /// Key of the register in the Paxos table.
    pub register: RegisterKey,
    /// Key of the register under which receipts are stored. All shards of a counter share it.
    pub receipts: RegisterKey,
    /// The vote that is requested.
    pub action: PaxosAction,
    /// Rows and receipts to read after the vote.
    pub reads: PaxosReads,
}

/// Operation of an acceptor on its register.
#[derive(Clone, PartialEq, Debug)]
pub enum PaxosAction {
    /// Promises a ballot.
    Prepare(Ballot),
    /// Applies the committed changes of a proposal, and accepts it.
    Accept {
        /// The proposal, as [the acceptor stores it](PaxosRecord::accepted).
        proposal: PaxosRecord,
        /// Whether it has changes of an earlier ballot. Like repairs, those are accepted when the disk is too
        /// full for clients: until they are finished, no statement on the partition can be.
        is_recovery: bool,
    },
    /// Writes nothing, and returns a state that did not change while the rows were read.
    Read,
}

/// The rows and receipts that waiting statements need.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct PaxosReads {
    /// Slices of the partition; `None` reads the row of a table without clustering columns.
    pub rows: SmallVec<Option<Slice>, 1>,
    /// Statements that may have been decided already.
    pub receipts: Vec<ReceiptId>,
    /// Whether [`PaxosVote::written`] is needed. Only for a table with clustering columns.
    pub written: bool,
}

impl PaxosReads {
    /// Maximum number of slices in a request.
    pub const SLICES_MAX: usize = 16;
    /// Maximum number of receipts in a request.
    pub const RECEIPTS_MAX: usize = 1024;

    /// Returns whether nothing is read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.receipts.is_empty() && !self.written
    }

    /// Returns whether the reads are well-formed and within the limits.
    pub fn is_valid(&self) -> bool {
        self.rows.len() <= PaxosReads::SLICES_MAX
            && self.receipts.len() <= PaxosReads::RECEIPTS_MAX
            && self.rows.iter().flatten().all(Slice::is_valid)
    }
}

/// Response to a [`PaxosRequest`]. In either case, the committed changes of an `Accept` are durable.
#[derive(Clone, PartialEq, Debug)]
pub enum PaxosResponse {
    /// The acceptor has promised, accepted or read.
    Granted(PaxosVote),
    /// A higher ballot than this one is needed. For a `Read`: the state changed during the read.
    Preempted(Ballot),
}

/// A granted vote, with the results of its reads.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct PaxosVote {
    /// The acceptor's state before the step; the default for an `Accept`.
    pub state: PaxosRecord,
    /// Result of each of [`PaxosReads::rows`]. A bundle with a cut says nothing about the rows beyond it.
    pub rows: SmallVec<Option<RecordBytes>, 1>,
    /// Those of [`PaxosReads::receipts`] that exist.
    pub receipts: Vec<Receipt>,
    /// Latest write time in the partition, if it was [requested](PaxosReads::written); otherwise zero.
    pub written: Micros,
}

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
    /// Like `Write`, and asks for a report on the state that it leaves.
    ReportedWrite(ProposedWrite),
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
    /// Ranges that the statement deletes without reading them.
    pub deleted: KeyRanges,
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
    /// Like `Applied`, for a [`ProposedOperation::ReportedWrite`].
    Reported {
        /// Its write time.
        written: Micros,
        /// A record that includes it, if that was [requested](ProposedWrite::returns_rows).
        rows: Option<RecordBytes>,
        /// The state directly after the write, as the query layer encodes it.
        report: Bytes,
    },
}

/// Response to a [`ProposeRequest`]. An error means that the operation is undecided, and its `applied` field
/// refers to this attempt alone.
pub type ProposeResult = Result<ProposeOutcome, Box<ClusterError>>;

impl ProposedOperation {
    /// Returns the write, if the operation is one.
    pub fn write(&self) -> Option<&ProposedWrite> {
        match self {
            ProposedOperation::Write(write) | ProposedOperation::ReportedWrite(write) => Some(write),
            ProposedOperation::Read(_) | ProposedOperation::Finish => None,
        }
    }
}
