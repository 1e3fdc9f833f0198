//! State behind the commit log's locks: the buffer that appends fill, the one that is being written, the spare file
//! that is being preallocated, and the statistics.

use super::frame::{FRAME_HEADER_BYTES, PayloadWriter};
use super::recovery::LogSegment;
use super::segment::SegmentFile;
use crate::error::EngineError;
use crate::fs::AlignedBuffer;
use crate::options::Stopwatch;
use std::collections::VecDeque;

/// Buffer size at which maintenance writes the buffer out, although no commit was requested.
pub(super) const WRITE_OUT_BYTES: usize = 16 << 20;

/// Append side of the commit log: the frame (one checksummed batch of records) that is being filled.
pub(super) struct Appender {
    /// Frame buffer, starting with space reserved for the header.
    pub(super) buffer: AlignedBuffer,
    pub(super) payload: PayloadWriter,
    pub(super) records: u32,
    /// Log position of the buffer's first byte.
    pub(super) start: u64,
    /// End of the last record appended since the log was opened, or else the position at which it was opened.
    pub(super) last_record: u64,
    /// Base position of the segment that the frame will be written to.
    pub(super) base: u64,
    /// Number of the current group commit batch. Committers wait for the fsync of their batch.
    pub(super) batch: u64,
    /// Reason why appends are rejected, if the log is closed.
    pub(super) closed: Option<EngineError>,
    pub(super) lock_time: LockTime,
}

/// Write side of the log: the current segment file and the segment list.
pub(super) struct LogWriter {
    pub(super) file: SegmentFile,
    /// Segments, oldest first. The last one is being written.
    pub(super) segments: VecDeque<LogSegment>,
    pub(super) spares: Vec<u64>,
    /// Second frame buffer, swapped with the appender's on each write.
    pub(super) buffer: AlignedBuffer,
    /// Frame in `buffer` that could not be written for lack of disk space or file descriptors. Buffers are
    /// not swapped while this is set.
    pub(super) unwritten: Option<PendingLogFrame>,
    /// Checksum of the last frame, or of the segment's header. The next frame stores it, which chains the
    /// frames together.
    pub(super) chain: u64,
    /// Highest log position that the header of a frame on disk records as fsynced.
    pub(super) marked: u64,
    /// Log position of the end of the last frame that contains records.
    pub(super) records_end: u64,
    pub(super) low: u64,
    /// Number of the last group commit batch that was taken for an fsync.
    pub(super) batch: u64,
    /// Number of frames in this segment that were written and synced together. `frames_buffered` counts the
    /// rest.
    pub(super) frames_synced: u64,
    pub(super) frames_buffered: u64,
    /// Size of this segment's frames that have at least [`LONG_FRAME_BYTES`](super::segment::LONG_FRAME_BYTES).
    pub(super) long_frame_bytes: u64,
}

impl Appender {
    /// Creates an appender for a frame at position `start` in the segment that begins at `base`.
    pub(super) fn new(start: u64, base: u64) -> Appender {
        let mut buffer = AlignedBuffer::new();
        buffer.resize(FRAME_HEADER_BYTES);
        Appender {
            buffer,
            payload: PayloadWriter::new(),
            records: 0,
            start,
            last_record: start,
            base,
            batch: 0,
            closed: None,
            lock_time: LockTime::default(),
        }
    }

    pub(super) fn end(&self) -> u64 {
        self.start + self.buffer.len() as u64
    }

    pub(super) fn check(&self) -> Result<(), EngineError> {
        self.closed.as_ref().map_or(Ok(()), |reason| Err(reason.clone()))
    }
}

/// Whether to write a commit log frame that has no records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EmptyFrame {
    Skipped,
    /// Write the frame anyway, to persist the positions in its header.
    Written,
}

/// Metadata of a frame that was taken from the append buffer to be written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PendingLogFrame {
    pub(super) start: u64,
    /// Payload size in bytes, excluding the header.
    pub(super) payload: usize,
    pub(super) records: u32,
}

/// First id of preallocated spare files, chosen so that their ids never collide with segment ids.
pub(super) const PREPARED: u64 = 1 << 63;

/// State of commit log segment recycling and preallocation. It has its own lock, so appends and commits
/// continue during that work.
#[derive(Default)]
pub(super) struct Housekeeping {
    pub(super) preparing: Option<PendingSpare>,
    /// Number of the last preallocated spare file.
    pub(super) last: u64,
}

/// Spare file that is being zero-filled.
pub(super) struct PendingSpare {
    pub(super) id: u64,
    pub(super) file: SegmentFile,
    pub(super) zeros: AlignedBuffer,
}

impl Housekeeping {
    pub(super) fn new(spares: &[u64]) -> Housekeeping {
        let last = spares.iter().filter(|&&id| id >= PREPARED).max().map_or(0, |id| id - PREPARED);
        Housekeeping { preparing: None, last }
    }
}

/// Statistics of the commit log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct LogStatistics {
    /// Number of segment files.
    pub segments: u64,
    /// Size of the frames in all segments, in bytes.
    pub bytes: u64,
    /// Number of preallocated or recycled files ready to become segments.
    pub spares: u64,
    /// Number of fsyncs or synced writes. Each may cover many records.
    pub syncs: u64,
    /// Number of frames written since startup.
    pub frames: u64,
    /// Number of records written since startup. Divided by `frames`, this is the mean batch size.
    pub records: u64,
    /// Bytes written since startup, including headers, padding and the zero-filling of spare files.
    pub bytes_written: u64,
    /// Number of segments created from spare files.
    pub segments_reused: u64,
    /// Mean time for which an append has held the lock of the log buffer since startup, in nanoseconds, from a
    /// sample of the appends. 0 without a stopwatch in the options.
    pub append_lock_ns: u64,
    /// Whether commits use direct I/O, bypassing the page cache.
    pub direct: bool,
}

/// One in this many appends is timed.
const SAMPLE_INTERVAL: u64 = 1024;
/// Longest sample in nanoseconds that counts. In a longer one, the thread was probably not running.
const SAMPLE_NS_MAX: u64 = 100_000;

/// Sampled measurement of how long appends hold the lock of the log's buffer, under which it is kept. That is the
/// one exclusive lock that every write takes, so this time bounds the write rate of a node.
#[derive(Default)]
pub(super) struct LockTime {
    appends: u64,
    samples: u64,
    total_ns: u64,
}

impl LockTime {
    /// Runs the part of an append that needs the lock, and times it if it is sampled.
    #[inline]
    pub(super) fn measure(&mut self, stopwatch: Option<Stopwatch>, append: impl FnOnce()) {
        self.appends += 1;
        let Some(now) = stopwatch.filter(|_| self.appends.is_multiple_of(SAMPLE_INTERVAL)) else {
            return append();
        };
        // Reading the clock takes about as long as an append, so that time is measured too, and subtracted.
        let (before, started) = (now(), now());
        append();
        let took = now().saturating_sub(started);
        if took <= SAMPLE_NS_MAX {
            self.samples += 1;
            self.total_ns += took.saturating_sub(started.saturating_sub(before));
        }
    }

    /// Returns the mean time of an append in nanoseconds; 0 before the first sample.
    pub(super) fn mean_ns(&self) -> u64 {
        self.total_ns / self.samples.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn mean_excludes_the_time_to_read_the_clock() {
        static NOW: AtomicU64 = AtomicU64::new(0);
        let stopwatch: Stopwatch = || NOW.fetch_add(20, Ordering::Relaxed);
        let mut time = LockTime::default();
        for _ in 0..3 * SAMPLE_INTERVAL {
            time.measure(Some(stopwatch), || _ = NOW.fetch_add(35, Ordering::Relaxed));
        }
        assert_eq!((time.samples, time.mean_ns()), (3, 35));
    }
}
