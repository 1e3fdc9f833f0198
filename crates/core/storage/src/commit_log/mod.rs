//! Commit log (WAL) shared by all tables, with group commit and segment recycling.
//!
//! Appends go to a buffer under a short lock. One writer at a time swaps the buffer for an empty one and
//! writes it as one [`frame`], so appends continue during the fsync. Positions are byte offsets, assigned
//! before a frame is written, so an append immediately knows how far the log must be synced. [`group`]
//! selects the writer. [`segment`] performs the I/O: where the file system allows, a commit is one synced
//! direct write into previously written space. [`recovery`] replays the log, and [`scrub`] salvages a corrupt
//! one.
//!
//! A failed write or fsync closes the log permanently, under the append lock: the OS may have dropped the
//! dirty pages, and a second fsync would falsely report success (Rebello et al. 2020). A write that failed
//! for lack of space is recoverable: its frame stays in memory and becomes the first frame of the next
//! segment, immediately if a spare file exists and otherwise once space is available. The log is closed until
//! then ([`CommitLog::resume`]).

mod follow;
pub(crate) mod frame;
mod group;
mod housekeeping;
pub(crate) mod recovery;
pub(crate) mod scrub;
pub(crate) mod segment;
mod state;
mod writer;

pub(crate) use segment::LogOptions;
pub use state::LogStatistics;

use crate::LogPosition;
use crate::error::EngineError;
use crate::fs::{AlignedBuffer, Fs};
use crate::parallel::Threads;
use dunlin_types::striped::Padded;
use dunlin_types::{Durability, TableId, Token};
use frame::{LogRecordRef, RECORD_OVERHEAD_BYTES_MAX};
use group::Group;
use parking_lot::Mutex;
use recovery::{LogReplay, LogSegment, RecoveredLog};
use segment::SegmentHeader;
use state::{Appender, EmptyFrame, Housekeeping, LogWriter, WRITE_OUT_BYTES};
use std::collections::{BTreeMap, VecDeque};
// `tests/interleavings.rs` uses this name to substitute loom's primitives in `group`.
use std::sync;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Highest buffer size at which appends are rejected until the buffer has been written out.
const BUFFER_BYTES_MAX: usize = 128 << 20;
/// Maximum record size. Twice this size plus a key fits into a frame.
const RECORD_BYTES_MAX: usize = dunlin_types::limits::RECORD_BYTES_MAX;

/// The runs (starts) of the engine whose writes the data directory contains, by their random ids.
///
/// A directory that was rolled back reuses log positions, but in another run. It either lacks the run that issued a
/// later cursor, or has it end before the cursor's position.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogHistory {
    /// Id of the current run.
    pub current: u64,
    /// Earlier runs, each with the [`crate::Engine::recovered_end`] of its successor. Empty after a restore.
    pub earlier: BTreeMap<u64, LogPosition>,
}

pub(crate) struct CommitLog {
    fs: Arc<dyn Fs>,
    options: LogOptions,
    /// State of segment recycling and preallocation. Lock order: before `writer`.
    housekeeping: Mutex<Housekeeping>,
    /// Segment files and the buffer being written to them. Lock order: before `appender`.
    writer: Mutex<LogWriter>,
    /// Padded, because every write changes it, while every read loads `durable`.
    appender: Padded<Mutex<Appender>>,
    group: Group,
    durable: AtomicU64,
    written: AtomicU64,
    is_closed: AtomicBool,
    /// Id of the segment that the `<id>.newest` marker file was last updated to name since startup.
    marked_segment: AtomicU64,
    /// Statistics, except those of `appender`. No other lock is taken while this one is held.
    counters: Mutex<LogStatistics>,
    pub(crate) recovered_end: LogPosition,
}

impl CommitLog {
    /// Recovers the log and opens a new segment. Everything recovered is durable on return.
    ///
    /// `apply` is called on the threads of `parallel` for every record that `needed` selects (see
    /// [`LogReplay`]), in log order for each key. If `must_exist` is set, a missing log is an error.
    pub(crate) fn open(
        fs: Arc<dyn Fs>,
        options: LogOptions,
        must_exist: bool,
        parallel: Threads,
        needed: &(dyn Fn(TableId, u64) -> bool + Sync),
        apply: &(dyn Fn(&LogRecordRef<'_>) -> Result<(), EngineError> + Sync),
    ) -> Result<CommitLog, EngineError> {
        let options = options.rounded();
        let block_bytes = options.block_bytes;
        let mut recovered =
            recovery::recover(&LogReplay { fs: &*fs, options: &options, parallel, needed, apply })?;
        if must_exist && recovered.segments.is_empty() {
            return Err(EngineError::corrupt(segment::DIR, 0, "the commit log is missing"));
        }

        let recovered_end = LogPosition(recovered.segments.last().map_or(0, |s| s.end));
        let id = recovered.segments.last().map_or(1, |s| s.id + 1);
        let base = recovered.unused.max(options.start_min).next_multiple_of(block_bytes);
        debug_assert!(recovered_end.0 <= base, "invariant R1: a start never reuses a recovered position");
        if recovered.segments.is_empty() {
            recovered.low = base;
        }

        let header =
            SegmentHeader { id, base, previous_end: recovered.synced, low: recovered.low, block_bytes };
        let (blocks, chain) = first_blocks(&header, &recovered);
        let end = base + if recovered.tail_records > 0 { blocks.len() as u64 } else { block_bytes };
        let file = segment::create(&*fs, &header, &blocks, recovered.spares.pop())?;

        let counters = LogStatistics { direct: file.is_direct(), ..Default::default() };
        let mut segments = VecDeque::from(recovered.segments);
        segments.push_back(LogSegment { id, base, end, length: file.length });
        let log = CommitLog {
            fs,
            options,
            housekeeping: Mutex::new(Housekeeping::new(&recovered.spares)),
            writer: Mutex::new(LogWriter {
                file,
                segments,
                spares: recovered.spares,
                buffer: AlignedBuffer::new(),
                unwritten: None,
                chain,
                marked: base + block_bytes,
                records_end: end,
                low: recovered.low,
                batch: 0,
                frames_synced: 0,
                frames_buffered: 0,
                long_frame_bytes: 0,
            }),
            appender: Padded(Mutex::new(Appender::new(end, base))),
            group: Group::default(),
            durable: AtomicU64::new(end),
            written: AtomicU64::new(end),
            marked_segment: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            counters: Mutex::new(counters),
            recovered_end,
        };
        log.count_segments(&log.writer.lock());
        Ok(log)
    }

    /// Appends a record to the buffer, without waiting for the disk. It is durable once
    /// [`CommitLog::durable`] reaches the returned position.
    pub(crate) fn append(
        &self,
        table: TableId,
        token: Token,
        key: &[u8],
        record: &[u8],
    ) -> Result<LogPosition, EngineError> {
        if record.len() > RECORD_BYTES_MAX {
            return Err(EngineError::RecordTooLong { bytes: record.len() as u64 });
        }

        let mut appender = self.appender.lock();
        appender.check()?;
        assert!(!self.is_closed(), "invariant D2: nothing is appended to a closed log");
        // Bounds the size of a frame: the buffer never exceeds its limit by more than one record.
        if appender.buffer.len() >= self.options.buffer_bytes.min(BUFFER_BYTES_MAX) {
            return Err(EngineError::Overloaded { bytes: appender.buffer.len() as u64 });
        }

        let Appender { buffer, payload, records, lock_time, .. } = &mut *appender;
        lock_time.measure(self.options.stopwatch, || {
            let out = buffer.reserve_for_append(RECORD_OVERHEAD_BYTES_MAX + key.len() + record.len());
            payload.put(out, table, token, key, record);
        });
        *records += 1;
        appender.last_record = appender.end();
        debug_assert!(self.written().0 < appender.last_record, "a new record must follow all written ones");
        Ok(LogPosition(appender.last_record))
    }

    /// Returns a position at or after the end of every record. Unlike [`CommitLog::end`], a commit always reaches it.
    pub(crate) fn last_record(&self) -> LogPosition {
        LogPosition(self.appender.lock().last_record)
    }

    /// Returns the current end of the log, a lower bound for the position of the next append.
    pub(crate) fn end(&self) -> LogPosition {
        LogPosition(self.appender.lock().end())
    }

    /// Returns the base of the segment whose frames reach `position`, if the log still has one. Every start begins
    /// a new segment, so a position that was lost never returns with the same base.
    pub(crate) fn base_of(&self, position: LogPosition) -> Option<LogPosition> {
        let contains = |segment: &&LogSegment| segment.base < position.0 && position.0 <= segment.end;
        self.writer.lock().segments.iter().rev().find(contains).map(|segment| LogPosition(segment.base))
    }

    /// Writes the buffer out if it has grown large, which happens if writers do not commit.
    pub(crate) fn write_out_if_large(&self) -> Result<(), EngineError> {
        let is_large = self.appender.lock().buffer.len() >= WRITE_OUT_BYTES;
        if is_large { self.write_out().map(drop) } else { Ok(()) }
    }

    /// Writes everything appended before the call to the OS, without an fsync.
    pub(crate) fn write_out(&self) -> Result<LogPosition, EngineError> {
        let mut writer = self.writer.lock();
        self.write_buffer(&mut writer, EmptyFrame::Skipped, Durability::Buffered)?;
        Ok(self.written())
    }

    /// Writes and fsyncs everything appended before the call. Concurrent callers share one fsync, performed
    /// by the group leader.
    pub(crate) fn commit(&self) -> Result<LogPosition, EngineError> {
        let (wanted, batch, last_record) = {
            let appender = self.appender.lock();
            appender.check()?;
            let wanted = if appender.records > 0 { appender.end() } else { appender.start };
            (wanted, appender.batch, appender.last_record)
        };

        let done = || self.durable().0 >= wanted || self.is_closed();
        if let Some(lead) = self.group.lead_or_wait(batch, done) {
            let mut writer = self.writer.lock();
            // On an error the guard is dropped unfinished, which wakes the waiters of both batches.
            self.write_buffer(&mut writer, EmptyFrame::Skipped, Durability::Synced)?;
            let batch = writer.batch;
            drop(writer);
            lead.finish(batch);
        } else if self.durable().0 < wanted {
            self.appender.lock().check()?;
            // The log was closed briefly and has resumed since, so retry.
            return self.commit();
        }

        assert!(last_record <= self.durable().0, "invariant D1: a commit covers every earlier append");
        Ok(self.durable())
    }

    /// Writes an empty frame that records the synced position, if no frame does yet, so that recovery can
    /// distinguish corruption of the last commits from a torn tail. Returns whether a frame was written.
    pub(crate) fn write_sync_mark(&self) -> Result<bool, EngineError> {
        let mut writer = self.writer.lock();
        let needed = writer.marked < writer.records_end && writer.records_end <= self.durable().0;
        if needed {
            // The mark need not be durable, but syncing it leaves nothing unsynced, so the next commit can
            // use direct I/O.
            self.write_buffer(&mut writer, EmptyFrame::Written, Durability::Synced)?;
        }
        Ok(needed)
    }

    /// Returns the end position of the oldest segment, up to which tables must be flushed to release it.
    /// `None` if that segment is still being written.
    pub(crate) fn oldest_end(&self) -> Option<LogPosition> {
        let writer = self.writer.lock();
        let closed = writer.segments.len() > 1;
        writer.segments.front().filter(|_| closed).map(|s| LogPosition(s.end))
    }

    pub(crate) fn statistics(&self) -> LogStatistics {
        let counters = *self.counters.lock();
        LogStatistics { append_lock_ns: self.appender.lock().lock_time.mean_ns(), ..counters }
    }

    /// Closes the log permanently because something it depends on has failed.
    pub(crate) fn close_permanently(&self, reason: String) {
        self.close(EngineError::LogClosed(reason));
    }
}

/// Returns the first blocks of the segment that a start creates, and the checksum that its next frame continues.
#[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
fn first_blocks(header: &SegmentHeader, recovered: &RecoveredLog) -> (AlignedBuffer, u64) {
    let mut blocks = AlignedBuffer::new();
    let mut chain = header.encode(&mut blocks);
    if recovered.tail_records > 0 {
        // The recovered records that are not known to be synced are written again.
        let tail = (&recovered.tail[..], recovered.tail_records);
        chain = header.append_first_frame(&mut blocks, chain, tail, header.base + header.block_bytes);
    } else {
        // Zero the block after the header: a startup that crashed may have written a tail into the same
        // spare file, after an identical header.
        blocks.resize(2 * header.block_bytes as usize);
    }
    (blocks, chain)
}

#[cfg(test)]
mod tests;
