//! Progress of a range transfer.

use crate::exchange::initiator::RepairOutcome;
use dunlin_types::{HostId, TableId, Token, TokenRange};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// Progress of a range transfer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TransferProgress {
    /// Version of the new ring layout for which this node is streaming ranges.
    pub version: u64,
    /// Number of ranges to pull, counted once per table.
    pub ranges: u64,
    /// Number of ranges received from at least one node.
    pub ranges_copied: u64,
    /// Number of ranges pulled from enough owners.
    pub ranges_done: u64,
    /// Statistics of the data received. Blocks count as bytes, but not as records.
    pub outcome: RepairOutcome,
    /// Estimated size of the blocks that are still to be copied, in bytes.
    pub bytes_left: u64,
    /// Nodes that the transfer is waiting for: old owners that must still be pulled from to reach a majority,
    /// and new owners that have not yet received a range that this node loses.
    pub waiting_for: BTreeSet<HostId>,
}

/// Keeps the progress of a transfer, and reports each change.
pub(super) struct TransferReporter<'a> {
    pub(super) progress: Mutex<TransferProgress>,
    /// Ranges received from at least one node.
    pub(super) copied: Mutex<BTreeSet<(TableId, Token)>>,
    pub(super) on_progress: &'a (dyn Fn(&TransferProgress) + Send + Sync),
}

impl TransferReporter<'_> {
    pub(super) fn update(&self, change: impl FnOnce(&mut TransferProgress)) {
        let progress = {
            let mut progress = self.progress.lock();
            change(&mut progress);
            progress.clone()
        };
        // The callback runs after the lock is released.
        (self.on_progress)(&progress);
    }

    pub(super) fn range_copied(&self, table: TableId, range: TokenRange) {
        let is_new = self.copied.lock().insert((table, range.first));
        if is_new {
            self.update(|progress| progress.ranges_copied += 1);
        }
    }
}
