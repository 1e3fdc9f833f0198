//! The request by which a node reads a part of a backup itself, and writes its records to their owners.

use crate::snapshots::LoadResponse;
use dunlin_types::{TableId, TokenRange};
use serde::{Deserialize, Serialize};

/// Maximum number of such requests that a node executes at once.
pub const RESTORE_JOBS_MAX: u8 = 8;
/// Size in bytes of the SSTables of a slice, in all parts together. Each slice opens its files again.
const SLICE_BYTES: u64 = 256 << 20;
/// Least such size for which a slice is worth a request to another node.
const SLICE_BYTES_MIN: u64 = 1 << 20;

/// Returns the number of token ranges into which a restore cuts SSTables of `bytes`, so that `jobs` run in parallel.
pub fn slice_count(bytes: u64, jobs: usize) -> u64 {
    bytes.div_ceil(SLICE_BYTES).max((bytes / SLICE_BYTES_MIN).min(jobs as u64)).max(1)
}

/// The JSON body of `loadfiles`, whose parameters are those of `load`. It has no secret: the node uses the credentials and
/// the key in its own environment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupSlice {
    /// The backup store: an absolute path, or `s3://BUCKET/PREFIX`.
    pub location: String,
    /// Id of the key with which the store is encrypted, if it is.
    pub key_id: Option<String>,
    /// The SSTables to merge.
    pub files: Vec<BackupSliceFile>,
    /// The tokens to restore, in the ring of the cluster that wrote the backup.
    pub tokens: TokenRange,
    /// Key of the first token at which to start; empty for its first key.
    pub from_key: Vec<u8>,
    /// Whether corrupt blocks are skipped.
    pub skip_corrupt: bool,
}

/// An SSTable of a [`BackupSlice`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupSliceFile {
    /// Path of the file in the store.
    pub path: String,
    /// Table that wrote it.
    pub table: TableId,
    /// Its sequence number in that table.
    pub sequence: u64,
    /// The token ranges to read from it.
    pub ranges: Vec<TokenRange>,
    /// BLAKE3 hash of its footer. This shows that the caller can read the file, and that the node sees the same one.
    pub footer_hash: [u8; 32],
}

/// Response to `loadfiles`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadFilesResponse {
    /// What was written.
    pub written: LoadResponse,
    /// Reason why the node cannot read the slice. Nothing then counts as written.
    pub unreadable: Option<String>,
    /// The token, unsigned and in decimal, and the key at which the next request must start, if records remain.
    pub next: Option<(String, Vec<u8>)>,
    /// The corrupt data that was skipped: the path of each SSTable, and its first and last token as statements show them.
    pub skipped: Vec<(String, String, String)>,
}
