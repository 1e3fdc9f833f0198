//! Runs the steps of flushes and compactions that have been started, and finishes or interrupts them.

use super::Engine;
use super::job::{BackgroundJob, BackgroundJobKind};
use super::job_part::JobPart;
use super::jobs::BackgroundJobs;
use super::table::JobContext;
use crate::compaction::CompactionReason;
use crate::error::EngineError;
use parking_lot::MutexGuard;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Outcome of one [`Engine::maintenance`] call.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MaintenanceStep {
    /// Whether work was done, so that more may be pending. If not, call again after further writes.
    pub worked: bool,
    /// Approximate number of bytes read and written, which the caller can use for throttling.
    pub bytes: u64,
}

impl MaintenanceStep {
    pub(super) const IDLE: MaintenanceStep = MaintenanceStep { worked: false, bytes: 0 };
    pub(super) const WORKED: MaintenanceStep = MaintenanceStep { worked: true, bytes: 0 };
}

/// Number of calls to [`Engine::interrupt`] before a long-running call began. Any further one aborts that call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct InterruptCount(u64);

/// Progress of a long-running engine call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EngineProgress {
    /// Path of the file being read, relative to the data directory.
    pub file: String,
    /// Bytes read so far, over all files.
    pub bytes_done: u64,
    /// Total number of bytes to read.
    pub bytes_total: u64,
}

/// Progress callback for long-running calls such as [`Engine::verify`] and [`Engine::scrub`]. Returning
/// [`ControlFlow::Break`] aborts the call.
pub type EngineProgressCallback<'a> = &'a mut dyn FnMut(EngineProgress) -> ControlFlow<()>;

impl Engine {
    /// Checks that `bytes` can be written while leaving the configured free space margin.
    ///
    /// # Errors
    ///
    /// Fails with [`EngineError::DiskFull`] if they cannot, or if the file system cannot be queried.
    pub fn check_space(&self, bytes: u64) -> Result<(), EngineError> {
        let space = self.fs.space().map_err(|e| EngineError::io("query free disk space", &e))?;
        let needed = bytes.saturating_add(self.options.compaction.margin_bytes);
        if space.free_bytes >= needed {
            return Ok(());
        }
        let free = space.free_bytes;
        Err(EngineError::DiskFull(format!("new SSTables need {needed} bytes, but only {free} are free")))
    }

    /// Aborts the long-running calls in progress (flush, compaction, verification) after their current step.
    /// Background work needs no interrupt: it stops when [`Engine::maintenance`] is no longer called.
    pub fn interrupt(&self) {
        self.interrupted.fetch_add(1, Ordering::Relaxed);
        // With the lock held, no caller of `step_or_wait` is between its check and its wait.
        let _jobs = self.jobs.lock();
        self.changed.notify_all();
    }

    pub(super) fn interrupt_count(&self) -> InterruptCount {
        InterruptCount(self.interrupted.load(Ordering::Relaxed))
    }

    pub(super) fn job_context(&self) -> JobContext<'_> {
        JobContext {
            fs: &*self.fs,
            log: &self.log,
            observer: self.options.observer.as_deref(),
            counters: &self.counters,
            shared: &self.shared,
            block_bytes: self.options.block_bytes,
            step_bytes: self.options.step_bytes,
            // Parts are already sized to `file_bytes`. The extra 25% avoids a tiny trailing file.
            file_bytes: self.options.compaction.file_bytes.saturating_mul(5) / 4,
        }
    }

    /// Runs one step of a flush or compaction that matches `wanted`, or waits for another thread to run one.
    /// Used by blocking calls; fails if the engine has been interrupted since `interrupts` was read.
    pub(super) fn step_or_wait<'a>(
        &'a self,
        mut jobs: MutexGuard<'a, BackgroundJobs>,
        interrupts: InterruptCount,
        wanted: impl Fn(&BackgroundJob) -> bool,
    ) -> Result<MutexGuard<'a, BackgroundJobs>, EngineError> {
        if self.interrupt_count() != interrupts {
            return Err(EngineError::Interrupted);
        }
        match jobs.take(wanted) {
            Some(part) => {
                // A step does disk I/O, during which other threads must be able to take parts.
                drop(jobs);
                self.step_part(part)?;
                jobs = self.jobs.lock();
            }
            None => self.changed.wait(&mut jobs),
        }
        Ok(jobs)
    }

    /// Interrupts a compaction of expired SSTables, which starts without free space, if it keeps many records and has
    /// reached the margin. It then waits for space like any other.
    fn check_expired_output(&self, part: &JobPart) -> Result<(), EngineError> {
        if part.job.has_reason(CompactionReason::Expired)
            && part.open_bytes() > self.options.compaction.file_bytes / 4
            && self.check_space(0).is_err()
        {
            self.jobs.lock().keeping_expired.insert(part.job.table.id);
            return Err(EngineError::Interrupted);
        }
        Ok(())
    }

    /// Runs one step of a queued part of a flush or compaction, then requeues or finishes the part.
    pub(super) fn step_part(&self, mut part: JobPart) -> Result<MaintenanceStep, EngineError> {
        let step = part.step(&self.job_context());
        let (bytes, result) = match step.and_then(|step| self.check_expired_output(&part).map(|()| step)) {
            Ok((bytes, false)) => {
                let mut jobs = self.jobs.lock();
                // Checked under the lock: `cancel` only collects queued parts, so it has missed this one.
                if !part.job.cancelled.load(Ordering::Relaxed) {
                    jobs.put_back(part);
                    self.changed.notify_all();
                    return Ok(MaintenanceStep { worked: true, bytes });
                }
                (bytes, Err(EngineError::Interrupted))
            }
            Ok((bytes, true)) => (bytes, Ok(())),
            Err(error) => (0, Err(error)),
        };

        let table = part.job.table.clone();
        self.finish_part(part, result.clone())?;
        match result {
            // Ignore the error if the table was dropped concurrently: its directory may be gone.
            Err(error) if error != EngineError::Interrupted && self.check_not_dropped(&table).is_ok() => {
                Err(error)
            }
            _ => Ok(MaintenanceStep { worked: true, bytes }),
        }
    }

    /// Records that one part (subcompaction) of a flush or compaction job has finished. Finishes the job if
    /// this was its last part, and cancels the other parts if this one failed.
    pub(super) fn finish_part(
        &self,
        part: JobPart,
        result: Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let job = part.job.clone();
        let failed = result.is_err();
        if job.finish_part(part, result) {
            return self.finish_job(&job);
        }
        if failed {
            let rest = self.jobs.lock().cancel(|j| j.id == job.id);
            self.finish_cancelled(rest)?;
        }
        Ok(())
    }

    /// Marks the queued parts of cancelled jobs, as returned by [`BackgroundJobs::cancel`], as finished.
    pub(super) fn finish_cancelled(&self, parts: Vec<JobPart>) -> Result<(), EngineError> {
        parts.into_iter().try_for_each(|part| self.finish_part(part, Err(EngineError::Interrupted)))
    }

    /// Finishes a flush or compaction that has no work left: installs or discards its output SSTables and
    /// updates the counters.
    pub(super) fn finish_job(&self, job: &Arc<BackgroundJob>) -> Result<(), EngineError> {
        let result = job.finish(&self.job_context());
        if let Ok(bytes) = &result {
            let counters = &self.counters;
            let (jobs, written, written_by_table) = match &job.kind {
                BackgroundJobKind::Flush(frozen) => {
                    let before = self.memtable_bytes.fetch_sub(frozen.memtable.bytes(), Ordering::Relaxed);
                    debug_assert!(before >= frozen.memtable.bytes(), "the total includes each memtable once");
                    (&counters.flushes, &counters.bytes_flushed, &job.table.bytes_flushed)
                }
                BackgroundJobKind::Compaction(_) => {
                    if !job.trivial_move {
                        self.jobs.lock().remember(job, *bytes, self.options.stopwatch.map(|now| now()));
                    }
                    (&counters.compactions, &counters.bytes_compacted, &job.table.bytes_compacted)
                }
            };
            jobs.fetch_add(1, Ordering::Relaxed);
            written.fetch_add(*bytes, Ordering::Relaxed);
            written_by_table.fetch_add(*bytes, Ordering::Relaxed);
        }

        self.jobs.lock().remove(job);
        self.changed.notify_all();
        if self.check_not_dropped(&job.table).is_err() {
            // The table was dropped while the job was running, so the job's files were not removed then.
            if let Err(error) = self.remove_table_files(&job.table) {
                tracing::warn!(dir = job.table.dir, %error, "failed to remove the files of a dropped table");
            }
            return Ok(());
        }

        match result {
            Ok(_) | Err(EngineError::Interrupted) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
