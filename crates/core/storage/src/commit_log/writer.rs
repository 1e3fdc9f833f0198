//! Double buffering of the commit log: appends fill one buffer while the writer writes the other to the file.

use super::CommitLog;
use super::frame::{self, FRAME_HEADER_BYTES, FrameHeader, PayloadWriter};
use super::recovery::LogSegment;
use super::segment::{self, SegmentHeader};
use super::state::{EmptyFrame, LogWriter, PendingLogFrame, WRITE_OUT_BYTES};
use crate::LogPosition;
use crate::error::EngineError;
use crate::fs::AlignedBuffer;
use dunlin_types::Durability;
use std::sync::atomic::Ordering;

impl CommitLog {
    pub(crate) fn durable(&self) -> LogPosition {
        LogPosition(self.durable.load(Ordering::Acquire))
    }

    pub(crate) fn written(&self) -> LogPosition {
        LogPosition(self.written.load(Ordering::Acquire))
    }

    /// Returns the reason why the log is closed, if it is. Takes no lock while it is open.
    pub(crate) fn failure(&self) -> Option<EngineError> {
        if self.is_closed() { self.appender.lock().closed.clone() } else { None }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Writes the append buffer as a frame. On return, everything written so far has the requested
    /// `durability`.
    pub(super) fn write_buffer(
        &self,
        writer: &mut LogWriter,
        empty: EmptyFrame,
        durability: Durability,
    ) -> Result<(), EngineError> {
        if let Some(frame) = self.take_buffer(writer, empty, durability)? {
            let end = writer.segments.back().map_or(0, |s| s.end);
            // `take_buffer` leaves a gap for a segment header when the current segment is full.
            if frame.start == end {
                self.write_frame(writer, frame, durability)?;
            } else {
                self.begin_segment(writer, frame, durability)?;
            }
        }
        // Needed even without a new frame: earlier buffered frames must become durable too.
        if durability == Durability::Synced && writer.file.unsynced { self.sync(writer) } else { Ok(()) }
    }

    /// Swaps the append buffer with the writer's buffer and returns the frame to write, if any.
    fn take_buffer(
        &self,
        writer: &mut LogWriter,
        empty: EmptyFrame,
        durability: Durability,
    ) -> Result<Option<PendingLogFrame>, EngineError> {
        let mut appender = self.appender.lock();
        appender.check()?;

        if durability == Durability::Synced {
            writer.batch = appender.batch;
            appender.batch += 1;
        }
        if appender.records == 0 && empty == EmptyFrame::Skipped {
            return Ok(None);
        }

        let payload = appender.buffer.len() - FRAME_HEADER_BYTES;
        let taken = PendingLogFrame { start: appender.start, payload, records: appender.records };
        assert!(writer.unwritten.is_none(), "invariant D2: a frame that failed keeps the log closed");
        std::mem::swap(&mut appender.buffer, &mut writer.buffer);
        appender.buffer.clear();
        // Long frames come in runs, and share their memory. It is released with the next short one, such as a sync mark.
        if (payload as u64) < segment::LONG_FRAME_BYTES {
            appender.buffer.shrink_above(2 * WRITE_OUT_BYTES);
            writer.buffer.shrink_above(2 * WRITE_OUT_BYTES);
        }

        appender.buffer.resize(FRAME_HEADER_BYTES);
        appender.payload = PayloadWriter::new();
        appender.records = 0;
        appender.start = taken.start + frame::frame_bytes(payload, self.options.block_bytes);

        // The segment is full: the next frame starts a new one, after a block for its header.
        if appender.start - appender.base >= self.options.segment_bytes {
            appender.base = appender.start;
            appender.start += self.options.block_bytes;
        }
        Ok(Some(taken))
    }

    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    fn write_frame(
        &self,
        writer: &mut LogWriter,
        frame: PendingLogFrame,
        durability: Durability,
    ) -> Result<(), EngineError> {
        let Some(segment) = writer.segments.back().copied() else { return Ok(()) };
        let synced = self.durable().0;
        let PendingLogFrame { start: position, records, .. } = frame;
        let header = FrameHeader {
            segment: segment.id,
            position,
            previous: writer.chain,
            synced,
            low: writer.low,
            records,
        };
        let chain = frame::seal(&mut writer.buffer, frame.payload, &header);

        let bytes = frame::frame_bytes(frame.payload, self.options.block_bytes);
        let offset = frame.start - segment.base;
        assert!(offset.is_multiple_of(self.options.block_bytes), "no block may belong to two frames");
        // Zeros follow the frame: padding and, if the file has to grow, preallocated space for the next
        // frames.
        let grown = (offset + bytes).next_multiple_of(self.options.growth_bytes());
        let grows = durability == Durability::Synced
            && bytes < segment::LONG_FRAME_BYTES
            && offset + bytes > writer.file.length
            && grown <= self.options.file_bytes();
        let written = if grows { grown - offset } else { bytes };
        writer.buffer.resize(written as usize);

        // A synced write covers only its own blocks, so it replaces the fsync only if no earlier write is
        // waiting for one.
        let single_write = durability == Durability::Synced && !writer.file.unsynced;
        let result = if single_write {
            writer.file.write_synced(offset, &writer.buffer)
        } else {
            writer.file.write(offset, &writer.buffer)
        };
        if let Err(e) = result {
            let error = EngineError::io(format!("write {}", segment::path(segment.id)), &e);
            if !error.is_resource_exhausted() {
                return Err(self.close(error));
            }
            // Retry in a new segment: a spare file is already allocated, and the frame may fit without the
            // zeros. Earlier data is durable or awaits its first fsync. A location where a write failed is
            // never rewritten.
            writer.file.unsynced = !single_write;
            tracing::warn!(%error, "commit log write failed; retrying in a new segment");
            return self.begin_segment(writer, frame, durability);
        }

        // Only after a successful write: the checksum chain must not include a frame that is not in the file.
        writer.chain = chain;
        self.record_frame(writer, &frame, synced, written, single_write);
        if single_write {
            self.advance_durable(writer);
        }
        Ok(())
    }

    /// Durably creates the next commit log segment, with `frame` as its first frame. If disk space or file
    /// descriptors run out, the log is closed and the frame stays buffered until [`CommitLog::resume`].
    fn begin_segment(
        &self,
        writer: &mut LogWriter,
        frame: PendingLogFrame,
        durability: Durability,
    ) -> Result<(), EngineError> {
        // The new header declares the previous segment valid up to its end, so that must be durable first.
        self.sync(writer)?;
        let (id, previous_end) = writer.segments.back().map_or((1, 0), |s| (s.id + 1, s.end));
        assert!(previous_end <= self.durable().0, "a segment must be durable before its successor exists");

        let block_bytes = self.options.block_bytes;
        // The records already have positions, so the header goes just before them, even if that overlaps the
        // last block of the previous segment. `previous_end` records where that segment's frames end.
        let base = frame.start - block_bytes;
        let low = writer.low;
        let synced = self.durable().0;
        let mut blocks = AlignedBuffer::new();
        let segment = SegmentHeader { id, base, previous_end, low, block_bytes };
        let previous = segment.encode(&mut blocks);
        let payload = &writer.buffer[FRAME_HEADER_BYTES..][..frame.payload];
        let chain = segment.append_first_frame(&mut blocks, previous, (payload, frame.records), synced);

        let spare = writer.spares.pop();
        let file = segment::create(&*self.fs, &segment, &blocks, spare).map_err(|error| {
            writer.unwritten = error.is_resource_exhausted().then_some(frame);
            self.close(error)
        })?;

        let end = base + blocks.len() as u64;
        writer.segments.push_back(LogSegment { id, base, end, length: file.length });
        writer.file = file;
        writer.chain = chain;
        writer.frames_synced = 0;
        writer.frames_buffered = 0;
        writer.long_frame_bytes = 0;
        self.counters.lock().segments_reused += u64::from(spare.is_some());
        self.record_frame(writer, &frame, synced, blocks.len() as u64, durability == Durability::Synced);
        self.advance_durable(writer);
        Ok(())
    }

    /// Updates positions and counters after a frame has been written, with or without an fsync.
    fn record_frame(
        &self,
        writer: &mut LogWriter,
        frame: &PendingLogFrame,
        synced: u64,
        written: u64,
        single_write: bool,
    ) {
        let end = frame.start + frame::frame_bytes(frame.payload, self.options.block_bytes);
        if let Some(segment) = writer.segments.back_mut() {
            segment.end = end;
            segment.length = writer.file.length;
        }

        // Recovery relies on the same invariant for the frames it reads.
        assert!(
            synced <= frame.start && self.written().0 <= frame.start,
            "a frame must start after everything written before it"
        );

        writer.marked = synced;
        if frame.records > 0 {
            writer.records_end = end;
        }
        if end - frame.start >= segment::LONG_FRAME_BYTES {
            writer.long_frame_bytes += end - frame.start;
        }

        self.written.store(end, Ordering::Release);
        *(if single_write { &mut writer.frames_synced } else { &mut writer.frames_buffered }) += 1;
        self.count_segments(writer);

        let mut counters = self.counters.lock();
        counters.syncs += u64::from(single_write);
        counters.frames += 1;
        counters.records += u64::from(frame.records);
        counters.bytes_written += written;
    }

    /// Reopens the log if it was closed for lack of disk space or file descriptors and they are available
    /// again. Previously accepted records are written first. Returns whether the log was reopened; one that
    /// was closed for any other reason stays closed.
    pub(crate) fn resume(&self) -> Result<bool, EngineError> {
        let is_exhausted =
            |closed: &Option<EngineError>| closed.as_ref().is_some_and(EngineError::is_resource_exhausted);
        let closed = self.failure();
        if !is_exhausted(&closed) {
            return Ok(false);
        }

        let mut writer = self.writer.lock();
        // Require some headroom: with space for only one frame, the log would close again immediately.
        if let Some(EngineError::DiskFull(_)) = closed
            && self.fs.space().is_ok_and(|space| space.free_bytes < 2 * self.options.growth_bytes())
        {
            return Ok(false);
        }

        // The frame that failed has the lowest positions, so it is written before any later one.
        if let Some(frame) = writer.unwritten.take() {
            match self.begin_segment(&mut writer, frame, Durability::Synced) {
                Err(error) if error.is_resource_exhausted() => return Ok(false),
                result => result?,
            }
        }

        {
            let mut appender = self.appender.lock();
            // Check again: a permanent failure may have replaced the reason since it was read above.
            if !is_exhausted(&appender.closed) {
                return Ok(false);
            }
            appender.closed = None;
            self.is_closed.store(false, Ordering::Release);
        }
        tracing::info!("commit log is accepting writes again");

        // Commit the remaining buffered records here: their writers already received an error and will not
        // retry the commit.
        self.write_buffer(&mut writer, EmptyFrame::Skipped, Durability::Synced)?;
        Ok(true)
    }

    /// Fsyncs the current segment if it has unsynced writes.
    fn sync(&self, writer: &mut LogWriter) -> Result<(), EngineError> {
        if !writer.file.unsynced {
            return Ok(());
        }
        if let Err(e) = writer.file.sync() {
            let id = writer.segments.back().map_or(0, |s| s.id);
            // Close permanently for any error, even a full disk: the state of the written data is unknown.
            let reason = format!("fsync of {} failed: {e}", segment::path(id));
            return Err(self.close(EngineError::LogClosed(reason)));
        }
        self.counters.lock().syncs += 1;
        self.advance_durable(writer);
        Ok(())
    }

    /// Tells readers and writers that everything written so far is durable.
    fn advance_durable(&self, writer: &LogWriter) {
        assert!(!writer.file.unsynced, "invariant D1: only fsynced writes count as durable");
        assert!(self.durable() <= self.written(), "the durable position never moves back");
        self.durable.store(self.written().0, Ordering::Release);
    }

    pub(super) fn count_segments(&self, writer: &LogWriter) {
        let mut counters = self.counters.lock();
        counters.segments = writer.segments.len() as u64;
        counters.bytes = writer.segments.iter().map(|s| s.end - s.base).sum();
        counters.spares = writer.spares.len() as u64;
    }

    /// Closes the log under the append lock, so that no append can race with it (invariant D2). After resource
    /// exhaustion it stays closed until [`CommitLog::resume`], otherwise permanently. Returns the error with which
    /// appends are rejected.
    pub(super) fn close(&self, error: EngineError) -> EngineError {
        let reason = match error {
            EngineError::LogClosed(_) => error,
            error if error.is_resource_exhausted() => error,
            error => EngineError::LogClosed(error.to_string()),
        };

        let mut appender = self.appender.lock();
        self.is_closed.store(true, Ordering::Release);
        match &appender.closed {
            // Keep the first reason, unless a permanent failure replaces a temporary one.
            Some(before) if !before.is_resource_exhausted() || reason.is_resource_exhausted() => {
                before.clone()
            }
            _ => {
                let until = if reason.is_resource_exhausted() {
                    "disk space or file descriptors are available"
                } else {
                    "the node is restarted"
                };
                tracing::error!(%reason, until, "commit log closed; rejecting writes");
                appender.closed = Some(reason.clone());
                reason
            }
        }
    }
}
