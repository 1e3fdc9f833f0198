//! Background work (flush, compaction, checkpoints and log housekeeping), run in bounded steps by the code that
//! embeds the engine.

use super::Engine;
use super::job::BackgroundJob;
use super::job_runner::MaintenanceStep;
use super::jobs::BackgroundJobs;
use super::table::LsmTable;
use crate::LogPosition;
use crate::compaction::purge::PurgeRule;
use crate::error::EngineError;
use crate::observer::ObserverState;
use dunlin_types::{Micros, TableId};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Class of background work that a maintenance thread runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MaintenanceLane {
    /// Any pending work, flushes first.
    Any,
    /// Only flushes and commit log housekeeping, so that compactions cannot delay them.
    Flush,
    /// Only compactions.
    Compaction,
}

impl Engine {
    /// Runs one bounded step of the pending background work in `lane`. Any number of threads may call this
    /// concurrently; they work in parallel on non-overlapping data.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, such as a full disk, or on corrupt input. Call again later.
    pub fn maintenance(&self, lane: MaintenanceLane) -> Result<MaintenanceStep, EngineError> {
        if lane != MaintenanceLane::Compaction {
            for table in self.tables.load_full().values() {
                self.remove_abandoned_files(table);
                table.remove_obsolete(&*self.fs);
            }
            // Early, because flushes and log housekeeping are skipped while the log is closed.
            if self.log.resume()? {
                return Ok(MaintenanceStep::WORKED);
            }
        }

        if lane != MaintenanceLane::Compaction && self.log.failure().is_none() {
            self.log.write_out_if_large()?;
            self.log.advance_marker();
            // A failure must not keep a flush from freeing space. Releasing the log tries again.
            if self.notes.is_full() && self.notes.save(&*self.fs).is_ok() {
                return Ok(MaintenanceStep::WORKED);
            }
            let step = self.flush_step()?;
            if step.worked {
                return Ok(step);
            }
            if self.release_log()? || self.prepare_spare_segment()? {
                return Ok(MaintenanceStep::WORKED);
            }
        }

        if lane != MaintenanceLane::Flush {
            let step = self.compaction_step()?;
            if step.worked {
                return Ok(step);
            }
            if self.sample_garbage()? {
                return Ok(MaintenanceStep::WORKED);
            }
        }

        // Last, because the next commit records the synced position anyway.
        if lane != MaintenanceLane::Compaction && self.log.failure().is_none() {
            self.log.write_sync_mark()?;
        }
        Ok(MaintenanceStep::IDLE)
    }

    /// Flushes the memtables of one table, or of all tables if `table` is `None`, to SSTables. A flush of all
    /// tables skips those that are dropped meanwhile.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, I/O fails, or [`Engine::interrupt`] is called.
    pub fn flush(&self, table: Option<TableId>) -> Result<(), EngineError> {
        let interrupts = self.interrupt_count();
        let skips_dropped = table.is_none();
        for table in self.select_tables(table)? {
            table.freeze(&self.log);
            let goal = table.state().frozen.last().map(|f| f.end);
            // Memtables are flushed oldest first. Those frozen concurrently after `goal` are not waited for.
            let due = || goal.is_some_and(|goal| table.state().frozen.first().is_some_and(|f| f.end <= goal));
            if due() {
                self.create_table_files(&table)?;
            }

            let is_own = |job: &BackgroundJob| job.is_flush() && job.table.id == table.id;
            let mut jobs = self.jobs.lock();
            while due() {
                match self.check_not_dropped(&table) {
                    Err(_) if skips_dropped => break,
                    checked => checked?,
                }
                if !jobs.any(is_own) {
                    start_flush(&mut jobs, &table);
                }
                jobs = self.step_or_wait(jobs, interrupts, is_own)?;
            }
        }
        Ok(())
    }

    /// Sets or replaces the [`PurgeRule`] that says which of a table's tombstones compaction may drop.
    /// Without a rule, no tombstone is purged.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn set_purge_rule(&self, table: TableId, rule: PurgeRule) -> Result<(), EngineError> {
        self.table(table)?.set_purge_rule(rule);
        Ok(())
    }

    /// Lets compaction [remove the data](dunlin_types::record::trim) of a table's values that expired before `time`,
    /// even where they may not be purged. A rise by less than `step` is ignored, because each new time has the table's
    /// SSTables sampled again. The time is not persisted. Does not wait for the disk.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn set_trim_time(&self, table: TableId, time: Micros, step: Duration) -> Result<(), EngineError> {
        self.table(table)?.set_trim_time(time, step);
        Ok(())
    }

    /// Returns the tables for which [`Engine::checkpoint`] would save something new. Never blocks.
    pub fn tables_to_checkpoint(&self) -> Vec<TableId> {
        let Some(observer) = &self.options.observer else { return Vec::new() };
        let is_due = |table: &LsmTable| match observer.state(table.id) {
            ObserverState::Empty => false,
            _ if table.state().sstables.all().next().is_none() => false,
            ObserverState::Saved => table.checkpoint_due.load(Ordering::Relaxed),
            ObserverState::Unsaved => true,
        };
        self.tables.load().values().filter(|table| is_due(table)).map(|table| table.id).collect()
    }

    /// Commits the log and durably saves the state of the [`TableObserver`](crate::TableObserver) for a
    /// table. Does nothing if the observer has no state for the table, or if the table has no SSTables and is thus
    /// read from memory.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, the commit log is closed, or I/O fails.
    pub fn checkpoint(&self, table: TableId) -> Result<(), EngineError> {
        self.table(table)?.checkpoint(&self.job_context())
    }

    fn flush_step(&self) -> Result<MaintenanceStep, EngineError> {
        self.freeze_due();
        let mut jobs = self.jobs.lock();
        let mut part = jobs.take(BackgroundJob::is_flush);
        if part.is_none() {
            let tables = self.tables.load_full();
            let is_idle =
                |jobs: &BackgroundJobs, t: &LsmTable| !jobs.any(|j| j.is_flush() && j.table.id == t.id);
            let due = tables.values().filter(|t| !t.state().frozen.is_empty() && is_idle(&jobs, t));
            // Flush the table with the oldest unflushed write first: it keeps the oldest log segment alive.
            if let Some(table) = due.min_by_key(|t| t.unflushed()) {
                // Release the lock during disk I/O, so that statistics requests are not blocked.
                drop(jobs);
                self.create_table_files(table)?;
                jobs = self.jobs.lock();
                // Another thread may have started this flush while the lock was released.
                if is_idle(&jobs, table) {
                    start_flush(&mut jobs, table);
                }
            }
            part = jobs.take(BackgroundJob::is_flush);
        }

        drop(jobs);
        part.map_or(Ok(MaintenanceStep::IDLE), |part| self.step_part(part))
    }

    /// Freezes memtables that are full, the largest one under memory pressure, the oldest one if the commit
    /// log is too large, and those that [`Engine::freeze_for_indexes`] selects.
    fn freeze_due(&self) {
        let tables = self.tables.load();
        for table in tables.values() {
            if table.state().active.bytes() >= self.options.memtable_bytes {
                table.freeze(&self.log);
            }
            self.freeze_for_indexes(table);
        }

        let total_bytes = self.memtable_bytes.load(Ordering::Relaxed);
        // Start at half the limit, so that a flush can free memory before writes are rejected. While a
        // memtable is frozen, its flush is about to free memory anyway.
        if total_bytes >= self.options.memtables_bytes_max / 2
            && let Some(largest) = tables.values().max_by_key(|t| t.state().active.bytes())
            && tables.values().all(|t| t.state().frozen.is_empty())
        {
            largest.freeze(&self.log);
        }

        // A table that is rarely written would otherwise keep every later segment from being released.
        if self.log.statistics().bytes > self.options.log_bytes_max
            && let Some(oldest) =
                tables.values().filter(|t| t.unflushed().is_some()).min_by_key(|t| t.unflushed())
            && oldest.state().frozen.is_empty()
        {
            oldest.freeze(&self.log);
        }
    }

    /// Has the memtables flushed if there is room for them, so that compaction sees their deletions. Does not wait for
    /// the flushes.
    pub fn flush_to_free_space(&self) {
        if self.check_space(self.unflushed_bytes()).is_ok() {
            for table in self.tables.load().values().filter(|table| table.state().frozen.is_empty()) {
                table.freeze(&self.log);
            }
        }
    }

    /// Continues to preallocate the next log segment. Beginning one only saves time, so it needs ample space.
    fn prepare_spare_segment(&self) -> Result<bool, EngineError> {
        let has_room = || {
            self.room().is_ok_and(|room| room / 2 >= self.options.log_segment_bytes + self.reclaiming_bytes())
        };
        self.log.prepare_spare(self.options.step_bytes, has_room)
    }

    /// Releases the log segments that no memtable needs any more. Returns `false` if there are none.
    fn release_log(&self) -> Result<bool, EngineError> {
        let Some(oldest_end) = self.log.oldest_end() else { return Ok(false) };
        let tables = self.tables.load_full();
        if tables.values().filter_map(|t| t.unflushed()).any(|unflushed| unflushed < oldest_end) {
            return Ok(false);
        }
        // Order matters: an append not covered by `end` is after it, and a covered one has reached its
        // memtable by the time the table is queried.
        let end: LogPosition = self.log.end();
        let tables = self.tables.load_full();
        let low = tables.values().filter_map(|t| t.unflushed_exactly()).fold(end, LogPosition::min);
        self.notes.save(&*self.fs)?;
        // Flushed segments must also stay until the archive has copied them.
        self.log.release(self.archive.as_ref().map_or(low, |archive| low.min(archive.retain_from())))
    }
}

/// Starts a flush of the table's oldest immutable memtable. No other flush of the table may be running, so
/// that memtables are flushed in order.
fn start_flush(jobs: &mut BackgroundJobs, table: &Arc<LsmTable>) {
    if let Some(frozen) = table.state().frozen.first() {
        jobs.add(BackgroundJob::flush(table, frozen));
    }
}
