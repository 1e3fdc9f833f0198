//! Parts of a background job, which threads process in parallel.
//!
//! A part (a subcompaction in RocksDB) reads a token range in bounded steps and writes SSTables that are not
//! live yet.

use super::garbage::{EntryRef, FilterDecision};
use super::job::{BackgroundJob, BackgroundJobKind, JobContext, JobOutputFile, discard};
use super::table::LsmTable;
use crate::compaction::CompactionReason;
use crate::cursor::{Cursor, Direction, SeekPosition};
use crate::entry::MergingCursor;
use crate::error::EngineError;
use crate::memtable::MemtableCursor;
use crate::range_filter::RangeFilter;
use crate::sstable::writer::SstWriter;
use crate::sstable::{BlockReadMode, SsTable, SstCursor};
use crate::{LogPosition, manifest};
use dunlin_types::{Token, TokenRange};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Subcompaction: the part of a job that one thread processes at a time.
pub(crate) struct JobPart {
    pub(crate) job: Arc<BackgroundJob>,
    inputs: Vec<Arc<SsTable>>,
    /// Token ranges left to read, in order.
    ranges: VecDeque<TokenRange>,
    level: u8,
    cursor: Option<(Box<dyn Cursor>, Box<RangeFilter>)>,
    writer: Option<SstWriter>,
    last: Option<Token>,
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
        results.outputs.extend(part.into_outputs());
        results.parts_left -= 1;
        if let Err(error) = result {
            self.cancelled.store(true, Ordering::Relaxed);
            results.error.get_or_insert(error);
        }
        results.parts_left == 0
    }
}

impl JobPart {
    pub(super) fn new(
        job: &Arc<BackgroundJob>,
        inputs: Vec<Arc<SsTable>>,
        ranges: Vec<TokenRange>,
        level: u8,
    ) -> JobPart {
        JobPart {
            job: job.clone(),
            inputs,
            ranges: ranges.into(),
            level,
            cursor: None,
            writer: None,
            last: None,
            outputs: Vec::new(),
            purged: LogPosition::default(),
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
                let Some(range) = self.ranges.pop_front() else {
                    self.finish_output(context)?;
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
                self.job.lost.lock().extend_from_slice(cursor.lost());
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
            if self.level > 0 && self.writer.as_ref().is_some_and(full) {
                self.finish_output(context)?;
            }
            self.last = Some(token);
            let writer = match &mut self.writer {
                Some(writer) => writer,
                None => self.writer.insert(create_writer(&self.job.table, context)?),
            };
            *done += writer.push(token, key, record, changed)?;
        }
        self.count(*done - start);
        Ok(true)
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
        if let [single] = &self.inputs[..]
            && self.job.has_reason(CompactionReason::Scrub)
        {
            return Ok(Box::new(SstCursor::salvage(single.clone())));
        }
        if let [single] = &self.inputs[..] {
            return Ok(Box::new(cursor(single)));
        }
        let cursors = self.inputs.iter().map(|s| Box::new(cursor(s)) as Box<dyn Cursor>);
        Ok(Box::new(MergingCursor::new(cursors.collect())?))
    }

    fn finish_output(&mut self, context: &JobContext<'_>) -> Result<(), EngineError> {
        let Some(mut writer) = self.writer.take() else { return Ok(()) };
        let finished = writer.finish();
        let path = writer.path().to_owned();
        let sequence = writer.sequence();
        let bytes = finished.inspect_err(|_| discard(context.fs, &path))?;
        self.outputs.push(JobOutputFile {
            level: self.level,
            sequence,
            path,
            entries: writer.entries(),
            bytes,
        });
        Ok(())
    }

    /// Returns the part's output files, including an unfinished one, so that it is deleted with the rest.
    fn into_outputs(self) -> impl Iterator<Item = JobOutputFile> {
        let unfinished = self.writer.map(|writer| JobOutputFile {
            level: self.level,
            sequence: writer.sequence(),
            path: writer.path().to_owned(),
            entries: 0,
            bytes: 0,
        });
        self.outputs.into_iter().chain(unfinished)
    }
}

fn create_writer(table: &LsmTable, context: &JobContext<'_>) -> Result<SstWriter, EngineError> {
    let sequence = table.allocate_sequence();
    let path = manifest::sstable_path(&table.dir, table.id, sequence);
    let writer =
        SstWriter::create(context.fs, path, table.id, sequence, table.compression(), context.block_bytes)?;
    // Sorting a segment then takes about as long as a step.
    Ok(writer.with_indexes(table.state().extractors(), context.step_bytes.saturating_mul(2)))
}
