//! Repairs and other long tasks that an operator starts, and their results.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Response to `compact`, `verify`, `scrub`, `cleanup`, `restore` and `task`: the progress of one maintenance
/// task.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskStatus {
    /// Task id, unique on this node.
    pub id: u64,
    /// Name of the operation, such as `compact`.
    pub verb: String,
    /// Whether the task is unfinished, that is, running or queued.
    pub running: bool,
    /// Table currently being processed.
    pub table: String,
    /// File currently being processed.
    pub file: String,
    /// Bytes of the current table processed so far.
    pub bytes_done: u64,
    /// Total bytes to process in the current table.
    pub bytes_total: u64,
    /// Completed fraction of the whole task, from 0 to 1.
    pub share: f64,
    /// Estimated seconds remaining at the average rate so far, while the task runs.
    pub eta_s: Option<u64>,
    /// Result of the task, whose type depends on the operation; see [`crate::endpoint::TaskEndpoint`].
    pub result: Value,
    /// Error message, if the task failed.
    pub error: Option<String>,
}

/// Response to `tasks`: running, queued and recently finished tasks, including repairs.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskList {
    /// Tasks, ordered by id.
    pub tasks: Vec<TaskStatus>,
}

/// Response to `repair`: the progress of one repair.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RepairStatus {
    /// Repair id, unique on this node.
    pub id: u64,
    /// Whether the repair is still running.
    pub running: bool,
    /// Whether the repair only counts differences without fixing them.
    pub preview: bool,
    /// Number of repair exchanges (Merkle tree comparisons with one peer) completed.
    pub done: u64,
    /// Total number of repair exchanges (Merkle tree comparisons with one peer) planned; at least 1.
    pub total: u64,
    /// Repair counters summed over all peers.
    #[serde(flatten)]
    pub all: RepairCounts,
    /// Repair counters for each peer.
    pub peers: Vec<RepairPeer>,
    /// Reason the repair was incomplete, if it was.
    pub error: Option<String>,
}

/// Result of repairing against one peer.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RepairPeer {
    /// Name of the peer.
    pub peer: String,
    /// Repair counters for this peer.
    #[serde(flatten)]
    pub counts: RepairCounts,
}

/// Counters of a repair: ranges compared, differences found and data transferred.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RepairCounts {
    /// Number of ranges compared.
    pub ranges: u64,
    /// Number of compared ranges that differed.
    pub ranges_differing: u64,
    /// Number of ranges skipped because one replica lost data in them and must refetch it first.
    pub ranges_stale: u64,
    /// Number of keys that differed.
    pub records_differing: u64,
    /// Number of records sent.
    pub records_sent: u64,
    /// Number of records received.
    pub records_received: u64,
    /// Total bytes sent and received.
    pub bytes: u64,
}

/// Response to `cancel`, `cancelquery` and `repair?cancel=true`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CancelResponse {
    /// Number of tasks, statements or repairs cancelled.
    pub cancelled: u64,
}

/// Result of `verify`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VerifyResult {
    /// Number of tables read.
    pub tables_verified: usize,
    /// Number of corrupt regions found.
    pub corrupt_locations: usize,
    /// Details of the first corrupt regions found.
    pub corruption: Vec<CorruptRegionInfo>,
}

/// A corrupt region of a data file.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CorruptRegionInfo {
    /// Table that the file belongs to.
    pub table: String,
    /// Path of the file, relative to the data directory.
    pub file: String,
    /// Byte offset of the region in the file.
    pub offset: u64,
    /// Description of the corruption.
    pub what: String,
    /// First token that the region may contain, if known.
    pub first_token: Option<String>,
    /// Last token that the region may contain, if known.
    pub last_token: Option<String>,
}

/// Result of `scrub`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubResult {
    /// Number of tables read.
    pub tables_checked: usize,
    /// Tables in which corruption was found.
    pub scrubbed: Vec<ScrubbedTable>,
}

/// Scrub result for one corrupt table.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubbedTable {
    /// Table name.
    pub table: String,
    /// Number of corrupt regions found.
    pub corrupt_locations: usize,
    /// Number of SSTables rewritten.
    pub sstables_rewritten: u64,
    /// Number of readable entries that were kept.
    pub entries_kept: u64,
    /// Number of token ranges that contained unreadable entries, whose data must be refetched from other
    /// replicas.
    pub ranges_lost: usize,
    /// Paths of the quarantined corrupt files, relative to the data directory.
    pub set_aside: Vec<String>,
}

/// Response to `repair` without an id.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RepairList {
    /// Running and recently finished repairs.
    pub repairs: Vec<RepairStatus>,
}

/// Response to `flush`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FlushResponse {
    /// Number of tables flushed.
    pub tables_flushed: usize,
}

/// Result of `compact`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CompactResult {
    /// Number of tables compacted.
    pub tables_compacted: usize,
}

/// Result of `cleanup`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CleanupResult {
    /// Number of tables from which data was removed.
    pub tables_cleaned: usize,
    /// Number of ranges kept because their owners have not confirmed them, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ranges_kept_unconfirmed: Option<usize>,
}

/// Result of `resethorizons`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ResetHorizonsResult {
    /// Number of members that were reset; zero if none refused writes.
    pub nodes_reset: usize,
}
