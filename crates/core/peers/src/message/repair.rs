//! Anti-entropy messages with which two replicas find and repair their differences. Sent on the `Bulk` lane.

use super::rejection::ReplicaRejection;
use dunlin_ranges::horizon::{Purged, RestoredTableTimes, TableRestores};
use dunlin_ranges::purge::ExchangeRole;
use dunlin_types::{Hlc, Key, Micros, Position, ScannedRecord, TableId, Token, TokenRange};
use serde::{Deserialize, Serialize};

/// Digest of a Merkle tree node or record: BLAKE3 truncated to 16 bytes.
pub type RepairDigest = [u8; 16];

/// Maximum number of ranges in one [`RepairRequest::Roots`].
pub const ROOTS_MAX: usize = 256;
/// Once the responder has read this many records for one [`RepairRequest::Roots`], it leaves the remaining
/// ranges to a later request.
pub const ROOTS_RECORDS_MAX: u64 = 20_000;
/// Maximum number of tables in one [`RepairRequest::Ended`].
pub const ENDED_MAX: usize = 64;
/// Maximum number of slices ([`KeySlice`]) in one [`RepairRequest::List`].
pub const SLICES_MAX: usize = 256;
/// Maximum number of parent nodes in one [`RepairRequest::Nodes`].
pub const PARENTS_MAX: usize = 64;
/// Maximum number of tree levels that one [`RepairRequest::Nodes`] descends.
pub const LEVELS_MAX: u8 = 4;
/// Maximum number of tree nodes in one [`RepairRequest::Sums`], [`RepairRequest::Changes`] or [`RepairRequest::Labels`].
pub const NODES_MAX: usize = 256;
/// Maximum number of tokens in one [`RepairResponse::Changes`].
pub const CHANGED_MAX: usize = 32_768;
/// Maximum number of record summaries in one [`RepairResponse::Lists`].
pub const LISTED_MAX: usize = 4096;
/// Maximum number of records in one [`RepairRequest::Fetch`] or [`RepairRequest::Store`].
pub const RECORDS_MAX: usize = 256;
/// Approximate maximum size of the records in one message, in bytes. A single record may exceed it.
pub const RECORD_BYTES_MAX: usize = 4 << 20;
/// Approximate maximum size of the keys in a list of summaries, slices or chunks, in bytes.
pub const KEYS_BYTES_MAX: usize = 1 << 20;

/// Merkle root of one token range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeRoot {
    /// Token range that the tree covers.
    pub range: TokenRange,
    /// The initiator's purge horizon: records deleted or expired before this time may have been purged, so
    /// they are excluded from the tree.
    pub horizon: Micros,
    /// Root digest of the tree. `None` is a probe: the responder reads no tree, and reports the range as differing.
    pub root: Option<RepairDigest>,
}

/// A range whose Merkle root differs on the responder.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DifferingRange {
    /// Index of the range in the request.
    pub index: u32,
    /// Horizon of the comparison: the later of the two replicas' purge horizons.
    pub horizon: Micros,
    /// The responder's Merkle root, leaving out records deleted or expired before `horizon`.
    pub root: RepairDigest,
    /// Base-2 logarithm of the number of leaves in the responder's tree.
    pub leaves_log2: u8,
    /// Bounds of what the responder itself has purged.
    pub purged: Purged,
}

/// Purpose of an exchange. Determines the direction in which records move, and whether a replica that lost
/// data may take part.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RepairPurpose {
    /// Make both replicas equal.
    Repair,
    /// Count differences without transferring records.
    Preview,
    /// Pull a range that the initiator gained in a new ring layout.
    Transfer,
    /// Push a range that the initiator loses in a new ring layout.
    Handover,
    /// Refetch a range in which the initiator lost data, for example through corruption.
    Resync,
}

impl RepairPurpose {
    /// Returns whether the initiator fetches the records it lacks.
    pub fn pulls(self) -> bool {
        matches!(self, RepairPurpose::Repair | RepairPurpose::Transfer | RepairPurpose::Resync)
    }

    /// Returns whether a replica that has lost data, and has not refetched it yet, may respond. In these
    /// exchanges it sends no records, or sends them only to another replica that lost data.
    pub fn allows_stale_responder(self) -> bool {
        matches!(self, RepairPurpose::Handover | RepairPurpose::Resync)
    }

    /// Returns whether the initiator sends the records that the responder lacks.
    pub fn pushes(self) -> bool {
        matches!(self, RepairPurpose::Repair | RepairPurpose::Handover)
    }
}

/// Consecutive records in (token, key) order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeySlice {
    /// Tokens of the records.
    pub tokens: TokenRange,
    /// Exclusive lower bound within `tokens`.
    pub after: Option<Position>,
    /// Inclusive upper bound within `tokens`.
    pub upto: Option<Position>,
    /// Purge horizon of the enclosing [`DifferingRange`].
    pub horizon: Micros,
}

impl KeySlice {
    /// Returns the slice of all records in a token range.
    pub fn of_range(tokens: TokenRange, horizon: Micros) -> KeySlice {
        KeySlice { tokens, after: None, upto: None, horizon }
    }

    /// Returns the records of a [`TokenTail`] up to and including the key `upto`, or all of them.
    pub fn of_token(TokenTail { token, after, horizon }: TokenTail, upto: Option<Key>) -> KeySlice {
        let [after, upto] = [after, upto].map(|key| key.map(|key| (token, key)));
        KeySlice { tokens: TokenRange::single(token), after, upto, horizon }
    }
}

/// The records of one token that follow a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenTail {
    /// Token of the records.
    pub token: Token,
    /// Exclusive lower bound; `None` for all records of the token.
    pub after: Option<Key>,
    /// Purge horizon of the enclosing [`DifferingRange`].
    pub horizon: Micros,
}

/// Summary of a record, used to find the keys that differ.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeySummary {
    /// Token of the record's key.
    pub token: Token,
    /// Storage key of the record.
    pub key: Key,
    /// Digest of the record (`RecordBytes::digest`).
    pub digest: RepairDigest,
    /// Whether the whole record was deleted or expired so long ago that compaction may purge it. Such a
    /// record is sent only to a replica whose own record for the key is not purgeable.
    pub purgeable: bool,
    /// Earliest write time in a last-write-wins row, if that is before the purge horizon.
    pub old_write: Option<Hlc>,
}

/// A row with a write from before the purge horizon, which a purgeable range tombstone could cover.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OldRow {
    /// Token of the row's partition.
    pub token: Token,
    /// Storage key of the row.
    pub key: Key,
    /// Earliest write time in the row.
    pub written_min: Hlc,
}

/// Hash sum of the records of one token that follow the previous chunk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChunkSummary {
    /// Inclusive upper bound of the keys; `None` for the token's last chunk.
    pub last: Option<Key>,
    /// Sum of the hashes of the records, as in a Merkle tree leaf.
    pub sum: RepairDigest,
}

/// Sum of the hashes of the records below a Merkle tree node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeSum {
    /// The sum, which depends only on the records, and not on the writes that led to them.
    pub sum: RepairDigest,
    /// The node's label, for a replica with the same sum to adopt. Only the leader of a repair sends one.
    pub label: Option<RepairDigest>,
}

/// What has changed below a Merkle tree node since the last completed repair of two replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeChanges {
    /// The node's label before the tokens were collected.
    pub label: RepairDigest,
    /// Every token in which a record has changed, in any order, and possibly others.
    pub tokens: Vec<Token>,
}

/// The labels that a Merkle tree node had on two replicas, before they found its records to be equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LabelPair {
    /// The label to adopt.
    pub leader: RepairDigest,
    /// The label to replace.
    pub follower: RepairDigest,
}

/// Nodes of one Merkle tree whose labels differ between two replicas, each with a value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeNodes<T> {
    /// Token range that the tree covers.
    pub range: TokenRange,
    /// Purge horizon of the enclosing [`DifferingRange`].
    pub horizon: Micros,
    /// Tree level of the nodes; the root is level 0.
    pub level: u8,
    /// Whether the initiator is the leader: it has the deeper tree, or else the higher host id.
    pub leads: bool,
    /// Ascending indexes of the nodes within their level, each with its value.
    pub nodes: Vec<(u32, T)>,
}

impl<T> RangeNodes<T> {
    /// Returns the side whose labels the other adopts.
    pub fn leader(&self) -> ExchangeRole {
        if self.leads { ExchangeRole::Initiator } else { ExchangeRole::Responder }
    }
}

/// Tree nodes, each with the initiator's sum if it has read that.
pub type RangeSums = RangeNodes<Option<NodeSum>>;

/// Ranges of one table whose exchange is complete.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EndedRanges {
    /// Table that was repaired.
    pub table: TableId,
    /// Exchange id, as sent in [`RepairRequest::Roots`].
    pub exchange: u64,
    /// The responder's run, as returned in [`RepairResponse::Differ`]. Any other run rejects the request.
    pub run: u64,
    /// Completed ranges; at most [`ROOTS_MAX`].
    pub ranges: Vec<TokenRange>,
}

/// Times of the latest events in a member's process; zero if there was none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberTimes {
    /// It coordinated a write with an old timestamp, or had hints for another node than the one that asks.
    pub backdated: Micros,
}

/// Request sent by the initiator of a repair exchange.
///
/// `layout` is the ring layout version that the responder must know before it reads its data. The response
/// then includes every write that the responder acknowledged under earlier layouts only.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum RepairRequest {
    /// Lists the responder's tables. Response: `Tables`.
    Tables {
        /// Minimum ring layout version that the responder must know.
        layout: u64,
    },
    /// Compares the Merkle roots of at most [`ROOTS_MAX`] ranges. Response: `Differ`.
    Roots {
        /// Minimum ring layout version that the responder must know.
        layout: u64,
        /// Table to compare.
        table: TableId,
        /// Purpose of the exchange.
        purpose: RepairPurpose,
        /// Exchange id chosen by the initiator, repeated in `Ended`.
        exchange: u64,
        /// The initiator's Merkle root for each range.
        ranges: Vec<RangeRoot>,
    },
    /// Fetches Merkle tree nodes of a range: for each parent at `level`, all its descendants at `level +
    /// down`. Response: `Nodes`.
    Nodes {
        /// Table being compared.
        table: TableId,
        /// Token range that the tree covers.
        range: TokenRange,
        /// Horizon of the tree, as returned in [`RepairResponse::Differ`].
        horizon: Micros,
        /// Tree level of the parents; the root is level 0.
        level: u8,
        /// Levels to descend, 1 to [`LEVELS_MAX`].
        down: u8,
        /// Indexes of the parents within their level; at most [`PARENTS_MAX`].
        parents: Vec<u32>,
    },
    /// Lists summaries of the records in some slices, at most [`LISTED_MAX`] in total. Response: `Lists`.
    List {
        /// Table being compared.
        table: TableId,
        /// Purpose of the exchange.
        purpose: RepairPurpose,
        /// Slices to list, from any ranges; at most [`SLICES_MAX`].
        slices: Vec<KeySlice>,
    },
    /// Fetches full records. Response: `Records`.
    Fetch {
        /// Table to read from.
        table: TableId,
        /// Purpose of the exchange.
        purpose: RepairPurpose,
        /// Token and key of each record; at most [`RECORDS_MAX`].
        wanted: Vec<Position>,
        /// Approximate maximum size of the response, in bytes. A single record may exceed it.
        bytes: u64,
    },
    /// Merges at most [`RECORDS_MAX`] records into the responder. Response: `Stored`.
    Store {
        /// Table to write to.
        table: TableId,
        /// Time at which the records were read, by the sender's clock.
        read_at: Micros,
        /// Records to merge.
        entries: Vec<ScannedRecord>,
    },
    /// Reports that exchanges are complete for some ranges: each side has everything that the other had at
    /// the start, or in a handover, the responder has. Response: `Acknowledged`, once the responder has fsynced.
    Ended {
        /// The completed ranges of each table; at most [`ENDED_MAX`] tables.
        tables: Vec<EndedRanges>,
    },
    /// Lists the chunks of a wide partition. Response: `Chunks`.
    Chunks {
        /// Table being compared.
        table: TableId,
        /// Purpose of the exchange.
        purpose: RepairPurpose,
        /// Records whose first chunks are wanted.
        tail: TokenTail,
    },
    /// Finds the responder's range tombstones that delete part of the initiator's rows. Response: `Covering`.
    Covering {
        /// Table being compared.
        table: TableId,
        /// Purpose of the exchange.
        purpose: RepairPurpose,
        /// Rows that differ between the replicas; at most [`RECORDS_MAX`].
        rows: Vec<OldRow>,
    },
    /// Asks any member for its [`MemberTimes`]. Response: `Times`.
    Times,
    /// Compares the sums of the records below tree nodes whose labels differ. Response: `Sums`.
    Sums {
        /// Table being compared.
        table: TableId,
        /// Purpose of the exchange.
        purpose: RepairPurpose,
        /// The nodes of each range; at most [`NODES_MAX`] in total.
        ranges: Vec<RangeSums>,
    },
    /// Checks that fetched records are still the responder's. Response: `Acknowledged`, or a rejection as stale.
    Confirm {
        /// Table to read from.
        table: TableId,
        /// Purpose of the exchange.
        purpose: RepairPurpose,
        /// Position and digest of each record; at most [`RECORDS_MAX`].
        records: Vec<(Position, RepairDigest)>,
    },
    /// Lists what has changed below tree nodes since the last repair with the initiator. Response: `Changes`.
    Changes {
        /// Table being compared.
        table: TableId,
        /// The nodes of each range; at most [`NODES_MAX`] in total.
        ranges: Vec<RangeNodes<()>>,
    },
    /// Passes labels on from the leader to the follower, for nodes whose changed tokens have equal records. An
    /// initiator that leads has confirmed its labels. Response: `Labels`.
    Labels {
        /// Table being repaired.
        table: TableId,
        /// The nodes of each range; at most [`NODES_MAX`] in total.
        ranges: Vec<RangeNodes<LabelPair>>,
    },
}

/// Response to a [`RepairRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum RepairResponse {
    /// Tables in the responder's schema.
    Tables(Vec<TableId>),
    /// Result of comparing Merkle roots.
    Differ {
        /// Number of leading ranges of the request that were compared; the rest would have taken too long.
        compared: u32,
        /// Compared ranges whose roots differ, in request order.
        differing: Vec<DifferingRange>,
        /// Positions, in the request's list, of the ranges in which the responder lost data and has not yet
        /// refetched it from other replicas. The responder compares such a range only in a handover or a
        /// resync; for any other purpose it skips the range, which must not be taken as equal.
        needs_resync: Vec<u32>,
        /// Times of the snapshot from which the responder was restored, if it has not been resynchronised since.
        snapshot: Option<RestoredTableTimes>,
        /// The restores of the table that the responder knows of.
        restores: Box<TableRestores>,
        /// Random number that identifies the responder's process, to be repeated in `Ended`.
        run: u64,
    },
    /// Labels of the requested tree nodes, in request order.
    Nodes(Vec<RepairDigest>),
    /// The summaries of the records in each [`KeySlice`] of a `List` request, in its order. A response that is full has
    /// no lists for the remaining slices, which the initiator must request again.
    Lists {
        /// Record summaries of each slice, sorted by token and key.
        lists: Vec<Vec<KeySummary>>,
        /// If set, the last list is truncated after this position.
        cut: Option<Position>,
    },
    /// Fetched records; those that no longer exist are omitted.
    Records {
        /// Number of leading requested keys that were looked up; the rest did not fit.
        processed: u32,
        /// Records that were found.
        entries: Vec<ScannedRecord>,
    },
    /// The records were merged and fsynced.
    Stored {
        /// Number of records merged.
        stored: u32,
        /// Indexes of the records that were rejected because the responder does not own their tokens in any
        /// ring layout.
        rejected: Vec<u32>,
    },
    /// Response to `Ended` and `Confirm`.
    Acknowledged,
    /// The request was rejected and nothing was done.
    Rejected(ReplicaRejection),
    /// Consecutive chunks: at least one, and at most [`LISTED_MAX`].
    Chunks(Vec<ChunkSummary>),
    /// Positions of records of range tombstones: at most one for each row of the request.
    Covering(Vec<Position>),
    /// Response to `Times`.
    Times(MemberTimes),
    /// The responder's sum for each node, in request order; `None` if it has not read that node.
    Sums(Vec<Option<NodeSum>>),
    /// The responder's changes for each node, in request order; `None` if that node must be compared by its sum.
    Changes(Vec<Option<NodeChanges>>),
    /// For each node in request order, whether the responder leads and confirms that it still has its label.
    Labels(Vec<bool>),
}
