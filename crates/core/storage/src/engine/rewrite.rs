//! The inputs and the kind of output of a compaction, which its [increments](super::increments) work through.

use super::job_progress::JobProgress;
use super::state::{SstLevels, WindowCounts};
use super::table::LsmTable;
use crate::compaction::windows::WINDOWS_MAX;
use crate::compaction::{CompactionPlan, CompactionReason};
use crate::sstable::SsTable;
use dunlin_types::schema::TimeWindow;
use dunlin_types::{TokenRange, TokenRanges};
use std::sync::Arc;

/// The work that a compaction has left.
pub(super) struct Rewrite {
    pub(super) table: Arc<LsmTable>,
    pub(super) reason: CompactionReason,
    /// SSTables to rewrite, with their levels.
    pub(super) inputs: Vec<(u8, Arc<SsTable>)>,
    pub(super) output: RewriteOutput,
    /// Whether all inputs are expected to be purged, so that the compaction needs no disk space.
    pub(super) is_all_purged: bool,
    pub(super) progress: Arc<JobProgress>,
}

/// What replaces the inputs of a compaction.
pub(super) enum RewriteOutput {
    /// The inputs are merged into this level. In level 0 they form one sorted run, or one for each time window.
    Merged(u8, Option<TimeWindow>),
    /// Each input is replaced in its own level and sorted run, without its entries in these token ranges.
    InPlace(TokenRanges),
}

impl Rewrite {
    fn new(
        table: &Arc<LsmTable>,
        reason: CompactionReason,
        inputs: Vec<(u8, Arc<SsTable>)>,
        output: RewriteOutput,
    ) -> Rewrite {
        let progress = JobProgress::of(inputs.iter().map(|(_, sstable)| sstable));
        Rewrite { table: table.clone(), reason, inputs, output, is_all_purged: false, progress }
    }

    /// Creates the compaction of a plan, which must not be a trivial move.
    pub(super) fn of_plan(table: &Arc<LsmTable>, plan: &CompactionPlan) -> Rewrite {
        let state = table.state();
        let inputs = state.sstables.inputs_of(plan);
        let is_in_longer_run = |(level, input): &(u8, Arc<SsTable>)| {
            let is_own = |other: &Arc<SsTable>| other.run == input.run && other.sequence != input.sequence;
            *level == 0 && state.sstables.all().any(is_own)
        };
        if plan.reason.takes_one_sstable() && inputs.iter().any(is_in_longer_run) {
            return Rewrite::new(table, plan.reason, inputs, RewriteOutput::InPlace(TokenRanges::default()));
        }

        let splits = |counts: &WindowCounts| match plan.reason {
            CompactionReason::Manual | CompactionReason::SplitByWindow => true,
            CompactionReason::Expired | CompactionReason::TooManyWindows => false,
            // At the limit, splitting would undo the merging of windows.
            _ => counts.used < WINDOWS_MAX,
        };
        let window =
            state.windows.filter(splits).filter(|_| plan.output_level == 0).map(|counts| counts.window);
        Rewrite::new(table, plan.reason, inputs, RewriteOutput::Merged(plan.output_level, window))
    }

    /// Creates the compaction that deletes the entries of `sstables` in the token ranges `deleted`.
    pub(super) fn deleting(table: &Arc<LsmTable>, sstables: &SstLevels, deleted: TokenRanges) -> Rewrite {
        let overlapping = sstables.iter().filter(|(_, sstable)| deleted.overlaps(sstable.tokens()));
        let inputs = overlapping.map(|(level, sstable)| (level, sstable.clone())).collect();
        Rewrite::new(table, CompactionReason::RangeDelete, inputs, RewriteOutput::InPlace(deleted))
    }

    /// Adds the remainders of an increment to the inputs, unless they have nothing to delete.
    pub(super) fn add_remainders(&mut self, mut remainders: Vec<(u8, Arc<SsTable>)>) {
        if let RewriteOutput::InPlace(deleted) = &self.output {
            remainders.retain(|(_, sstable)| deleted.overlaps(sstable.tokens()));
        }
        self.inputs.append(&mut remainders);
    }

    /// Returns the disk space that rewriting an input is expected to need, in bytes.
    pub(super) fn bytes_needed(&self, input: &SsTable) -> u64 {
        let is_dropped = match &self.output {
            RewriteOutput::Merged(..) => self.is_all_purged,
            RewriteOutput::InPlace(deleted) => kept(deleted, input.tokens()).is_empty(),
        };
        if is_dropped { 0 } else { input.file_bytes }
    }
}

/// Returns the parts of `tokens` outside `deleted`.
pub(super) fn kept(deleted: &TokenRanges, tokens: TokenRange) -> TokenRanges {
    TokenRanges::from(tokens).without(&deleted.within(tokens))
}
