//! Registry of running flushes and compactions, and the queue of their parts (subcompactions).

use super::job::{BackgroundJob, BackgroundJobKind};
use super::job_part::JobPart;
use crate::compaction::{CompactionCandidate, CompactionReason};
use dunlin_types::{TableId, TokenRange};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Status of a running flush or compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RunningJob {
    /// Job id, unique and increasing within this engine instance.
    pub id: u64,
    /// Table that the job works on.
    pub table: TableId,
    /// Reason for the compaction; `None` for a flush.
    pub reason: Option<CompactionReason>,
    /// Number of input SSTables.
    pub inputs: u64,
    /// Level of the output.
    pub output_level: u8,
    /// Bytes read so far.
    pub bytes_done: u64,
    /// Approximate total number of bytes to read.
    pub bytes_total: u64,
}

/// Number of completed compactions that are remembered.
const HISTORY_MAX: usize = 100;

/// A compaction that has completed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FinishedCompaction {
    /// Its last status.
    pub job: RunningJob,
    /// Size of the SSTables that it wrote.
    pub bytes_written: u64,
    /// Time of its completion on the [stopwatch](crate::EngineOptions::stopwatch), if there is one.
    pub finished_ns: Option<u64>,
}

/// Running flushes and compactions, and their queued parts (subcompactions). Invariant: each part is either
/// in `waiting` or owned by exactly one thread.
#[derive(Default)]
pub(crate) struct BackgroundJobs {
    last_id: u64,
    pub(crate) running: Vec<Arc<BackgroundJob>>,
    /// Parts (subcompactions) that no thread is working on, already started ones first.
    waiting: VecDeque<JobPart>,
    /// Tables whose next compaction is deferred for lack of disk space.
    pub(crate) deferred: Vec<TableId>,
    /// Tables whose expired SSTables have too many records to keep for a compaction without free space.
    pub(crate) keeping_expired: BTreeSet<TableId>,
    /// Tables to which an ingested SSTable is being added. None of their compactions may start (invariant D9).
    pub(crate) ingesting: Vec<TableId>,
    /// Tables whose automatic compaction is disabled.
    pub(crate) disabled: BTreeSet<TableId>,
    /// The last completed compactions, newest first.
    pub(crate) history: VecDeque<FinishedCompaction>,
}

impl BackgroundJobs {
    /// Starts a job: assigns its id, unless it continues a compaction, and queues its parts.
    pub(crate) fn add(&mut self, mut job: BackgroundJob) -> Arc<BackgroundJob> {
        let others = || self.running.iter().filter(|other| Arc::ptr_eq(&other.table, &job.table));
        let collects = |job: &BackgroundJob| job.has_reason(CompactionReason::GarbageCollection);
        assert!(
            !job.is_flush() || !others().any(|other| other.is_flush()),
            "a table has one flush at a time"
        );
        assert!(
            !collects(&job) || !others().any(|other| collects(other)),
            "two garbage collections could each drop an entry because the other's input has it"
        );
        let reserved = reserved_by(others());
        assert!(
            job.reserved().iter().all(|input| !reserved.contains(&input.sequence)),
            "an SSTable is the input of one job at a time"
        );

        if job.id == 0 {
            self.last_id += 1;
            job.id = self.last_id;
        }
        let parts = std::mem::take(&mut job.parts);
        job.results.get_mut().parts_left = parts.len();
        let job = Arc::new(job);
        self.running.push(job.clone());
        self.waiting.extend(parts.into_iter().map(|plan| JobPart::new(job.clone(), plan)));
        job
    }

    /// Dequeues the first waiting part (subcompaction) of a job that matches `wanted`.
    pub(crate) fn take(&mut self, wanted: impl Fn(&BackgroundJob) -> bool) -> Option<JobPart> {
        let at = self.waiting.iter().position(|part| wanted(&part.job))?;
        self.waiting.remove(at)
    }

    /// Like [`BackgroundJobs::take`], but only for a part that has run a step.
    pub(crate) fn take_started(&mut self, wanted: impl Fn(&BackgroundJob) -> bool) -> Option<JobPart> {
        let at = self.waiting.iter().position(|part| part.is_started() && wanted(&part.job))?;
        self.waiting.remove(at)
    }

    pub(crate) fn put_back(&mut self, part: JobPart) {
        self.waiting.push_front(part);
    }

    pub(crate) fn remove(&mut self, job: &Arc<BackgroundJob>) {
        self.running.retain(|j| !Arc::ptr_eq(j, job));
    }

    /// Adds a completed compaction to the history.
    pub(crate) fn remember(&mut self, job: &BackgroundJob, finished_ns: Option<u64>) {
        let bytes_written = job.progress.bytes_written.load(Ordering::Relaxed);
        self.history.push_front(FinishedCompaction { job: status_of(job), bytes_written, finished_ns });
        self.history.truncate(HISTORY_MAX);
    }

    pub(crate) fn any(&self, wanted: impl Fn(&BackgroundJob) -> bool) -> bool {
        self.running.iter().any(|job| wanted(job))
    }

    /// Cancels the matching jobs and returns their queued parts, which the caller must finish. Parts that
    /// other threads are running stop after their current step.
    pub(crate) fn cancel(&mut self, matches: impl Fn(&BackgroundJob) -> bool) -> Vec<JobPart> {
        for j in self.running.iter().filter(|j| matches(j)) {
            j.progress.cancelled.store(true, Ordering::Relaxed);
        }
        std::iter::from_fn(|| self.take(&matches)).collect()
    }

    fn compactions_of(&self, table: TableId) -> impl Iterator<Item = &Arc<BackgroundJob>> {
        self.running.iter().filter(move |job| job.table.id == table && !job.is_flush())
    }

    /// Returns the sequence numbers of the SSTables that the table's running compactions have yet to replace.
    pub(crate) fn reserved(&self, table: TableId) -> BTreeSet<u64> {
        reserved_by(self.compactions_of(table))
    }

    /// Returns the sorted runs that the table's running compactions are writing.
    pub(crate) fn unfinished_runs(&self, table: TableId) -> BTreeSet<u64> {
        self.compactions_of(table).flat_map(|job| job.progress.runs.lock().clone().into_values()).collect()
    }

    /// Returns a busy placeholder for the future output of each running compaction of the table.
    pub(crate) fn future_outputs(&self, table: TableId) -> impl Iterator<Item = CompactionCandidate> {
        self.compactions_of(table).filter_map(|job| {
            let TokenRange { first, last } = job.token_bounds()?;
            Some(CompactionCandidate {
                sequence: u64::MAX,
                level: job.output_level,
                first,
                last,
                busy: true,
                ..CompactionCandidate::default()
            })
        })
    }

    pub(crate) fn report(&self) -> Vec<RunningJob> {
        self.running.iter().map(|job| status_of(job)).collect()
    }
}

fn reserved_by<'a>(jobs: impl Iterator<Item = &'a Arc<BackgroundJob>>) -> BTreeSet<u64> {
    jobs.flat_map(|job| job.reserved()).map(|sstable| sstable.sequence).collect()
}

fn status_of(job: &BackgroundJob) -> RunningJob {
    RunningJob {
        id: job.id,
        table: job.table.id,
        reason: match job.kind {
            BackgroundJobKind::Flush(_) => None,
            BackgroundJobKind::Compaction(reason) => Some(reason),
        },
        inputs: job.progress.inputs,
        output_level: job.output_level,
        bytes_done: job.progress.bytes_done(),
        bytes_total: job.progress.bytes_total,
    }
}
