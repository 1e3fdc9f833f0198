//! Flush and compaction jobs: their inputs, their outputs, and the publication of the outputs.
//!
//! When the last part of a job ([`super::job_part`]) has finished, all outputs replace the inputs in one
//! manifest update.

use super::output::discard;
use super::state::{FrozenMemtable, WindowCounts};
use super::table::{JobContext, LsmTable};
use super::version_edit::VersionEdit;
use crate::LogPosition;
use crate::compaction::purge::PurgeRule;
use crate::compaction::windows::WINDOWS_MAX;
use crate::compaction::{CompactionPlan, CompactionReason};
use crate::error::EngineError;
use crate::manifest::{self, Manifest, Removals};
use crate::sstable::{SsTable, UnreadableSstRanges};
use dunlin_types::schema::{ColumnId, TimeWindow};
use dunlin_types::{Token, TokenRange, TokenRanges};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Maximum number of parts (subcompactions) per job.
const PARTS_MAX: u64 = 64;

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
    pub(crate) bytes_total: u64,
    pub(crate) bytes_done: AtomicU64,
    pub(crate) cancelled: AtomicBool,
    /// Number of entries that a scrub has recovered. `lost` holds the token ranges it could not read.
    pub(crate) entries: AtomicU64,
    pub(crate) lost: UnreadableSstRanges,
    /// For a scrub: called with `lost` before the outputs are published.
    pub(super) on_loss: Option<LossCallback>,
    /// The parts into which the job is split, until it starts.
    pub(super) parts: Vec<JobPartPlan>,
    pub(super) results: Mutex<JobPartResults>,
}

/// Input and output level of one part of a job.
pub(super) struct JobPartPlan {
    pub(super) inputs: Vec<Arc<SsTable>>,
    /// Token ranges left to read, in order.
    pub(super) ranges: VecDeque<TokenRange>,
    pub(super) level: u8,
}

/// Accumulated results of the finished parts (subcompactions) of a flush or compaction.
#[derive(Default)]
pub(super) struct JobPartResults {
    pub(super) parts_left: usize,
    pub(super) outputs: Vec<JobOutputFile>,
    /// Highest log position at which a purged entry had changed.
    pub(super) purged: LogPosition,
    pub(super) error: Option<EngineError>,
}

/// Output SSTable that is not in the manifest yet. Its `entries` and `bytes` are zero until it is finished.
pub(super) struct JobOutputFile {
    pub(super) level: u8,
    pub(super) sequence: u64,
    pub(super) path: String,
    pub(super) entries: u64,
    pub(super) bytes: u64,
}

impl BackgroundJob {
    fn new(table: &Arc<LsmTable>, kind: BackgroundJobKind, inputs: Vec<Arc<SsTable>>) -> BackgroundJob {
        BackgroundJob {
            id: 0,
            table: table.clone(),
            kind,
            bytes_total: inputs.iter().map(|s| s.file_bytes).sum(),
            inputs,
            output_level: 0,
            trivial_move: false,
            purge: None,
            window: None,
            dropped_columns: Arc::clone(&table.state().dropped_columns),
            removed: Vec::new(),
            bytes_done: AtomicU64::new(0),
            cancelled: AtomicBool::new(false),
            entries: AtomicU64::new(0),
            lost: Arc::default(),
            on_loss: None,
            parts: Vec::new(),
            results: Mutex::default(),
        }
    }

    /// Creates a job that flushes an immutable memtable to level 0.
    pub(super) fn flush(table: &Arc<LsmTable>, frozen: &FrozenMemtable) -> BackgroundJob {
        let job = BackgroundJob::new(table, BackgroundJobKind::Flush(frozen.clone()), Vec::new());
        let part = JobPartPlan { inputs: Vec::new(), ranges: [TokenRange::ALL].into(), level: 0 };
        let window =
            table.state().windows.filter(|counts| counts.used < WINDOWS_MAX).map(|counts| counts.window);
        BackgroundJob { bytes_total: frozen.memtable.bytes(), parts: vec![part], window, ..job }
    }

    /// Creates a job that compacts or trivially moves the SSTables of a plan, in parts of about `file_bytes`.
    pub(super) fn compaction(table: &Arc<LsmTable>, plan: &CompactionPlan, file_bytes: u64) -> BackgroundJob {
        let state = table.state();
        let inputs = state.sstables.all().filter(|s| plan.inputs.contains(&s.sequence)).cloned().collect();
        let mut job = BackgroundJob::new(table, BackgroundJobKind::Compaction(plan.reason), inputs);
        debug_assert_eq!(job.inputs.len(), plan.inputs.len(), "only running jobs remove SSTables");
        job.output_level = plan.output_level;
        job.trivial_move = plan.trivial_move;
        if plan.trivial_move {
            return job;
        }

        job.purge = table.purge_rule();
        let splits = |counts: &WindowCounts| match plan.reason {
            CompactionReason::Manual | CompactionReason::SplitByWindow => true,
            CompactionReason::Expired | CompactionReason::TooManyWindows => false,
            // At the limit, splitting would undo the merging of windows.
            _ => counts.used < WINDOWS_MAX,
        };
        job.window =
            state.windows.filter(splits).filter(|_| plan.output_level == 0).map(|counts| counts.window);

        // A level 0 output is not split by token: that would raise the file count that stalls writes.
        let parts_max = if plan.output_level == 0 { 1 } else { PARTS_MAX };
        let wanted = job.bytes_total.div_ceil(file_bytes.max(1)).clamp(1, parts_max);
        let Some((first, last)) = job.token_bounds() else { return job };
        for range in (TokenRange { first, last }).split(wanted) {
            let inputs = job.inputs.iter().filter(|s| s.tokens().overlaps(range)).cloned().collect();
            job.parts.push(JobPartPlan { inputs, ranges: [range].into(), level: plan.output_level });
        }
        job
    }

    /// Creates a job that rewrites each SSTable in its own level, keeping only the entries in the token ranges that
    /// `kept` returns for it.
    pub(super) fn rewrite_each<'a>(
        table: &Arc<LsmTable>,
        reason: CompactionReason,
        sstables: impl Iterator<Item = (u8, &'a Arc<SsTable>)>,
        kept: impl Fn(&SsTable) -> Vec<TokenRange>,
    ) -> BackgroundJob {
        let mut job = BackgroundJob::new(table, BackgroundJobKind::Compaction(reason), Vec::new());
        for (level, sstable) in sstables {
            job.inputs.push(sstable.clone());
            let ranges = VecDeque::from(kept(sstable));
            // An SSTable with nothing to keep needs no part. It stays an input, so it is still removed.
            if !ranges.is_empty() {
                job.bytes_total += sstable.file_bytes;
                job.parts.push(JobPartPlan { inputs: vec![sstable.clone()], ranges, level });
            }
        }
        job
    }

    pub(crate) fn is_flush(&self) -> bool {
        matches!(self.kind, BackgroundJobKind::Flush(_))
    }

    /// Returns whether the job is a compaction for this reason.
    pub(crate) fn has_reason(&self, reason: CompactionReason) -> bool {
        matches!(self.kind, BackgroundJobKind::Compaction(own) if own == reason)
    }

    /// Returns the lowest and highest token of the inputs, which also bound the outputs.
    pub(crate) fn token_bounds(&self) -> Option<(Token, Token)> {
        let first = self.inputs.iter().map(|s| s.statistics.first).min()?;
        Some((first, self.inputs.iter().map(|s| s.statistics.last).max()?))
    }

    pub(crate) fn has_input(&self, sequence: u64) -> bool {
        self.inputs.iter().any(|s| s.sequence == sequence)
    }

    /// Returns the token ranges that a scrub could not read.
    pub(crate) fn lost_ranges(&self) -> TokenRanges {
        self.lost.lock().iter().map(|(_, range)| *range).collect()
    }

    /// Returns the error that made the job fail, if any.
    pub(crate) fn error(&self) -> Option<EngineError> {
        self.results.lock().error.clone()
    }

    /// Replaces the inputs with the outputs, or deletes the outputs if a part failed. Returns the number of
    /// bytes written.
    pub(crate) fn finish(&self, context: &JobContext<'_>) -> Result<u64, EngineError> {
        let (outputs, error) = {
            let mut results = self.results.lock();
            assert_eq!(results.parts_left, 0, "a job is published only after all its parts");
            (std::mem::take(&mut results.outputs), results.error.clone())
        };

        let prepared = error.map_or_else(|| self.prepare(context, &outputs), Err);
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
            return Err(self.results.lock().error.insert(error).clone());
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
        for JobOutputFile { level, sequence, entries, .. } in outputs {
            // Verify the index, filter and statistics by reading them back before any input is deleted.
            let sstable = table.open_output(context, *sequence, *entries)?;
            // The picker keeps other compactions out of these bounds only. A scrub reads whatever the file has.
            debug_assert!(
                self.has_reason(CompactionReason::Scrub)
                    || self.token_bounds().is_none_or(
                        |(first, last)| first <= sstable.tokens().first && sstable.tokens().last <= last
                    ),
                "the outputs of a compaction lie within the bounds of its inputs"
            );
            opened.push((*level, Arc::new(sstable)));
        }
        if self.trivial_move {
            opened.extend(self.inputs.iter().map(|s| (self.output_level, s.clone())));
        }

        assert!(
            self.on_loss.is_some() || self.lost.lock().is_empty(),
            "invariant R7: unreadable ranges are marked before the outputs are published"
        );
        if let Some(on_loss) = &self.on_loss {
            on_loss(&self.lost_ranges())?;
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
        let losses = u64::from(!self.lost.lock().is_empty());
        let removals = Removals { purged: self.results.lock().purged, losses };
        let edit =
            VersionEdit { outputs, inputs: &self.inputs, flushed, purged, removed, removals, note: &[] };
        self.table.publish(context, edit)
    }
}
