//! Creates each kind of background job and splits it into parts.

use super::job::{BackgroundJob, BackgroundJobKind, LossCallback};
use super::job_part::JobPart;
use super::state::FrozenMemtable;
use super::table::LsmTable;
use crate::compaction::{CompactionPlan, CompactionReason};
use crate::sstable::SsTable;
use dunlin_types::{TokenRange, TokenRanges};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Maximum number of parts (subcompactions) per job.
const PARTS_MAX: u64 = 64;

impl BackgroundJob {
    /// Creates a job that flushes an immutable memtable to level 0.
    pub(crate) fn flush(
        id: u64,
        table: Arc<LsmTable>,
        frozen: FrozenMemtable,
    ) -> (Arc<BackgroundJob>, Vec<JobPart>) {
        let bytes_total = frozen.memtable.bytes();
        let job = BackgroundJob::new(id, table, BackgroundJobKind::Flush(frozen), Vec::new(), 0, bytes_total);
        let job = job.with_parts(1);
        let part = JobPart::new(&job, Vec::new(), vec![TokenRange::ALL], 0);
        (job, vec![part])
    }

    /// Creates a job that compacts or trivially moves the SSTables of a plan.
    pub(crate) fn compaction(
        id: u64,
        table: Arc<LsmTable>,
        inputs: Vec<Arc<SsTable>>,
        &CompactionPlan { output_level, reason, trivial_move, .. }: &CompactionPlan,
        file_bytes: u64,
    ) -> (Arc<BackgroundJob>, Vec<JobPart>) {
        let bytes: u64 = inputs.iter().map(|s| s.file_bytes()).sum();
        let mut job =
            BackgroundJob::new(id, table, BackgroundJobKind::Compaction(reason), inputs, output_level, bytes);
        if trivial_move {
            job.trivial_move = true;
            return (job.with_parts(0), Vec::new());
        }
        job.purge = job.table.purge_rule();
        // A level 0 output is a single file: splitting it would raise the file count that stalls writes.
        let wanted =
            if output_level == 0 { 1 } else { bytes.div_ceil(file_bytes.max(1)).clamp(1, PARTS_MAX) };
        let subranges = job
            .token_bounds()
            .map_or_else(Vec::new, |(first, last)| TokenRange { first, last }.split(wanted));
        let job = job.with_parts(subranges.len());
        let parts = subranges.into_iter().map(|subrange| {
            let overlaps = |s: &&Arc<SsTable>| s.tokens().overlaps(subrange);
            let inputs = job.inputs.iter().filter(overlaps).cloned().collect();
            JobPart::new(&job, inputs, vec![subrange], output_level)
        });
        let parts = parts.collect();
        (job, parts)
    }

    /// Creates a job that rewrites each SSTable in its own level, keeping only the entries in the `kept`
    /// token ranges.
    pub(crate) fn range_delete(
        id: u64,
        table: Arc<LsmTable>,
        inputs: Vec<(u8, Arc<SsTable>)>,
        kept: &TokenRanges,
    ) -> (Arc<BackgroundJob>, Vec<JobPart>) {
        let rewritten: Vec<_> = inputs
            .iter()
            .map(|(level, s)| (*level, s.clone(), kept.within(s.tokens()).to_vec()))
            // An SSTable with nothing to keep needs no part. It stays an input, so it is still removed.
            .filter(|(_, _, kept)| !kept.is_empty())
            .collect();
        let bytes = rewritten.iter().map(|(_, s, _)| s.file_bytes()).sum();
        let inputs = inputs.into_iter().map(|(_, s)| s).collect();
        let kind = BackgroundJobKind::Compaction(CompactionReason::RangeDelete);
        let mut job = BackgroundJob::new(id, table, kind, inputs, 0, bytes);
        job.removed = kept.complement().to_vec();
        let job = job.with_parts(rewritten.len());
        let part = |(level, sstable, kept)| JobPart::new(&job, vec![sstable], kept, level);
        let parts = rewritten.into_iter().map(part).collect();
        (job, parts)
    }

    /// Creates a job that rewrites each corrupt SSTable in its own level.
    pub(super) fn scrub(
        id: u64,
        table: Arc<LsmTable>,
        inputs: Vec<(u8, Arc<SsTable>)>,
        on_loss: LossCallback,
    ) -> (Arc<BackgroundJob>, Vec<JobPart>) {
        let bytes = inputs.iter().map(|(_, s)| s.file_bytes()).sum();
        let all = inputs.iter().map(|(_, s)| s.clone()).collect();
        let kind = BackgroundJobKind::Compaction(CompactionReason::Scrub);
        let mut job = BackgroundJob::new(id, table, kind, all, 0, bytes);
        job.removed = vec![TokenRange::ALL];
        job.on_loss = Some(on_loss);
        let job = job.with_parts(inputs.len());
        let part = |(level, s)| JobPart::new(&job, vec![s], vec![TokenRange::ALL], level);
        let parts = inputs.into_iter().map(part).collect();
        (job, parts)
    }

    fn new(
        id: u64,
        table: Arc<LsmTable>,
        kind: BackgroundJobKind,
        inputs: Vec<Arc<SsTable>>,
        output_level: u8,
        bytes_total: u64,
    ) -> BackgroundJob {
        BackgroundJob {
            id,
            table,
            kind,
            inputs,
            output_level,
            trivial_move: false,
            purge: None,
            removed: Vec::new(),
            bytes_total,
            bytes_done: AtomicU64::new(0),
            cancelled: AtomicBool::new(false),
            entries: AtomicU64::new(0),
            lost: Mutex::default(),
            on_loss: None,
            results: Mutex::default(),
        }
    }

    fn with_parts(mut self, parts: usize) -> Arc<BackgroundJob> {
        self.results.get_mut().parts_left = parts;
        Arc::new(self)
    }
}
