//! Range deletion and cleanup of unowned data.

use super::Engine;
use super::job::BackgroundJob;
use super::job_runner::EngineProgressCallback;
use crate::error::EngineError;
use dunlin_types::{TableId, TokenRanges};
use std::cell::Cell;
use std::ops::ControlFlow;

impl Engine {
    /// Deletes every entry outside the ranges returned by `keep` that was written before the call, including
    /// tombstones. Intended for ranges that the node no longer owns. The deletion is atomic across crashes, and
    /// durable on return.
    ///
    /// `keep` is called after the set of SSTables has been fixed, so its view of range ownership is at least
    /// as recent as every write they contain. If it returns `None`, ownership is unknown and nothing is
    /// deleted. Returns whether `keep` returned ranges.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, an SSTable is corrupt, free space is insufficient, I/O fails, or
    /// the call is interrupted.
    pub fn cleanup(
        &self,
        table: TableId,
        keep: &dyn Fn() -> Option<TokenRanges>,
    ) -> Result<bool, EngineError> {
        self.cleanup_with_progress(table, keep, &mut |_| ControlFlow::Continue(()))
    }

    /// Like [`Engine::cleanup`], but reports progress to a callback that may abort the cleanup.
    ///
    /// SSTables entirely inside the deleted ranges are dropped, and those that straddle a boundary are
    /// rewritten. All changes are applied in one manifest update, so no older version of a key can reappear
    /// in between.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::cleanup`], and with [`EngineError::Interrupted`] if the callback aborts.
    pub fn cleanup_with_progress(
        &self,
        table: TableId,
        keep: &dyn Fn() -> Option<TokenRanges>,
        on_progress: EngineProgressCallback<'_>,
    ) -> Result<bool, EngineError> {
        let interrupts = self.interrupt_count();
        let known = Cell::new(false);
        // Flush first, so that log replay cannot restore the deleted data.
        self.flush(Some(table))?;
        let table = self.table(table)?;
        self.run_exclusive(&table, interrupts, on_progress, |jobs, table| {
            let state = table.state();
            let Some(kept) = keep() else { return Ok(None) };
            known.set(true);
            let deleted = kept.complement();
            let overlapping =
                state.sstables.iter().filter(|(_, s)| deleted.iter().any(|r| s.tokens().overlaps(*r)));
            let inputs: Vec<_> = overlapping.map(|(level, s)| (level, s.clone())).collect();
            if inputs.is_empty() {
                return Ok(None);
            }
            let id = jobs.next_id();
            let (job, parts) = BackgroundJob::range_delete(id, table.clone(), inputs, &kept);
            self.check_space(job.bytes_total)?;
            Ok(Some((job, parts)))
        })?;
        self.token_locks.unload(table.id);
        Ok(known.get())
    }
}
