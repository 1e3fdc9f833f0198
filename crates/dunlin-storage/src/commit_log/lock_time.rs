//! Sampled measurement of how long appends hold the lock of the commit log's buffer. It is the one exclusive
//! lock that every write takes, so this time bounds the write rate of a node.

use crate::options::Stopwatch;

/// One in this many appends is timed.
const SAMPLE_INTERVAL: u64 = 1024;
/// Longest sample in nanoseconds that counts. In a longer one, the thread was probably not running.
const SAMPLE_NS_MAX: u64 = 100_000;

/// Times of the sampled appends. Kept under the lock that it measures.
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
