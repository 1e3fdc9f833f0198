//! Progress and outcome of a flush or compaction.

use crate::error::EngineError;
use crate::sstable::{SsTable, UnreadableSstRanges};
use dunlin_types::{Token, TokenRanges};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// State that all increments of a compaction share. Unlike a job, it keeps no deleted SSTable open.
#[derive(Default)]
pub(crate) struct JobProgress {
    /// Number of input SSTables.
    pub(crate) inputs: u64,
    pub(crate) bytes_total: u64,
    pub(crate) bytes_done: AtomicU64,
    pub(crate) bytes_written: AtomicU64,
    pub(crate) cancelled: AtomicBool,
    /// Number of entries that a scrub has recovered. `lost` holds the token ranges it could not read.
    pub(crate) entries: AtomicU64,
    pub(crate) lost: UnreadableSstRanges,
    /// The new sorted runs in level 0, by time window, which is zero without windows.
    pub(super) runs: Mutex<BTreeMap<u64, u64>>,
    /// Last token of the inputs of the first part that has failed.
    pub(super) failed_until: Mutex<Option<Token>>,
    /// The first error.
    pub(super) error: Mutex<Option<EngineError>>,
}

impl JobProgress {
    /// Creates the state of a compaction of `inputs`.
    pub(super) fn of<'a>(inputs: impl ExactSizeIterator<Item = &'a Arc<SsTable>>) -> Arc<JobProgress> {
        let count = inputs.len() as u64;
        let bytes_total = inputs.map(|s| s.file_bytes).sum();
        Arc::new(JobProgress { inputs: count, bytes_total, ..JobProgress::default() })
    }

    /// Returns the number of bytes read so far, at most `bytes_total`.
    pub(crate) fn bytes_done(&self) -> u64 {
        self.bytes_done.load(Ordering::Relaxed).min(self.bytes_total)
    }

    /// Returns the token ranges that a scrub could not read.
    pub(crate) fn lost_ranges(&self) -> TokenRanges {
        self.lost.lock().iter().map(|(_, range)| *range).collect()
    }

    /// Returns the error that made the job fail, if any.
    pub(crate) fn error(&self) -> Option<EngineError> {
        self.error.lock().clone()
    }
}
