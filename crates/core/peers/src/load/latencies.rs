//! Request latency histogram with fixed buckets.

use std::time::Duration;

/// Upper bounds of the buckets, in microseconds: 50 us to 25 s in steps of 1, 2.5 and 5.
pub const BOUNDS_US: [u64; 18] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000, 25_000_000,
];
/// Number of buckets with an upper bound. One extra bucket counts everything slower.
pub const BOUNDED: usize = BOUNDS_US.len();

/// Converts a bound to seconds. One division gives the nearest `f64`, which prints as the exact decimal.
pub fn seconds(bound_us: u64) -> f64 {
    bound_us as f64 / 1e6
}

/// Histogram of request latencies over the buckets in [`BOUNDS_US`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LatencyBuckets([u64; BOUNDED + 1]);

impl LatencyBuckets {
    /// Records a latency `times` times.
    pub fn add(&mut self, took: Duration, times: u64) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.0[BOUNDS_US.partition_point(|bound| *bound < micros)] += times;
    }

    /// Adds the counts of another histogram.
    pub fn join(&mut self, other: &LatencyBuckets) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0) {
            *mine += theirs;
        }
    }

    /// Returns the counts added since `earlier`, a previous state of this histogram.
    pub fn since(mut self, earlier: &LatencyBuckets) -> LatencyBuckets {
        for (now, then) in self.0.iter_mut().zip(earlier.0) {
            *now = now.saturating_sub(then);
        }
        self
    }

    /// Returns the number of samples in each bucket.
    pub fn counts(&self) -> [u64; BOUNDED + 1] {
        self.0
    }

    /// Returns the total number of samples.
    pub fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Returns a latency quantile in microseconds, interpolated linearly within its bucket, or `None` if the
    /// histogram is empty. A `share` of 0 gives the lower bound of the first non-empty bucket, and 1 the
    /// upper bound of the last.
    #[expect(clippy::cast_possible_truncation, reason = "drops the fraction")]
    pub fn quantile_us(&self, share: f64) -> Option<u64> {
        let wanted = self.count() as f64 * share;
        let mut before = 0;
        let mut end = None;
        for (bucket, count) in self.0.iter().copied().enumerate().filter(|(_, count)| *count > 0) {
            let lower = bucket.checked_sub(1).map_or(0, |below| BOUNDS_US[below]);
            // The overflow bucket has no upper bound; assume twice its lower bound.
            let upper = BOUNDS_US.get(bucket).copied().unwrap_or(2 * lower);
            end = Some(upper);
            if (before + count) as f64 >= wanted {
                let part = (wanted - before as f64) / count as f64;
                return Some(lower + ((upper - lower) as f64 * part) as u64);
            }
            before += count;
        }
        end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_within_their_bucket() {
        let mut latencies = LatencyBuckets::default();
        assert_eq!(latencies.quantile_us(0.5), None);
        for (us, times) in [(0, 1), (50, 49), (51, 0), (150, 40), (30_000, 9), (100_000_000, 1)] {
            latencies.add(Duration::from_micros(us), times);
        }
        assert_eq!(latencies.count(), 100);
        for (share, expected) in
            [(0.0, 0), (0.5, 50), (0.7, 175), (0.9, 250), (0.99, 50_000), (1.0, 50_000_000)]
        {
            assert_eq!(latencies.quantile_us(share), Some(expected), "{share}");
        }
        let later = {
            let mut later = latencies;
            later.add(Duration::from_micros(60), 2);
            later
        };
        assert_eq!(later.since(&latencies).quantile_us(1.0), Some(100));
    }
}
