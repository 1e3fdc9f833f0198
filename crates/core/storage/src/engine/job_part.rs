//! Parts of a background job, which threads process in parallel.
//!
//! A part (a subcompaction in RocksDB) reads a token range in bounded steps and writes SSTables that are not
//! live yet.

use super::garbage::{EntryRef, FilterDecision};
use super::job::{BackgroundJob, BackgroundJobKind, JobOutputFile, JobPartPlan};
use super::table::JobContext;
use crate::LogPosition;
use crate::compaction::CompactionReason;
use crate::compaction::windows::WINDOWS_MAX;
use crate::cursor::{Cursor, Direction, SeekPosition};
use crate::entry::{MergingCursor, corrupt_record};
use crate::error::EngineError;
use crate::memtable::MemtableCursor;
use crate::range_filter::RangeFilter;
use crate::sstable::writer::SstWriter;
use crate::sstable::{BlockReadMode, SsTable, SstCursor};
use dunlin_types::record::raw::RecordView;
use dunlin_types::{Token, TokenRange};
use std::collections::btree_map::{BTreeMap, Entry};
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
            self.cancelled.store(true, Ordering::Relaxed);
            results.error.get_or_insert(error);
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
            outputs: Vec::new(),
            purged: LogPosition(0),
        }
    }

    /// Processes about `step_bytes`. Returns the bytes read and whether the part has finished. Must not be
    /// called again after an error.
    pub(crate) fn step(&mut self, context: &JobContext<'_>) -> Result<(u64, bool), EngineError> {
        let mut done = 0;
        while done < context.step_bytes {
            if self.job.cancelled.load(Ordering::Relaxed) {
                return Err(EngineError::Interrupted);
            }

            let Some((mut cursor, mut filter)) = self.cursor.take() else {
                let Some(range) = self.plan.ranges.pop_front() else {
                    self.finish_outputs()?;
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
                self.job.entries.fetch_add(1, Ordering::Relaxed);
            }

            let (token, key, record) = (cursor.token(), cursor.key(), cursor.record());
            self.job.prepare_filter(filter, token, key);
            let Some(record) = filter.apply(key, record)? else {
                *done += (key.len() + record.len()) as u64;
                filter.skip_covered(cursor, Direction::Ascending);
                continue;
            };

            let decision = self.job.filter_entry(EntryRef { token, key, record })?;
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

            // Split only between tokens, so that the SSTables of a level have disjoint token ranges.
            let full = |w: &SstWriter| w.stored_bytes() >= context.file_bytes && self.last != Some(token);
            if self.plan.level > 0 && self.writers.values().any(|(_, writer)| full(writer)) {
                self.finish_outputs()?;
            }
            self.last = Some(token);
            *done += self.writer_for(context, record)?.push(token, key, record, changed)?;
        }

        self.count(*done - start);
        Ok(true)
    }

    /// Returns the size of the files that the part has open.
    pub(super) fn open_bytes(&self) -> u64 {
        self.writers.values().map(|(_, writer)| writer.stored_bytes()).sum()
    }

    fn count(&self, bytes: u64) {
        self.job.bytes_done.fetch_add(bytes, Ordering::Relaxed);
    }

    fn open(&self, range: TokenRange) -> Result<Box<dyn Cursor>, EngineError> {
        let from = SeekPosition::start_of(range.first);
        if let BackgroundJobKind::Flush(frozen) = &self.job.kind {
            return Ok(Box::new(MemtableCursor::new(frozen.memtable.clone(), from, range.last, usize::MAX)));
        }
        let cursor =
            |s: &Arc<SsTable>| SstCursor::new(s.clone(), from.clone(), range.last, BlockReadMode::Streamed);
        if let [single] = &self.plan.inputs[..] {
            return Ok(Box::new(if self.job.has_reason(CompactionReason::Scrub) {
                cursor(single).skip_corruption(&self.job.lost)
            } else {
                cursor(single)
            }));
        }
        let cursors = self.plan.inputs.iter().map(|s| Box::new(cursor(s)) as Box<dyn Cursor>);
        Ok(Box::new(MergingCursor::new(cursors.collect())?))
    }

    /// Returns the writer for a record's time window, and opens it if necessary.
    fn writer_for(&mut self, context: &JobContext<'_>, record: &[u8]) -> Result<&mut SstWriter, EngineError> {
        let mut number = 0;
        if let Some(window) = self.job.window {
            number = window.index(RecordView::parse(record).map_err(corrupt_record)?.written_max);
        }

        // The number of open files is limited, so a further window shares the file of a neighbour.
        let open = self.writers.len();
        if open >= WINDOWS_MAX {
            let nearest = self.writers.range(number..).next().or(self.writers.last_key_value());
            number = nearest.map_or(number, |(number, _)| *number);
        }
        let vacant = match self.writers.entry(number) {
            Entry::Occupied(occupied) => return Ok(&mut occupied.into_mut().1),
            Entry::Vacant(vacant) => vacant,
        };

        // Sorting a segment then takes about as long as a step. Many open files share the memory.
        let sort_bytes = if open < 2 { context.step_bytes.saturating_mul(2) } else { context.step_bytes / 4 };
        let (writer, sequence, path) = self.job.table.create_writer(context, sort_bytes)?;
        self.outputs.push(JobOutputFile { level: self.plan.level, sequence, path, entries: 0, bytes: 0 });
        Ok(&mut vacant.insert((self.outputs.len() - 1, writer)).1)
    }

    fn finish_outputs(&mut self) -> Result<(), EngineError> {
        for (index, mut writer) in std::mem::take(&mut self.writers).into_values() {
            self.outputs[index].bytes = writer.finish()?;
            self.outputs[index].entries = writer.entries();
        }
        Ok(())
    }
}
