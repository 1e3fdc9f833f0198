//! Runs the steps of flushes and compactions that have been started, and finishes or interrupts them.

use super::Engine;
use super::job::{BackgroundJob, BackgroundJobKind};
use super::job_part::JobPart;
use super::jobs::BackgroundJobs;
use super::space::no_room;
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
            file_bytes: self.file_bytes().saturating_mul(5) / 4,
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

    /// Ends a job that has started without room for all its inputs, if it keeps many records and has reached the margin.
    /// An automatic compaction then waits for space.
    fn check_output(&self, part: &JobPart) -> Result<(), EngineError> {
        let job = &part.job;
        if !job.may_not_fit || part.written_bytes() <= self.file_bytes() / 4 || self.room()? > 0 {
            return Ok(());
        }
        if job.has_reason(CompactionReason::Expired) {
            self.jobs.lock().keeping_expired.insert(job.table.id);
        }
        let error = no_room(job.input_bytes(), job.room.min(part.written_bytes()));
        Err(if job.is_requested() { error } else { EngineError::Interrupted })
    }

    /// Runs one step of a queued part of a flush or compaction, then requeues or finishes the part.
    pub(super) fn step_part(&self, mut part: JobPart) -> Result<MaintenanceStep, EngineError> {
        let step = part.step(&self.job_context());
        let (bytes, result) = match step.and_then(|step| self.check_output(&part).map(|()| step)) {
            Ok((bytes, false)) => {
                let mut jobs = self.jobs.lock();
                // Checked under the lock: `cancel` only collects queued parts, so it has missed this one.
                if !part.job.progress.cancelled.load(Ordering::Relaxed) {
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

    /// Finishes a flush or an increment of a compaction that has no work left: installs or discards its output SSTables,
    /// updates the counters, and starts the next increment.
    pub(super) fn finish_job(&self, job: &Arc<BackgroundJob>) -> Result<(), EngineError> {
        let mut job = job.clone();
        let result = loop {
            let result = job.finish(&self.job_context());
            if let Ok(bytes) = result {
                self.count_output(&job, bytes);
            }

            // One acquisition of the lock, so that the later inputs stay reserved.
            let mut jobs = self.jobs.lock();
            jobs.remove(&job);
            let next = result.and_then(|bytes| self.continue_job(&mut jobs, &job, bytes));
            self.changed.notify_all();
            match next {
                // A job is normally finished by its last part.
                Ok(Some(next)) if next.results.lock().parts_left == 0 => job = next,
                Ok(_) => break Ok(()),
                Err(error) => break Err(job.progress.error.lock().insert(error).clone()),
            }
        };

        if self.check_not_dropped(&job.table).is_err() {
            // The table was dropped while the job was running, so the job's files were not removed then.
            if let Err(error) = self.remove_table_files(&job.table) {
                tracing::warn!(dir = job.table.dir, %error, "failed to remove the files of a dropped table");
            }
            return Ok(());
        }

        match result {
            Ok(()) | Err(EngineError::Interrupted) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn count_output(&self, job: &BackgroundJob, bytes: u64) {
        let (written, written_by_table) = match &job.kind {
            BackgroundJobKind::Flush(frozen) => {
                let before = self.memtable_bytes.fetch_sub(frozen.memtable.bytes(), Ordering::Relaxed);
                debug_assert!(before >= frozen.memtable.bytes(), "the total includes each memtable once");
                (&self.counters.bytes_flushed, &job.table.bytes_flushed)
            }
            BackgroundJobKind::Compaction(_) => (&self.counters.bytes_compacted, &job.table.bytes_compacted),
        };
        for counter in [written, written_by_table, &job.progress.bytes_written] {
            counter.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Starts and returns the increment after `job`, which has published `written` bytes. If there is none, counts the
    /// flush or compaction as complete.
    fn continue_job(
        &self,
        jobs: &mut BackgroundJobs,
        job: &BackgroundJob,
        written: u64,
    ) -> Result<Option<Arc<BackgroundJob>>, EngineError> {
        let rest = job.results.lock().rest.take();
        let Some(rest) = rest.filter(|rest| !rest.inputs.is_empty()) else {
            let completed = if job.is_flush() { &self.counters.flushes } else { &self.counters.compactions };
            completed.fetch_add(1, Ordering::Relaxed);
            if !job.is_flush() && !job.trivial_move {
                jobs.remember(job, self.options.stopwatch.map(|now| now()));
            }
            return Ok(None);
        };

        if job.progress.cancelled.load(Ordering::Relaxed) {
            return Err(EngineError::Interrupted);
        }
        match self.next_increment(rest, job, written) {
            Ok(next) => Ok(Some(jobs.add(next))),
            // The picker chooses the rest again, and then reports that it waits for space.
            Err(EngineError::DiskFull(_)) if !job.is_requested() => Err(EngineError::Interrupted),
            Err(error) => Err(error),
        }
    }
}
