//! Commit log statistics.

use crate::options::Stopwatch;

/// Statistics of the commit log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct LogStatistics {
    /// Number of segment files.
    pub segments: u64,
    /// Size of the frames in all segments, in bytes.
    pub bytes: u64,
    /// Bytes in the log buffer that have not been written to the OS yet.
    pub bytes_waiting: u64,
    /// Number of preallocated or recycled files ready to become segments.
    pub spares: u64,
    /// Number of fsyncs or synced writes. Each may cover many records.
    pub syncs: u64,
    /// Number of frames written since startup.
    pub frames: u64,
    /// Number of records written since startup. Divided by `frames`, this is the mean batch size.
    pub records: u64,
    /// Largest number of records in one frame.
    pub frame_records_max: u64,
    /// Bytes written since startup, including headers, padding and the zero-filling of spare files.
    pub bytes_written: u64,
    /// Number of records replayed at startup.
    pub records_recovered: u64,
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
