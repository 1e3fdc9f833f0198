//! Messages by which a node merges the snapshots of all members, and has the owners of records ingest them.

use bytes::Bytes;
use dunlin_storage::BlockPage;
use dunlin_types::{HostId, Micros, Position, RecordPage, TableId, TokenRange};
use serde::{Deserialize, Serialize};

/// Request to read from a member's snapshots.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum RestoreRequest {
    /// Describes a table in a snapshot, and in the copies of other nodes' snapshots, which are named `NAME-NODE`.
    /// The member purges nothing in the table that now has the name until a purge margin after its next repair.
    Parts {
        /// Name of the snapshot.
        name: String,
        /// The table, as `KEYSPACE.TABLE`.
        table: String,
    },
    /// Reads records in (token, key) order.
    Page(RestorePageRequest),
    /// Asks for the latest purge horizon of a table, which is given as `KEYSPACE.TABLE`. Holds back purging like `Parts`.
    Horizon(String),
    /// Has the member merge the first records of a slice, and write them to their owners. Idempotent.
    Merge(SnapshotSlice),
}

/// A token range of a table in the snapshots of all members.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SnapshotSlice {
    /// The member that stores each part, and the request for its first page.
    pub parts: Vec<(HostId, RestorePageRequest)>,
    /// Position of the first record to write, if that may be within a partition.
    pub from: Option<Position>,
    /// The time after which the table must not have purged a tombstone, and what happened then.
    pub purge_check: Option<(Micros, String)>,
}

/// The records of a [`SnapshotSlice`] that a member has written.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct MergedSlice {
    /// Number of live rows among them.
    pub rows: u64,
    /// Position of the next record, if any remain.
    pub next: Option<Position>,
    /// Reason why an owner may lack them until it is repaired, if one may.
    pub missed: Option<String>,
}

/// Request for a page of a table in a snapshot.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RestorePageRequest {
    /// Name of the snapshot or copy.
    pub snapshot: String,
    /// Table in the snapshot.
    pub table: TableId,
    /// Table that is being restored.
    pub into: TableId,
    /// Token ranges to read.
    pub ranges: Vec<TokenRange>,
    /// Exclusive start position.
    pub after: Option<Position>,
    /// Approximate maximum size of the page in bytes.
    pub bytes: u32,
}

/// Response to a [`RestoreRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum RestoreReply {
    /// Response to `Parts`.
    Parts {
        /// The parts that the member stores.
        parts: Vec<StoredSnapshotPart>,
        /// The member's latest purge horizon in the table that now has the name; zero if there is none.
        horizon: Micros,
    },
    /// Response to `Page`. It has an entry if more follow.
    Page(RecordPage),
    /// Response to `Horizon`; zero if there is none.
    Horizon(Micros),
    /// Response to `Merge`, or the reason why no member can write the slice.
    Merged(Result<MergedSlice, String>),
}

/// One table in one node's snapshot.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StoredSnapshotPart {
    /// Name of the snapshot or copy.
    pub snapshot: String,
    /// Id that the table had.
    pub table: TableId,
    /// Statements that create the table.
    pub definition: String,
    /// Size of the table's SSTables in bytes.
    pub bytes: u64,
    /// Time of the snapshot.
    pub created: Micros,
    /// Whether the snapshot may have been taken from rolled-back data.
    pub is_stale: bool,
    /// The snapshot's metadata, as JSON.
    pub metadata: Bytes,
}

/// Request to append pages to an SSTable, which the receiver ingests with the last part.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct IngestRequest {
    /// Table that gets the records.
    pub table: TableId,
    /// Time at which the sender had the records, by its clock.
    pub made: Micros,
    /// Random number that all parts of the SSTable share.
    pub file: u64,
    /// Position among those parts. Part 0 begins the SSTable, or begins it again.
    pub part: usize,
    /// Whether no part follows.
    pub is_last: bool,
    /// Pages in ascending order, each with its first and last token, which are in one vnode.
    pub pages: Vec<(TokenRange, BlockPage)>,
}
