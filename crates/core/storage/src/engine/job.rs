//! Flush and compaction jobs: their inputs, their outputs, and the publication of the outputs.
//!
//! When the last part of a job ([`super::job_part`]) has finished, all outputs replace the inputs in one
//! manifest update. A large compaction is a series of jobs with the same id.

use super::job_progress::JobProgress;
use super::output::discard;
use super::rewrite::Rewrite;
use super::state::FrozenMemtable;
use super::table::{JobContext, LsmTable};
use super::version_edit::VersionEdit;
use crate::LogPosition;
use crate::compaction::purge::PurgeRule;
use crate::compaction::windows::WINDOWS_MAX;
use crate::compaction::{CompactionPlan, CompactionReason};
use crate::error::EngineError;
use crate::manifest::{self, Manifest, Removals};
use crate::sstable::SsTable;
use dunlin_types::schema::{ColumnId, TimeWindow};
use dunlin_types::{TokenRange, TokenRanges};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// Kind of a background job: flush or compaction.
pub(crate) enum BackgroundJobKind {
    Flush(FrozenMemtable),
    Compaction(CompactionReason),
}

/// Callback that records the token ranges in which a scrub is about to drop entries.
pub(super) type LossCallback = Box<dyn Fn(&TokenRanges) -> Result<(), EngineError> + Send + Sync>;

pub(crate) struct BackgroundJob {
    /// Assigned when the job starts.
    pub(crate) id: u64,
    pub(crate) table: Arc<LsmTable>,
    pub(crate) kind: BackgroundJobKind,
    /// SSTables that the outputs replace.
    pub(crate) inputs: Vec<Arc<SsTable>>,
    pub(crate) output_level: u8,
    /// Whether the inputs only change level, without being rewritten.
    pub(crate) trivial_move: bool,
    /// Rule for which tombstones and expired values to drop; `None` if nothing may be purged.
    pub(super) purge: Option<Arc<PurgeRule>>,
    /// Time window by which the output is divided into files.
    pub(super) window: Option<TimeWindow>,
    /// Columns whose data is removed.
    pub(super) dropped_columns: Arc<[ColumnId]>,
    /// Token ranges in which the outputs may lack records of the inputs, apart from purged ones.
    pub(super) removed: Vec<TokenRange>,
    /// Disk space that an increment of a compaction expects to have, in bytes.
    pub(super) room: u64,
    /// Whether the inputs exceed the free space, so that the job may have to give up.
    pub(super) may_not_fit: bool,
    pub(crate) progress: Arc<JobProgress>,
    /// For a scrub: called with the unreadable ranges before the outputs are published.
    pub(super) on_loss: Option<LossCallback>,
    /// The parts into which the job is split, until it starts.
    pub(super) parts: Vec<JobPartPlan>,
    pub(super) results: Mutex<JobPartResults>,
}

/// Input and output of one part of a job.
pub(super) struct JobPartPlan {
    pub(super) inputs: Vec<Arc<SsTable>>,
    /// Token ranges left to read, in order.
    pub(super) ranges: VecDeque<TokenRange>,
    pub(super) level: u8,
    pub(super) output: PartOutput,
}

/// Role of the SSTables that a part writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PartOutput {
    /// They have merged or flushed records. In level 0 they belong to new sorted runs.
    New,
    /// They replace one SSTable of this sorted run.
    Replacement(u64),
    /// They replace one SSTable of this sorted run, and are inputs of later increments.
    Remainder(u64),
}

/// Accumulated results of the finished parts (subcompactions) of a flush or compaction.
#[derive(Default)]
pub(super) struct JobPartResults {
    pub(super) parts_left: usize,
    pub(super) outputs: Vec<JobOutputFile>,
    /// Highest log position at which a purged entry had changed.
    pub(super) purged: LogPosition,
    /// Work of the later increments.
    pub(super) rest: Option<Rewrite>,
}

/// Output SSTable that is not in the manifest yet. Its `entries` and `bytes` are zero until it is finished.
pub(super) struct JobOutputFile {
    pub(super) level: u8,
    pub(super) sequence: u64,
    pub(super) run: u64,
    pub(super) is_remainder: bool,
    pub(super) path: String,
    pub(super) entries: u64,
    pub(super) bytes: u64,
}

impl JobPartPlan {
    /// Plans to rewrite `ranges` of one SSTable in its level.
    pub(super) fn of_one(
        level: u8,
        input: &Arc<SsTable>,
        ranges: impl IntoIterator<Item = TokenRange>,
        output: PartOutput,
    ) -> JobPartPlan {
        JobPartPlan { inputs: vec![input.clone()], ranges: ranges.into_iter().collect(), level, output }
    }
}

impl BackgroundJob {
    /// Creates a job without parts.
    pub(super) fn new(
        table: &Arc<LsmTable>,
        kind: BackgroundJobKind,
        inputs: Vec<Arc<SsTable>>,
        progress: Arc<JobProgress>,
    ) -> BackgroundJob {
        BackgroundJob {
            id: 0,
            table: table.clone(),
            kind,
            inputs,
            output_level: 0,
            trivial_move: false,
            purge: None,
            window: None,
            dropped_columns: Arc::clone(&table.state().dropped_columns),
            removed: Vec::new(),
            room: 0,
            may_not_fit: false,
            progress,
            on_loss: None,
            parts: Vec::new(),
            results: Mutex::default(),
        }
    }

    /// Creates a job that flushes an immutable memtable to level 0.
    pub(super) fn flush(table: &Arc<LsmTable>, frozen: &FrozenMemtable) -> BackgroundJob {
        let progress = JobProgress { bytes_total: frozen.memtable.bytes(), ..JobProgress::default() };
        let job =
            BackgroundJob::new(table, BackgroundJobKind::Flush(frozen.clone()), Vec::new(), progress.into());
        let ranges = [TokenRange::ALL].into();
        let part = JobPartPlan { inputs: Vec::new(), ranges, level: 0, output: PartOutput::New };
        let window =
            table.state().windows.filter(|counts| counts.used < WINDOWS_MAX).map(|counts| counts.window);
        BackgroundJob { parts: vec![part], window, ..job }
    }

    /// Creates a job that moves the SSTables of a plan to its level, without rewriting them.
    pub(super) fn trivial_move(table: &Arc<LsmTable>, plan: &CompactionPlan) -> BackgroundJob {
        let inputs: Vec<_> = table.state().sstables.inputs_of(plan).into_iter().map(|(_, s)| s).collect();
        let progress = JobProgress::of(inputs.iter());
        let job = BackgroundJob::new(table, BackgroundJobKind::Compaction(plan.reason), inputs, progress);
        BackgroundJob { output_level: plan.output_level, trivial_move: true, ..job }
    }

    /// Creates a job that replaces each SSTable with its readable entries.
    pub(super) fn scrub<'a>(
        table: &Arc<LsmTable>,
        sstables: impl Iterator<Item = (u8, &'a Arc<SsTable>)>,
        on_loss: LossCallback,
    ) -> BackgroundJob {
        let part = |level, s: &Arc<SsTable>| {
            JobPartPlan::of_one(level, s, [TokenRange::ALL], PartOutput::Replacement(s.run))
        };
        let (inputs, parts): (Vec<_>, _) = sstables.map(|(level, s)| (s.clone(), part(level, s))).unzip();
        let progress = JobProgress::of(inputs.iter());
        let kind = BackgroundJobKind::Compaction(CompactionReason::Scrub);
        let job = BackgroundJob::new(table, kind, inputs, progress);
        BackgroundJob { parts, removed: vec![TokenRange::ALL], on_loss: Some(on_loss), ..job }
    }

    pub(crate) fn is_flush(&self) -> bool {
        matches!(self.kind, BackgroundJobKind::Flush(_))
    }

    /// Returns whether the job is a compaction for this reason.
    pub(crate) fn has_reason(&self, reason: CompactionReason) -> bool {
        matches!(self.kind, BackgroundJobKind::Compaction(own) if own == reason)
    }

    /// Returns whether the job is a compaction for which a caller waits.
    pub(crate) fn is_requested(&self) -> bool {
        matches!(self.kind, BackgroundJobKind::Compaction(reason) if reason.is_requested())
    }

    pub(super) fn input_bytes(&self) -> u64 {
        self.inputs.iter().map(|s| s.file_bytes).sum()
    }

    /// Returns the inputs of this increment and of the later ones.
    pub(super) fn reserved(&self) -> Vec<Arc<SsTable>> {
        let results = self.results.lock();
        let later = results.rest.iter().flat_map(|rest| &rest.inputs).map(|(_, sstable)| sstable);
        self.inputs.iter().chain(later).cloned().collect()
    }

    /// Returns the range from the lowest to the highest token of [`BackgroundJob::reserved`]. It also bounds the outputs.
    pub(crate) fn token_bounds(&self) -> Option<TokenRange> {
        let bounds = |a: TokenRange, b: TokenRange| TokenRange {
            first: a.first.min(b.first),
            last: a.last.max(b.last),
        };
        self.reserved().iter().map(|s| s.tokens()).reduce(bounds)
    }

    /// Replaces the inputs with the outputs, or deletes the outputs if a part failed. Returns the number of
    /// bytes written.
    pub(crate) fn finish(&self, context: &JobContext<'_>) -> Result<u64, EngineError> {
        let outputs = {
            let mut results = self.results.lock();
            assert_eq!(results.parts_left, 0, "a job is published only after all its parts");
            std::mem::take(&mut results.outputs)
        };

        let prepared = self.progress.error().map_or_else(|| self.prepare(context, &outputs), Err);
        let is_prepared = prepared.is_ok();
        if let Err(error) = prepared.and_then(|opened| self.publish(context, opened)) {
            // Delete the outputs, unless the manifest may list them despite the error. Then both outputs and
            // inputs are kept.
            let listed = if is_prepared {
                manifest::read_manifest(context.fs, &self.table.dir, self.table.id).ok()
            } else {
                Some(Manifest::default())
            };
            let is_unlisted = |o: &&JobOutputFile| listed.as_ref().is_some_and(|m| !m.lists(o.sequence));
            for output in outputs.iter().filter(is_unlisted) {
                discard(context.fs, &output.path);
            }
            return Err(self.progress.error.lock().insert(error).clone());
        }

        Ok(outputs.iter().map(|o| o.bytes).sum())
    }

    /// Makes the outputs durable and opens them, and reports what a scrub could not read.
    fn prepare(
        &self,
        context: &JobContext<'_>,
        outputs: &[JobOutputFile],
    ) -> Result<Vec<(u8, Arc<SsTable>)>, EngineError> {
        if let BackgroundJobKind::Flush(frozen) = &self.kind
            && context.log.durable() < frozen.end
        {
            // A crash must leave a prefix of the log, so an SSTable must not contain writes that are not
            // durable in it.
            context.log.commit()?;
        }

        let BackgroundJob { table, .. } = self;
        if !outputs.is_empty() {
            let dir = &table.dir;
            context.fs.sync_dir(dir).map_err(|e| EngineError::io(format!("sync {dir}"), &e))?;
        }

        let mut opened = Vec::with_capacity(outputs.len());
        let mut remainders = Vec::new();
        let bounds = self.token_bounds();
        for JobOutputFile { level, sequence, run, is_remainder, entries, .. } in outputs {
            // Verify the index, filter and statistics by reading them back before any input is deleted.
            let mut sstable = table.open_output(context, *sequence, *entries)?;
            sstable.run = *run;
            // The picker keeps other compactions out of these bounds only. A scrub reads whatever the file has.
            debug_assert!(
                self.has_reason(CompactionReason::Scrub)
                    || bounds.is_none_or(|bounds| {
                        bounds.contains(sstable.tokens().first) && bounds.contains(sstable.tokens().last)
                    }),
                "the outputs of a compaction lie within the bounds of its inputs"
            );
            let output = (*level, Arc::new(sstable));
            remainders.extend(is_remainder.then(|| output.clone()));
            opened.push(output);
        }
        // They are reserved before they are published, so that no other compaction takes them.
        if let Some(rest) = &mut self.results.lock().rest {
            rest.add_remainders(remainders);
        }
        if self.trivial_move {
            opened.extend(self.inputs.iter().map(|s| (self.output_level, s.clone())));
        }

        assert!(
            self.on_loss.is_some() || self.progress.lost.lock().is_empty(),
            "invariant R7: unreadable ranges are marked before the outputs are published"
        );
        if let Some(on_loss) = &self.on_loss {
            on_loss(&self.progress.lost_ranges())?;
        }
        Ok(opened)
    }

    fn publish(&self, context: &JobContext<'_>, outputs: Vec<(u8, Arc<SsTable>)>) -> Result<(), EngineError> {
        let flushed = match &self.kind {
            BackgroundJobKind::Flush(frozen) => Some(frozen),
            BackgroundJobKind::Compaction(_) => None,
        };
        let purged = self.purge.as_deref();
        let removed = &self.removed[..];
        let losses = u64::from(!self.progress.lost.lock().is_empty());
        let removals = Removals { purged: self.results.lock().purged, losses };
        let edit =
            VersionEdit { outputs, inputs: &self.inputs, flushed, purged, removed, removals, note: &[] };
        self.table.publish(context, edit)
    }
}
