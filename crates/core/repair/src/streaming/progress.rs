//! What the parts of a range transfer share: its layout, and its progress.

use crate::exchange::initiator::{RepairError, RepairOutcome};
use crate::exchange::repairer::Repairer;
use dunlin_peers::core::ReplicationCore;
use dunlin_ring::LayoutStamp;
use dunlin_types::{HostId, LogLimiter, MonoTime, TableId, Token, TokenRange};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

/// Time for which a transfer fails before that is logged. Brief failures are normal while a layout spreads.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// Minimum time between two warnings of a transfer.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Time without any progress after which a transfer that cannot finish counts as failing.
pub const FAILING_AFTER: Duration = Duration::from_secs(10);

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
    /// Statistics of the data received, in blocks and in exchanges.
    pub outcome: RepairOutcome,
    /// Estimated size of the blocks that are still to be copied, in bytes.
    pub bytes_left: u64,
    /// Nodes that the transfer is waiting for: old owners that must still be pulled from to reach a majority,
    /// and new owners that have not yet received a range that this node loses.
    pub waiting_for: BTreeSet<HostId>,
    /// The latest failure, with the node at fault. Cleared by a pass over the ranges in which nothing fails.
    pub last_error: Option<String>,
    /// Whether failures or lost data have kept the transfer from any progress for [`FAILING_AFTER`].
    pub is_failing: bool,
}

/// The failures of consecutive passes.
struct FailureStreak {
    since: MonoTime,
    is_in_this_pass: bool,
    warnings: LogLimiter,
}

/// The transfer for one ring layout. It keeps the progress, and reports each change.
pub(super) struct Transfer<'a> {
    pub(super) repairer: &'a Repairer,
    pub(super) core: &'a ReplicationCore,
    pub(super) layout: LayoutStamp,
    /// Members being removed, whose data an operator has abandoned.
    pub(super) lost: &'a BTreeSet<HostId>,
    pub(super) progress: Mutex<TransferProgress>,
    /// Ranges received from at least one node.
    pub(super) copied: Mutex<BTreeSet<(TableId, Token)>>,
    streak: Mutex<Option<FailureStreak>>,
    /// Time at which data was last received or handed over.
    advanced: Mutex<MonoTime>,
    on_progress: &'a (dyn Fn(&TransferProgress) + Send + Sync),
}

impl<'a> Transfer<'a> {
    pub(super) fn new(
        repairer: &'a Repairer,
        layout: LayoutStamp,
        lost: &'a BTreeSet<HostId>,
        on_progress: &'a (dyn Fn(&TransferProgress) + Send + Sync),
    ) -> Transfer<'a> {
        let progress = Mutex::new(TransferProgress { version: layout.version, ..Default::default() });
        let (copied, streak) = Default::default();
        let core = &repairer.core;
        let advanced = Mutex::new(core.runtime.mono());
        Transfer { repairer, core, layout, lost, progress, copied, streak, advanced, on_progress }
    }

    /// Reports a failure of `peer`, or of this node if that is `None`.
    pub(super) fn failed(&self, peer: Option<HostId>, error: &impl Display) {
        let node = peer.map_or_else(|| "this node".to_owned(), |peer| self.core.views.load().name_of(peer));
        let error = format!("{node}: {error}");
        let now = self.core.runtime.mono();
        let is_logged = {
            let mut streak = self.streak.lock();
            let warnings = LogLimiter::every(WARN_INTERVAL);
            let streak = streak.get_or_insert(FailureStreak { since: now, is_in_this_pass: true, warnings });
            streak.is_in_this_pass = true;
            now.since(streak.since) >= WARN_AFTER && streak.warnings.record(now).is_some()
        };
        if is_logged {
            tracing::warn!(%error, "streaming failed; retrying");
        } else {
            tracing::debug!(%error, "streaming failed; retrying");
        }
        self.report(|progress| progress.last_error = Some(error));
    }

    /// Reports the failure of an exchange with `peer`, which is not at fault if the local store has failed.
    pub(super) fn exchange_failed(&self, peer: HostId, error: &RepairError) {
        self.failed((!matches!(error, RepairError::Store(_))).then_some(peer), error);
    }

    /// Ends a pass, and forgets the failures if it had none.
    pub(super) fn end_pass(&self) {
        let ended = self.streak.lock().take_if(|streak| !std::mem::take(&mut streak.is_in_this_pass));
        if ended.is_some() {
            self.report(|progress| progress.last_error = None);
        }
    }

    /// Records progress that no counter shows.
    pub(super) fn note_advance(&self) {
        *self.advanced.lock() = self.core.runtime.mono();
    }

    /// Decides after a pass whether the transfer is failing. One that only waits for nodes that are down is not.
    pub(super) fn check_failing(&self) {
        let is_stuck = self.core.runtime.mono().since(*self.advanced.lock()) >= FAILING_AFTER;
        self.report(|progress| {
            let has_fault = progress.last_error.is_some() || !self.core.node.ranges.is_all_trusted();
            progress.is_failing = is_stuck && has_fault && !progress.waiting_for.is_empty();
        });
    }

    pub(super) fn report(&self, change: impl FnOnce(&mut TransferProgress)) {
        let mut progress = self.progress.lock();
        let before = (progress.ranges_done, progress.outcome.bytes);
        change(&mut progress);
        if progress.ranges_done > before.0 || progress.outcome.bytes > before.1 {
            progress.is_failing = false;
            self.note_advance();
        }
        // Only this transfer takes the lock, and the callback has no access to it.
        (self.on_progress)(&progress);
    }

    pub(super) fn range_copied(&self, table: TableId, range: TokenRange) {
        let is_new = self.copied.lock().insert((table, range.first));
        if is_new {
            self.report(|progress| progress.ranges_copied += 1);
        }
    }
}
