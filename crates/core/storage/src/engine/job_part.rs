//! Parts of a background job, which threads process in parallel.
//!
//! A part (a subcompaction in RocksDB) reads a token range in bounded steps and writes SSTables that are not
//! live yet.

use super::garbage::{EntryRef, FilterDecision};
use super::job::{BackgroundJob, BackgroundJobKind, JobOutputFile, JobPartPlan, PartOutput};
use super::state::precedes;
use super::table::JobContext;
use crate::LogPosition;
use crate::compaction::CompactionReason;
use crate::compaction::windows::WINDOWS_MAX;
use crate::cursor::{ConcatCursor, Cursor, Direction, SeekPosition};
use crate::entry::{MergingCursor, corrupt_record};
use crate::error::EngineError;
use crate::memtable::MemtableCursor;
use crate::range_filter::RangeFilter;
use crate::sstable::writer::SstWriter;
use crate::sstable::{BlockReadMode, SsTable, SstCursor};
use dunlin_types::record::raw::RecordView;
use dunlin_types::{Token, TokenRange};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Subcompaction: the part of a job that one thread processes at a time.
pub(crate) struct JobPart {
    pub(crate) job: Arc<BackgroundJob>,
    plan: JobPartPlan,
    cursor: Option<(Box<dyn Cursor>, Box<RangeFilter>)>,
    /// The open files by time window, which is zero without windows, each with its index in `outputs`.
    writers: BTreeMap<u64, (usize, SstWriter)>,
    last: Option<Token>,
    /// Whether one of `writers` has reached the size at which files are split.
    has_full_writer: bool,
    /// The output files, including those of `writers`, so that they are deleted with the rest after an error.
    outputs: Vec<JobOutputFile>,
    /// Highest log position at which a purged entry had changed.
    purged: LogPosition,
}

impl BackgroundJob {
    /// Records the result of one part (subcompaction) of this job. Returns `true` if it was the last one; the
    /// caller must then call [`BackgroundJob::finish`].
    pub(crate) fn finish_part(&self, part: JobPart, result: Result<(), EngineError>) -> bool {
        let mut results = self.results.lock();
        results.purged = results.purged.max(part.purged);
        results.outputs.extend(part.outputs);
        results.parts_left -= 1;
        if let Err(error) = result {
            self.progress.cancelled.store(true, Ordering::Relaxed);
            let mut failed_until = self.progress.failed_until.lock();
            *failed_until = failed_until.or(part.plan.inputs.iter().map(|s| s.tokens().last).max());
            self.progress.error.lock().get_or_insert(error);
        }
        results.parts_left == 0
    }
}

impl JobPart {
    pub(super) fn new(job: Arc<BackgroundJob>, plan: JobPartPlan) -> JobPart {
        JobPart {
            job,
            plan,
            cursor: None,
            writers: BTreeMap::new(),
            last: None,
            has_full_writer: false,
            outputs: Vec::new(),
            purged: LogPosition(0),
        }
    }

    /// Returns whether a step has ended within one of the part's ranges.
    pub(super) fn is_started(&self) -> bool {
        self.cursor.is_some()
    }

    /// Processes about `step_bytes`. Returns the bytes read and whether the part has finished. Must not be
    /// called again after an error.
    pub(crate) fn step(&mut self, context: &JobContext<'_>) -> Result<(u64, bool), EngineError> {
        let mut done = 0;
        while done < context.step_bytes {
            if self.job.progress.cancelled.load(Ordering::Relaxed) {
                return Err(EngineError::Interrupted);
            }

            let Some((mut cursor, mut filter)) = self.cursor.take() else {
                let Some(range) = self.plan.ranges.pop_front() else {
                    self.finish_outputs(0)?;
                    return Ok((done, true));
                };
                self.cursor = Some((self.open(range)?, Box::default()));
                continue;
            };
            if self.run(context, &mut *cursor, &mut filter, &mut done)? {
                self.cursor = Some((cursor, filter));
            }
        }
        Ok((done, false))
    }

    /// Processes entries until the step's byte budget is used up (`true`) or the cursor is exhausted
    /// (`false`).
    fn run(
        &mut self,
        context: &JobContext<'_>,
        cursor: &mut dyn Cursor,
        filter: &mut RangeFilter,
        done: &mut u64,
    ) -> Result<bool, EngineError> {
        let start = *done;
        let is_scrub = self.job.has_reason(CompactionReason::Scrub);
        while *done < context.step_bytes {
            if !cursor.advance()? {
                self.count(*done - start);
                return Ok(false);
            }
            if is_scrub {
                self.job.progress.entries.fetch_add(1, Ordering::Relaxed);
            }

            let (token, key, record) = (cursor.token(), cursor.key(), cursor.record());
            self.job.prepare_filter(filter, token, key);
            let Some(record) = filter.apply(key, record)? else {
                *done += (key.len() + record.len()) as u64;
                filter.skip_covered(cursor, Direction::Ascending);
                continue;
            };

            let decision = self.job.filter_entry(&self.plan.inputs, EntryRef { token, key, record })?;
            let mut changed = cursor.changed();
            let record = match &decision {
                FilterDecision::Unchanged => record,
                FilterDecision::Replaced(shorter, merged_changed) => {
                    changed = changed.max(*merged_changed);
                    *done += record.len().saturating_sub(shorter.len()) as u64;
                    &shorter[..]
                }
                FilterDecision::Shadowed(_) | FilterDecision::Purged => {
                    if decision == FilterDecision::Purged {
                        self.purged = self.purged.max(changed);
                    }
                    *done += (key.len() + record.len()) as u64;
                    continue;
                }
            };

            // Split only between tokens, so that the SSTables of a sorted run have disjoint token ranges.
            if self.has_full_writer && self.last != Some(token) {
                self.finish_outputs(context.file_bytes)?;
            }
            self.last = Some(token);
            let writer = self.writer_for(context, record)?;
            *done += writer.push(token, key, record, changed)?;
            self.has_full_writer |= writer.stored_bytes() >= context.file_bytes;
        }

        self.count(*done - start);
        Ok(true)
    }

    /// Returns the size of the files that the part has written so far.
    pub(super) fn written_bytes(&self) -> u64 {
        let open = self.writers.values().map(|(_, writer)| writer.stored_bytes());
        open.chain(self.outputs.iter().map(|output| output.bytes)).sum()
    }

    fn count(&self, bytes: u64) {
        if !matches!(self.plan.output, PartOutput::Remainder(_)) {
            self.job.progress.bytes_done.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    fn open(&self, range: TokenRange) -> Result<Box<dyn Cursor>, EngineError> {
        let from = SeekPosition::start_of(range.first);
        if let BackgroundJobKind::Flush(frozen) = &self.job.kind {
            return Ok(Box::new(MemtableCursor::new(frozen.memtable.clone(), from, range.last, usize::MAX)));
        }
        let cursor =
            move |s: Arc<SsTable>| SstCursor::new(s, from.clone(), range.last, BlockReadMode::Streamed);
        if let [single] = &self.plan.inputs[..] {
            return Ok(Box::new(if self.job.has_reason(CompactionReason::Scrub) {
                cursor(single.clone()).skip_corruption(&self.job.progress.lost)
            } else {
                cursor(single.clone())
            }));
        }

        // Disjoint inputs share a cursor, so that only one of them has a read-ahead buffer at a time.
        let mut runs: Vec<Vec<Arc<SsTable>>> = Vec::new();
        for input in self.plan.inputs.iter().cloned() {
            match runs.iter_mut().find(|run| run.last().is_some_and(|last| precedes(last, &input))) {
                Some(run) => run.push(input),
                None => runs.push(vec![input]),
            }
        }
        let concatenate = |run: Vec<_>| -> Box<dyn Cursor> {
            Box::new(ConcatCursor::new(run.into_iter().map(cursor.clone())))
        };
        Ok(Box::new(MergingCursor::new(runs.into_iter().map(concatenate).collect())?))
    }

    /// Returns the writer for a record's time window, and opens it if necessary.
    fn writer_for(&mut self, context: &JobContext<'_>, record: &[u8]) -> Result<&mut SstWriter, EngineError> {
        let mut number = 0;
        if let Some(window) = self.job.window.filter(|_| self.plan.output == PartOutput::New) {
            number = window.index(RecordView::parse(record).map_err(corrupt_record)?.written_max);
            if !self.writers.contains_key(&number) {
                number = self.window_to_use(number);
            }
        }
        if !self.writers.contains_key(&number) {
            self.open_writer(context, number)?;
        }
        Ok(&mut self.writers.get_mut(&number).expect("the writer was just opened").1)
    }

    /// Returns the time window in whose sorted run the records of the window `number` go. The number of open files is
    /// limited, so a further window shares the run of a neighbour.
    fn window_to_use(&self, number: u64) -> u64 {
        let runs = self.job.progress.runs.lock();
        let nearest = runs.range(number..).next().or(runs.last_key_value());
        nearest.filter(|_| runs.len() >= WINDOWS_MAX).map_or(number, |(number, _)| *number)
    }

    fn open_writer(&mut self, context: &JobContext<'_>, window: u64) -> Result<(), EngineError> {
        // Sorting a segment then takes about as long as a step. Many open files share the memory.
        let sort_bytes = if self.writers.len() < 2 {
            context.step_bytes.saturating_mul(2)
        } else {
            context.step_bytes / 4
        };
        let (writer, sequence, path) = self.job.table.create_writer(context, sort_bytes)?;
        let JobPartPlan { level, output, .. } = self.plan;
        let run = match output {
            _ if level > 0 => sequence,
            PartOutput::New => *self.job.progress.runs.lock().entry(window).or_insert(sequence),
            PartOutput::Replacement(run) | PartOutput::Remainder(run) => run,
        };
        let is_remainder = matches!(output, PartOutput::Remainder(_));
        self.writers.insert(window, (self.outputs.len(), writer));
        self.outputs.push(JobOutputFile { level, sequence, run, is_remainder, path, entries: 0, bytes: 0 });
        Ok(())
    }

    /// Finishes the open files that have at least `bytes_min` bytes.
    fn finish_outputs(&mut self, bytes_min: u64) -> Result<(), EngineError> {
        self.has_full_writer = false;
        let is_due = |_: &u64, (_, writer): &mut (usize, SstWriter)| writer.stored_bytes() >= bytes_min;
        for (_, (index, mut writer)) in self.writers.extract_if(.., is_due) {
            self.outputs[index].bytes = writer.finish()?;
            self.outputs[index].entries = writer.entries();
        }
        Ok(())
    }
}
