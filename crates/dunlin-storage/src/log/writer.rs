//! The two sides of the log's buffers: appends fill one while a writer takes the other to the file.

use super::frame::{self, FRAME_HEADER_BYTES, FrameHeader, PayloadWriter};
use super::recovery::Segment;
use super::segment::{self, SegmentFile, SegmentHeader};
use super::statistics::Counters;
use super::{BUFFER_BYTES_MAX, Log, LogOptions};
use crate::error::EngineError;
use crate::fs::AlignedBuffer;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;

/// Where a file that is not prepared grows under synced writes, it grows by so much, so that most of them
/// find written space.
const GROWTH_BYTES_MAX: u64 = 1 << 20;

/// The frame being filled.
pub(super) struct Appender {
    /// Starts with room for the header.
    pub(super) buffer: AlignedBuffer,
    pub(super) payload: PayloadWriter,
    pub(super) records: u32,
    /// Position of the buffer's first byte.
    pub(super) start: u64,
    /// Base of the segment that the frame will go to.
    pub(super) base: u64,
    /// Number of the batch: those who wait for a sync wait for that of their batch.
    pub(super) batch: u64,
    /// Why no appends are taken.
    pub(super) closed: Option<EngineError>,
}

/// The file being written.
pub(super) struct Writer {
    pub(super) file: SegmentFile,
    /// Oldest first; the last one is being written.
    pub(super) segments: VecDeque<Segment>,
    pub(super) spares: Vec<u64>,
    /// Kept for the next swap.
    pub(super) buffer: AlignedBuffer,
    /// The frame in `buffer`, while there is no room to write it. Nothing is swapped meanwhile.
    pub(super) stranded: Option<Taken>,
    /// Checksum of the last frame, or of the segment's header.
    pub(super) chain: u64,
    /// The highest position that a frame on disk says was synced.
    pub(super) marked: u64,
    /// End of the last frame with records.
    pub(super) records_end: u64,
    pub(super) low: u64,
    /// Number of the last batch taken to be synced.
    pub(super) batch: u64,
    /// Frames of this segment that were written and synced in one go, and the others.
    pub(super) frames_synced: u64,
    pub(super) frames_buffered: u64,
}

/// How far a frame has to get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reach {
    /// Handed to the operating system.
    Written,
    /// Safe from a crash.
    Durable,
}

impl Appender {
    /// For a frame at `start` of the segment at `base`.
    pub(super) fn new(start: u64, base: u64) -> Appender {
        let mut buffer = AlignedBuffer::new();
        buffer.resize(FRAME_HEADER_BYTES);
        Appender { buffer, payload: PayloadWriter::new(), records: 0, start, base, batch: 0, closed: None }
    }

    pub(super) fn end(&self) -> u64 {
        self.start + self.buffer.len() as u64
    }

    pub(super) fn check(&self) -> Result<(), EngineError> {
        self.closed.as_ref().map_or(Ok(()), |reason| Err(reason.clone()))
    }
}

impl LogOptions {
    /// Length to which files are written before they become segments: the last frame of a segment may stand
    /// over its end.
    pub(super) fn file_bytes(&self) -> u64 {
        (self.segment_bytes + self.segment_bytes / 64).next_multiple_of(self.block_bytes)
    }

    fn growth_bytes(&self) -> u64 {
        (self.segment_bytes / 64).clamp(self.block_bytes, GROWTH_BYTES_MAX).next_multiple_of(self.block_bytes)
    }
}

/// What becomes of a frame without records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Empty {
    Skipped,
    /// For what its header says.
    Written,
}

impl Log {
    /// Writes the buffer as a frame. Everything written before is as safe
    /// as `reach` says when this returns.
    pub(super) fn write_buffer(
        &self,
        writer: &mut Writer,
        empty: Empty,
        reach: Reach,
    ) -> Result<(), EngineError> {
        if let Some(frame) = self.take_buffer(writer, empty, reach)? {
            let end = writer.segments.back().map_or(0, |s| s.end);
            if frame.start == end {
                self.write_frame(writer, frame, reach)?;
            } else {
                self.begin_segment(writer, frame, reach)?;
            }
        }
        if reach == Reach::Durable && writer.file.unsynced { self.sync(writer) } else { Ok(()) }
    }

    /// Takes the appenders' buffer and gives them the other one.
    fn take_buffer(
        &self,
        writer: &mut Writer,
        empty: Empty,
        reach: Reach,
    ) -> Result<Option<Taken>, EngineError> {
        let mut appender = self.appender.lock();
        appender.check()?;
        if reach == Reach::Durable {
            writer.batch = appender.batch;
            appender.batch += 1;
        }
        if appender.records == 0 && empty == Empty::Skipped {
            return Ok(None);
        }
        let payload = appender.buffer.len() - FRAME_HEADER_BYTES;
        let taken = Taken { start: appender.start, payload, records: appender.records };
        std::mem::swap(&mut appender.buffer, &mut writer.buffer);
        appender.buffer.clear();
        if appender.buffer.capacity() > 2 * BUFFER_BYTES_MAX {
            appender.buffer = AlignedBuffer::new();
        }
        appender.buffer.resize(FRAME_HEADER_BYTES);
        appender.payload = PayloadWriter::new();
        appender.records = 0;
        appender.start = taken.start + frame::frame_bytes(payload, self.options.block_bytes);
        if appender.start - appender.base >= self.options.segment_bytes {
            appender.base = appender.start;
            appender.start += self.options.block_bytes;
        }
        Ok(Some(taken))
    }

    fn write_frame(&self, writer: &mut Writer, frame: Taken, reach: Reach) -> Result<(), EngineError> {
        let Some(segment) = writer.segments.back().copied() else { return Ok(()) };
        let synced = self.durable().0;
        let header = frame.header(segment.id, writer.chain, synced, writer.low);
        let chain = frame::seal(&mut writer.buffer, frame.payload, &header);
        let bytes = frame::frame_bytes(frame.payload, self.options.block_bytes);
        let offset = frame.start - segment.base;
        // Zeros behind the frame: padding, and in a file that grows room for the next frames.
        let grown = (offset + bytes).next_multiple_of(self.options.growth_bytes());
        let grows = reach == Reach::Durable
            && offset + bytes > writer.file.length
            && grown <= self.options.file_bytes();
        let written = if grows { grown - offset } else { bytes };
        writer.buffer.resize(written as usize);
        let one_go = reach == Reach::Durable && !writer.file.unsynced;
        let result = match one_go {
            true => writer.file.write_synced(offset, &writer.buffer),
            false => writer.file.write(offset, &writer.buffer),
        };
        if let Err(e) = result {
            let error = EngineError::io(format!("write {}", segment::path(segment.id)), &e);
            if !error.is_shortage() {
                return Err(self.close(error));
            }
            // A prepared file has its room already, and without the zeros the frame may fit. What stands before it
            // is durable, or waits for its first sync; nothing is written again where a write has failed.
            writer.file.unsynced = !one_go;
            tracing::warn!(%error, "the commit log goes on in another file");
            return self.begin_segment(writer, frame, reach);
        }
        writer.chain = chain;
        self.note_frame(writer, &frame, synced, written, one_go);
        if one_go {
            self.durable.store(frame.start + bytes, Ordering::Release);
        }
        Ok(())
    }

    /// Starts the next segment with a frame; all of it is durable when this returns. Without room for it no more
    /// appends are taken, and the frame waits in the buffer for [`Log::resume`].
    fn begin_segment(&self, writer: &mut Writer, frame: Taken, reach: Reach) -> Result<(), EngineError> {
        self.sync(writer)?;
        let (id, previous_end) = writer.segments.back().map_or((1, 0), |s| (s.id + 1, s.end));
        let block_bytes = self.options.block_bytes;
        // Positions were given to the records already: the header stands before them, be it over the last block of
        // the segment before, whose frames end where this says.
        let base = frame.start - block_bytes;
        let (low, synced) = (writer.low, self.durable().0);
        let mut blocks = AlignedBuffer::new();
        let segment = SegmentHeader { id, base, previous_end, low, block_bytes };
        let previous = segment.encode(&mut blocks);
        blocks.extend_from_slice(&writer.buffer[..FRAME_HEADER_BYTES + frame.payload]);
        blocks.resize(blocks.len().next_multiple_of(block_bytes as usize));
        let header = frame.header(id, previous, synced, low);
        let chain = frame::seal(&mut blocks[block_bytes as usize..], frame.payload, &header);
        let spare = writer.spares.pop();
        let file = segment::create(&*self.fs, &segment, &blocks, spare).map_err(|error| {
            writer.stranded = error.is_shortage().then_some(frame);
            self.close(error)
        })?;
        let end = base + blocks.len() as u64;
        writer.segments.push_back(Segment { id, base, end, length: file.length });
        writer.file = file;
        writer.chain = chain;
        (writer.frames_synced, writer.frames_buffered) = (0, 0);
        Counters::add(&self.counters.segments_reused, u64::from(spare.is_some()));
        self.note_frame(writer, &frame, synced, blocks.len() as u64, reach == Reach::Durable);
        self.durable.store(end, Ordering::Release);
        Ok(())
    }

    /// A frame is in the file, and was synced with it or not.
    fn note_frame(&self, writer: &mut Writer, frame: &Taken, synced: u64, written: u64, in_one_go: bool) {
        let end = frame.start + frame::frame_bytes(frame.payload, self.options.block_bytes);
        if let Some(segment) = writer.segments.back_mut() {
            segment.end = end;
            segment.length = writer.file.length;
        }
        // Recovery holds the same of the frames that it reads.
        assert!(
            synced <= frame.start && self.written().0 <= frame.start,
            "a frame lies behind all that was written"
        );
        writer.marked = synced;
        if frame.records > 0 {
            writer.records_end = end;
        }
        self.written.store(end, Ordering::Release);
        *(if in_one_go { &mut writer.frames_synced } else { &mut writer.frames_buffered }) += 1;
        Counters::add(&self.counters.syncs, u64::from(in_one_go));
        Counters::add(&self.counters.frames, 1);
        Counters::add(&self.counters.records, u64::from(frame.records));
        Counters::add(&self.counters.bytes_written, written);
        self.counters.frame_records_max.fetch_max(u64::from(frame.records), Ordering::Relaxed);
        self.count_segments(writer);
    }

    /// Takes appends again after the log was closed for want of room or of descriptors, if these are there now: what
    /// was taken before goes first. True if it did. A log that was closed for another reason stays closed.
    pub(crate) fn resume(&self) -> Result<bool, EngineError> {
        let lacks = |closed: &Option<EngineError>| closed.as_ref().is_some_and(EngineError::is_shortage);
        let closed = self.failure();
        if !lacks(&closed) {
            return Ok(false);
        }
        let mut writer = self.writer.lock();
        // Room for one frame would soon be none again.
        if let Some(EngineError::DiskFull(_)) = closed
            && self.fs.space().is_ok_and(|space| space.free_bytes < 2 * self.options.growth_bytes())
        {
            return Ok(false);
        }
        if let Some(frame) = writer.stranded.take() {
            match self.begin_segment(&mut writer, frame, Reach::Durable) {
                Err(error) if error.is_shortage() => return Ok(false),
                result => result?,
            }
        }
        {
            let mut appender = self.appender.lock();
            if !lacks(&appender.closed) {
                return Ok(false);
            }
            appender.closed = None;
            self.is_closed.store(false, Ordering::Release);
        }
        tracing::info!("the commit log takes writes again");
        // Those who appended the rest have been told that it failed, and do not ask for it any more.
        self.write_buffer(&mut writer, Empty::Skipped, Reach::Durable)?;
        Ok(true)
    }

    /// Syncs what was written without it.
    fn sync(&self, writer: &mut Writer) -> Result<(), EngineError> {
        if !writer.file.unsynced {
            return Ok(());
        }
        if let Err(e) = writer.file.sync() {
            let id = writer.segments.back().map_or(0, |s| s.id);
            // Whatever the reason: what was written is in an unknown state.
            let reason = format!("syncing {} failed: {e}", segment::path(id));
            return Err(self.close(EngineError::LogClosed(reason)));
        }
        Counters::add(&self.counters.syncs, 1);
        self.durable.store(self.written().0, Ordering::Release);
        Ok(())
    }

    pub(super) fn count_segments(&self, writer: &Writer) {
        Counters::set(&self.counters.segments, writer.segments.len() as u64);
        Counters::set(&self.counters.bytes, writer.segments.iter().map(|s| s.end - s.base).sum());
        Counters::set(&self.counters.spares, writer.spares.len() as u64);
    }

    /// Takes no more appends, under the lock that they take, so that none slips through: after a shortage until
    /// [`Log::resume`], else for ever. Returns what they are refused with.
    pub(super) fn close(&self, error: EngineError) -> EngineError {
        let reason = match error {
            EngineError::LogClosed(_) => error,
            error if error.is_shortage() => error,
            error => EngineError::LogClosed(error.to_string()),
        };
        let mut appender = self.appender.lock();
        self.is_closed.store(true, Ordering::Release);
        match &appender.closed {
            Some(before) if !before.is_shortage() || reason.is_shortage() => before.clone(),
            _ => {
                let until =
                    if reason.is_shortage() { "that has changed" } else { "the node is started again" };
                tracing::error!(%reason, until, "no more writes are taken");
                appender.closed = Some(reason.clone());
                reason
            }
        }
    }
}

/// What was taken from the appenders, besides the bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Taken {
    start: u64,
    /// Bytes behind the header.
    payload: usize,
    records: u32,
}

impl Taken {
    fn header(&self, segment: u64, previous: u64, synced: u64, low: u64) -> FrameHeader {
        FrameHeader { segment, position: self.start, previous, synced, low, records: self.records }
    }
}
