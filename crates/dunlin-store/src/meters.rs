//! Commit log metrics of the store.

use dunlin_replication::load::latencies::{BOUNDS_US, seconds};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Smoothing factor of the moving average: the newest sample has weight `1 / SMOOTHING`.
const SMOOTHING: u64 = 16;

/// Commit log histograms, shared with the `/metrics` endpoint.
#[derive(Clone)]
pub struct Meters {
    /// Duration of each commit, in seconds.
    pub sync_seconds: Histogram,
    /// Number of waiting writes and reads of one worker completed by each commit.
    pub batch: Histogram,
}

impl Default for Meters {
    fn default() -> Meters {
        Meters {
            // Extra small buckets: a disk with a write cache can fsync faster than any request completes.
            sync_seconds: Histogram::new([10, 25].into_iter().chain(BOUNDS_US).map(seconds)),
            batch: Histogram::new(exponential_buckets(1.0, 2.0, 16)),
        }
    }
}

/// A moving average of durations.
#[derive(Debug, Default)]
pub(super) struct Average(AtomicU64);

impl Average {
    /// Adds a sample. Must not be called from several threads at once.
    pub(super) fn record(&self, took: Duration) {
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX / SMOOTHING);
        let old = self.0.load(Ordering::Relaxed);
        self.0.store(old - old / SMOOTHING + took / SMOOTHING, Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moving_average_converges_to_recent_samples() {
        let average = Average::default();
        (0..100).for_each(|_| average.record(Duration::from_millis(8)));
        let high = average.get();
        assert!(high > Duration::from_millis(7) && high <= Duration::from_millis(8), "{high:?}");
        (0..100).for_each(|_| average.record(Duration::ZERO));
        assert!(average.get() < Duration::from_micros(100), "{:?}", average.get());
    }
}
