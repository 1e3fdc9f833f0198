//! A compaction as a series of jobs, one for each of its [increments](crate::compaction::increment).

use super::Engine;
use super::job::{BackgroundJob, BackgroundJobKind, JobPartPlan, PartOutput};
use super::rewrite::{Rewrite, RewriteOutput, kept};
use super::space::no_room;
use crate::compaction::CompactionReason;
use crate::compaction::increment::{self, CompactionIncrement, IncrementInput};
use crate::error::EngineError;
use crate::sstable::SsTable;
use dunlin_types::{Token, TokenRange};
use std::sync::Arc;

/// Maximum number of parts (subcompactions) into which the merge of an increment is divided.
const PARTS_MAX: u64 = 64;

impl Engine {
    /// Returns the job for the first increment of a compaction, which must have inputs.
    ///
    /// Fails with [`EngineError::DiskFull`] if even the smallest increment may not fit, unless the compaction was
    /// requested: its outputs may be much smaller than its inputs, so it runs until it reaches the margin.
    pub(super) fn first_increment(&self, rewrite: Rewrite) -> Result<BackgroundJob, EngineError> {
        let room = self.room()?;
        self.increment(rewrite, room, room)
    }

    /// Like [`Engine::first_increment`], for the increment after `previous`, which has written `written` bytes.
    pub(super) fn next_increment(
        &self,
        rewrite: Rewrite,
        previous: &BackgroundJob,
        written: u64,
    ) -> Result<BackgroundJob, EngineError> {
        // The file system frees the previous inputs only once they are closed, and not at all if a snapshot has them.
        let measured = self.room()?;
        let before_closing = measured.min(previous.room.saturating_sub(written));
        let expected = measured.max(before_closing.saturating_add(previous.input_bytes()));
        Ok(BackgroundJob { id: previous.id, ..self.increment(rewrite, measured, expected)? })
    }

    fn increment(
        &self,
        mut rewrite: Rewrite,
        measured: u64,
        room: u64,
    ) -> Result<BackgroundJob, EngineError> {
        rewrite.inputs.sort_by_key(|(_, sstable)| (sstable.tokens().first, sstable.sequence));
        let summary = |s: &SsTable| IncrementInput { tokens: s.tokens(), bytes: rewrite.bytes_needed(s) };
        let inputs: Vec<_> = rewrite.inputs.iter().map(|(_, sstable)| summary(sstable)).collect();
        let file_bytes = self.file_bytes();
        let increment = increment::choose(&inputs, room, file_bytes);

        let is_unchecked = rewrite.is_all_purged || rewrite.reason.is_requested();
        let job = rewrite.into_job(increment, file_bytes);
        let bytes = job.input_bytes();
        if bytes > room && !is_unchecked {
            return Err(no_room(bytes, room));
        }
        Ok(BackgroundJob { room, may_not_fit: bytes > measured, ..job })
    }
}

impl Rewrite {
    /// Creates the job of an increment, and moves the remaining work into it.
    fn into_job(mut self, increment: CompactionIncrement, file_bytes: u64) -> BackgroundJob {
        // Invariant D11: every input that may have a token up to `until` is taken, and the later tokens are only copied.
        let taken = match increment {
            CompactionIncrement::Split(index) => index..index + 1,
            CompactionIncrement::Until(until) => {
                0..self.inputs.partition_point(|(_, s)| s.tokens().first <= until)
            }
        };
        let inputs: Vec<_> = self.inputs.drain(taken).collect();
        let sstables = inputs.iter().map(|(_, sstable)| sstable.clone()).collect();
        let kind = BackgroundJobKind::Compaction(self.reason);
        let mut job = BackgroundJob::new(&self.table, kind, sstables, self.progress.clone());
        job.purge = self.table.purge_rule().filter(|_| self.reason != CompactionReason::RangeDelete);
        if let RewriteOutput::Merged(level, window) = self.output {
            (job.output_level, job.window) = (level, window);
        }

        let TokenRange { first, last } = job.token_bounds().expect("an increment has an input");
        let copied = match increment {
            CompactionIncrement::Split(_) => TokenRange { first, last }.split(2),
            CompactionIncrement::Until(until) => {
                self.add_parts(&mut job, &inputs, TokenRange { first, last: last.min(until) }, file_bytes);
                Vec::from_iter((until < last).then(|| TokenRange { first: Token(until.0 + 1), last }))
            }
        };
        for range in copied {
            for (level, input) in inputs.iter().filter(|(_, input)| input.tokens().overlaps(range)) {
                job.parts.push(JobPartPlan::of_one(*level, input, [range], PartOutput::Remainder(input.run)));
            }
        }

        job.results.get_mut().rest = Some(self);
        job
    }

    /// Adds the parts that write the compaction's outputs for `tokens`.
    fn add_parts(
        &self,
        job: &mut BackgroundJob,
        inputs: &[(u8, Arc<SsTable>)],
        tokens: TokenRange,
        file_bytes: u64,
    ) {
        match self.output {
            RewriteOutput::Merged(level, _) => {
                // In level 0 each part would begin a file for every time window.
                let parts_max = if level == 0 { 1 } else { PARTS_MAX };
                let bytes: u64 = job.inputs.iter().map(|input| bytes_until(input, tokens.last)).sum();
                let wanted = bytes.div_ceil(file_bytes.max(1)).clamp(1, parts_max);
                for range in tokens.split(wanted) {
                    let inputs = job.inputs.iter().filter(|s| s.tokens().overlaps(range)).cloned().collect();
                    job.parts.push(JobPartPlan {
                        inputs,
                        ranges: [range].into(),
                        level,
                        output: PartOutput::New,
                    });
                }
            }
            RewriteOutput::InPlace(ref deleted) => {
                job.removed = deleted.within(tokens).to_vec();
                for (level, input) in inputs {
                    let own = TokenRange { last: input.tokens().last.min(tokens.last), ..input.tokens() };
                    let ranges = kept(deleted, own);
                    // An SSTable with nothing to keep needs no part. It stays an input, so it is still removed.
                    if !ranges.is_empty() {
                        let output = PartOutput::Replacement(input.run);
                        job.parts.push(JobPartPlan::of_one(*level, input, ranges, output));
                    }
                }
            }
        }
    }
}

/// Estimates the size of an SSTable's entries up to a token, which must not be before its first.
fn bytes_until(sstable: &SsTable, until: Token) -> u64 {
    let TokenRange { first, last } = sstable.tokens();
    let count = |last: Token| u128::from(last.0 - first.0) + 1;
    let bytes = u128::from(sstable.file_bytes) * count(until.min(last)) / count(last);
    u64::try_from(bytes).expect("a share of a u64")
}
