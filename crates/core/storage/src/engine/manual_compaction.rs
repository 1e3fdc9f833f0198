//! Compactions that a caller requests and waits for: a full compaction, and the cleanup of unowned data.

use super::Engine;
use super::job::BackgroundJob;
use super::job_progress::JobProgress;
use super::job_runner::{EngineProgress, EngineProgressCallback, InterruptCount};
use super::jobs::BackgroundJobs;
use super::rewrite::Rewrite;
use super::table::LsmTable;
use crate::compaction::{CompactionPlan, CompactionReason, LEVEL_MAX};
use crate::error::EngineError;
use dunlin_types::schema::Compaction;
use dunlin_types::{TableId, Token, TokenRange, TokenRanges};
use parking_lot::MutexGuard;
use std::sync::Arc;

/// Number of increments that a cleanup may skip for lack of space before it gives up.
const SKIPPED_MAX: usize = 16;

impl Engine {
    /// Runs a full compaction of one table, or of all tables if `table` is `None`, into one sorted run, or one for
    /// each time window. Memtables are not flushed first. Automatic compactions of the table are cancelled. It needs free
    /// space for a few SSTables at a time. If it fails or `on_progress` aborts it, the finished increments stay.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, an SSTable is corrupt (scrub it first), free space is insufficient, or
    /// I/O fails. Fails with [`EngineError::Interrupted`] if the call is interrupted or the callback aborts.
    pub fn compact_with_progress(
        &self,
        table: Option<TableId>,
        on_progress: EngineProgressCallback<'_>,
    ) -> Result<(), EngineError> {
        let interrupts = self.interrupt_count();
        for table in self.select_tables(table)? {
            self.run_exclusive(&table, interrupts, on_progress, || {
                let all: Vec<_> = table.state().sstables.all().map(|s| s.sequence).collect();
                let level = if table.strategy() == Compaction::Leveled { LEVEL_MAX } else { 0 };
                // Rewriting a single SSTable gains nothing unless it purges, removes columns or changes indexes.
                let is_current = table.purge_rule().is_none()
                    && table.state().dropped_columns.is_empty()
                    && table.state().to_reindex().next().is_none();
                if all.is_empty() || (all.len() == 1 && is_current) {
                    return Ok(None);
                }

                let plan = CompactionPlan::rewrite(all, level, CompactionReason::Manual);
                self.first_increment(Rewrite::of_plan(&table, &plan)).map(Some)
            })?;
        }
        Ok(())
    }

    /// Deletes every entry outside the ranges returned by `keep` that was written before the call, including
    /// tombstones. Intended for ranges that the node no longer owns. The deletion is durable on return.
    ///
    /// `keep` is called after the set of SSTables has been fixed, so its view of range ownership is at least
    /// as recent as every write they contain. If it returns `None`, ownership is unknown and nothing is
    /// deleted. Returns whether `keep` returned ranges.
    ///
    /// SSTables entirely inside the deleted ranges are dropped, and those that straddle a boundary are
    /// rewritten. That happens in increments, each of which needs free space for a few SSTables. After a crash or an
    /// error some tokens may be left, but with all their entries, so no older version of a key reappears. Nothing is deleted
    /// after the call has returned.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, an SSTable is corrupt, free space is insufficient, or I/O fails. Fails
    /// with [`EngineError::Interrupted`] if the call is interrupted or `on_progress` aborts it.
    pub fn cleanup(
        &self,
        table: TableId,
        keep: &dyn Fn() -> Option<TokenRanges>,
        on_progress: EngineProgressCallback<'_>,
    ) -> Result<bool, EngineError> {
        let interrupts = self.interrupt_count();
        let mut known = false;

        // Flush first, so that log replay cannot restore the deleted data.
        self.flush(Some(table))?;
        let table = self.table(table)?;
        let mut rest = TokenRange::ALL;
        let mut outcome = Ok(());
        for _ in 0..=SKIPPED_MAX {
            let mut progress = None;
            let result = self.run_exclusive(&table, interrupts, on_progress, || {
                let state = table.state();
                let Some(kept) = keep() else { return Ok(None) };
                known = true;
                let rewrite = Rewrite::deleting(&table, &state.sstables, kept.complement().within(rest));
                progress = Some(rewrite.progress.clone());
                (!rewrite.inputs.is_empty()).then(|| self.first_increment(rewrite)).transpose()
            });

            // A partition that is larger than the free space must not hold up the tokens after it.
            let is_full = matches!(result, Err(EngineError::DiskFull(_)));
            outcome = result.map(drop).and(outcome);
            let failed_until =
                progress.filter(|_| is_full).and_then(|progress| *progress.failed_until.lock());
            let Some(next) = failed_until.and_then(|token| token.0.checked_add(1)) else { break };
            rest.first = Token(next);
        }

        // Invariant V10: pinned records may still have the deleted data.
        self.token_locks.unload(table.id);
        outcome.map(|()| known)
    }

    /// Cancels the table's automatic compactions, runs the job created by `start` and its later increments to
    /// completion, and returns their results. The progress callback must not call the engine.
    pub(super) fn run_exclusive(
        &self,
        table: &Arc<LsmTable>,
        interrupts: InterruptCount,
        on_progress: EngineProgressCallback<'_>,
        start: impl FnOnce() -> Result<Option<BackgroundJob>, EngineError>,
    ) -> Result<Option<Arc<JobProgress>>, EngineError> {
        let mut jobs = self.stop_compactions(table, interrupts)?;
        self.check_not_dropped(table)?;
        let Some(job) = start()? else { return Ok(None) };
        let has_no_parts = job.parts.is_empty();
        let job = jobs.add(job);
        let (id, progress) = (job.id, job.progress.clone());

        // A job is normally finished by its last part, so one without parts must be finished here.
        if has_no_parts {
            MutexGuard::unlocked(&mut jobs, || self.finish_job(&job))?;
        }
        // Its inputs would occupy the disk for as long as it keeps them open.
        drop(job);

        while jobs.any(|j| j.id == id) {
            let (bytes_done, bytes_total) = (progress.bytes_done(), progress.bytes_total);
            if on_progress(EngineProgress { file: table.dir.clone(), bytes_done, bytes_total }).is_break() {
                return self.abort_job(jobs, id).and(Err(EngineError::Interrupted));
            }
            match self.step_or_wait(jobs, interrupts, |j| j.id == id) {
                Ok(guard) => jobs = guard,
                Err(error) => return self.abort_job(self.jobs.lock(), id).and(Err(error)),
            }
        }

        drop(jobs);
        progress.error().map_or(Ok(Some(progress)), Err)
    }

    /// Cancels a job, and waits for the threads that are in one of its steps. They could still publish an increment.
    fn abort_job(&self, mut jobs: MutexGuard<'_, BackgroundJobs>, id: u64) -> Result<(), EngineError> {
        let queued = jobs.cancel(|job| job.id == id);
        MutexGuard::unlocked(&mut jobs, || self.finish_cancelled(queued))?;
        while jobs.any(|job| job.id == id) {
            self.changed.wait(&mut jobs);
        }
        Ok(())
    }

    /// Cancels or waits for the table's compactions and ingestion, and returns the lock that keeps new ones from starting.
    fn stop_compactions(
        &self,
        table: &LsmTable,
        interrupts: InterruptCount,
    ) -> Result<MutexGuard<'_, BackgroundJobs>, EngineError> {
        let is_compaction = |job: &BackgroundJob| !job.is_flush() && job.table.id == table.id;
        let mut jobs = self.jobs.lock();
        // Another manual job is waited for instead of being cancelled.
        let is_manual = |job: &BackgroundJob| is_compaction(job) && job.is_requested();

        loop {
            let cancelled = jobs.cancel(|job| is_compaction(job) && !is_manual(job));
            if !cancelled.is_empty() {
                // Finishing a job takes this lock again.
                drop(jobs);
                self.finish_cancelled(cancelled)?;
                jobs = self.jobs.lock();
            } else if jobs.any(is_compaction) || jobs.ingesting.contains(&table.id) {
                jobs = self.step_or_wait(jobs, interrupts, is_manual)?;
            } else {
                return Ok(jobs);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::MemFs;
    use crate::{EngineOptions, TableOptions};
    use dunlin_types::record::LwwRecord;
    use dunlin_types::schema::Compression;
    use dunlin_types::{Durability, HostId, KeyRef, Micros, Record, RecordValue};

    #[test]
    fn aborting_a_job_waits_for_the_part_that_another_thread_has_taken() {
        let engine = Engine::open(Arc::new(MemFs::new()), EngineOptions::small()).unwrap();
        let options = TableOptions {
            dir: "tables/ks/t".to_owned(),
            compression: Compression::None,
            compaction: Compaction::Leveled,
            definition: String::new(),
            dropped_columns: Vec::new(),
        };
        engine.create_table(TableId(1), options).unwrap();
        let table = engine.table(TableId(1)).unwrap();
        let value = RecordValue { written: Micros(1), expires: None, data: Some("v".into()) };
        let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
        engine.merge(KeyRef::new(table.id, Token(1), "k"), &record, Durability::Buffered).unwrap();
        engine.flush(None).unwrap();

        let sequences = || Vec::from_iter(table.state().sstables.all().map(|sstable| sstable.sequence));
        let inputs = sequences();
        let plan = CompactionPlan::rewrite(inputs.clone(), 1, CompactionReason::Manual);
        let id = engine.start_compaction(&mut engine.jobs.lock(), &table, &plan).unwrap().unwrap().id;
        let part = engine.jobs.lock().take(|job| job.id == id).unwrap();

        std::thread::scope(|scope| {
            let aborting = scope.spawn(|| engine.abort_job(engine.jobs.lock(), id));
            // Twice, because a wake-up for another job must not end the wait.
            for _ in 0..2 {
                while engine.changed.notify_all() == 0 {
                    assert!(!aborting.is_finished(), "the part could still publish an increment");
                    std::thread::yield_now();
                }
            }
            engine.step_part(part).unwrap();
            assert_eq!(aborting.join().unwrap(), Ok(()));
        });
        assert!(!engine.jobs.lock().any(|job| job.id == id));
        assert_eq!(sequences(), inputs);
    }
}
