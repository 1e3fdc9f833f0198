//! Requests to the acceptors of a partition, and their responses.

use dunlin_types::partition::Slice;
use dunlin_types::paxos::{Ballot, ReceiptId, RegisterKey};
use dunlin_types::record::{PaxosRecord, Receipt};
use dunlin_types::{Durability, KeyAddress, Micros, RecordBytes};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// Request for one step of an acceptor. Safe to repeat.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PaxosRequest {
    /// Address in the base table: of the partition's prefix, or of its row without clustering columns.
    pub at: KeyAddress,
    /// Key of the register in the Paxos table.
    pub register: RegisterKey,
    /// The vote that is requested.
    pub action: PaxosAction,
    /// Rows and receipts to read after the vote.
    pub reads: PaxosReads,
}

/// Operation of an acceptor on its register.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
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
        /// Durability of the vote. A buffered vote must not count towards a quorum. Ignored unless the
        /// proposal closes a ballot after an earlier step; all other votes are synced.
        durability: Durability,
    },
    /// Writes nothing, and returns a state that did not change while the rows were read.
    Read,
}

/// The rows and receipts that waiting statements need.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct PaxosReads {
    /// Slices of the partition; `None` reads the row of a table without clustering columns.
    pub rows: SmallVec<[Option<Slice>; 1]>,
    /// Statements that may have been decided already.
    pub receipts: Vec<ReceiptId>,
}

impl PaxosReads {
    /// Maximum number of slices in a request.
    pub const SLICES_MAX: usize = 16;
    /// Maximum number of receipts in a request.
    pub const RECEIPTS_MAX: usize = 1024;

    /// Returns whether the reads are well-formed and within the limits.
    pub fn is_valid(&self) -> bool {
        self.rows.len() <= PaxosReads::SLICES_MAX
            && self.receipts.len() <= PaxosReads::RECEIPTS_MAX
            && self.rows.iter().flatten().all(Slice::is_valid)
    }
}

/// Response to a [`PaxosRequest`]. In either case, the committed changes of an `Accept` are durable.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum PaxosResponse {
    /// The acceptor has promised, accepted or read.
    Granted(PaxosVote),
    /// A higher ballot than this one is needed. For a `Read`: the state changed during the read.
    Preempted(Ballot),
}

/// A granted vote, with the results of its reads.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct PaxosVote {
    /// The acceptor's state before the step; the default for an `Accept`.
    pub state: PaxosRecord,
    /// The acceptor's ballot floor: the time up to which it may have purged states.
    pub floor: Micros,
    /// Result of each of [`PaxosReads::rows`]. A bundle with a cut says nothing about the rows beyond it.
    pub rows: SmallVec<[Option<RecordBytes>; 1]>,
    /// Those of [`PaxosReads::receipts`] that exist.
    pub receipts: Vec<Receipt>,
}
