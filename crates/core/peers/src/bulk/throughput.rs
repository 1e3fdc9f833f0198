//! The measured throughput of background work, which gives the size of its messages and its time left. Free of I/O.

use std::time::Duration;

/// Initial and minimum size of a batch, in bytes.
const BATCH_BYTES_INITIAL: u64 = 64 << 10;
const BATCH_BYTES_MIN: u64 = 16 << 10;
/// Maximum size of a batch, in bytes. Most kinds of message have a lower limit of their own.
const BATCH_BYTES_MAX: u64 = 4 << 20;
/// Time that a batch should take.
const BATCH_TIME: Duration = Duration::from_secs(2);
/// Time from which a batch is too large. It is far above [`BATCH_TIME`], because a slow fsync takes as long for a
/// smaller batch.
const BATCH_TIME_MAX: Duration = Duration::from_secs(15);
/// Time over which the rate is averaged, unless [`AVERAGED_BATCHES`] take longer.
const AVERAGED_TIME: Duration = Duration::from_secs(10);
const AVERAGED_BATCHES: u32 = 3;

/// Throughput of a sequence of batches, whether a link, a disk or a throttle limits it.
#[derive(Clone, Copy, Debug)]
pub struct Throughput {
    batch_bytes: u64,
    /// Size and duration of the recent batches.
    bytes: u64,
    time: Duration,
    /// Duration of the latest batch.
    latest: Duration,
}

impl Default for Throughput {
    fn default() -> Throughput {
        Throughput {
            batch_bytes: BATCH_BYTES_INITIAL,
            bytes: 0,
            time: Duration::ZERO,
            latest: Duration::ZERO,
        }
    }
}

/// Returns the bytes that pass in `period` if `bytes` pass in `took`.
fn scale(bytes: u64, took: Duration, period: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * period.as_micros() / took.as_micros().max(1)).unwrap_or(u64::MAX)
}

impl Throughput {
    /// Returns the size for the next batch, in bytes. A larger record is sent alone.
    pub fn batch_bytes(&self) -> u64 {
        self.batch_bytes
    }

    /// Records a completed batch.
    pub fn record(&mut self, bytes: u64, took: Duration) {
        let fitting = scale(bytes, took, BATCH_TIME);
        if took > BATCH_TIME_MAX {
            self.resize(fitting.min(self.batch_bytes));
        } else if took < BATCH_TIME_MAX / 3 {
            // A small message shows only that the link carries at least as much.
            self.resize(fitting.max(bytes.saturating_mul(2)).max(self.batch_bytes));
        }

        let kept = self.time.min(AVERAGED_TIME.max(took * AVERAGED_BATCHES));
        self.bytes = scale(self.bytes, self.time, kept).saturating_add(bytes);
        self.time = kept + took;
        self.latest = took;
    }

    /// Records a failed batch. A smaller one may pass before the connection breaks again.
    pub fn record_failure(&mut self) {
        self.resize(self.batch_bytes / 4);
    }

    fn resize(&mut self, bytes: u64) {
        self.batch_bytes = bytes.clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX);
    }

    /// Returns the recent rate in bytes per second; zero before the first batch.
    pub fn rate(&self) -> u64 {
        scale(self.bytes, self.time, Duration::from_secs(1))
    }

    /// Returns the time that `bytes` still need if the latest batch ended `waited` ago. Returns `None` if nothing was
    /// measured, or if the next batch is so late that the rate no longer holds.
    pub fn time_left(&self, bytes: u64, waited: Duration) -> Option<Duration> {
        let needed = Duration::from_millis(bytes.saturating_mul(1000).checked_div(self.rate())?);
        let expected = self.latest.max(BATCH_TIME);
        (waited <= expected * AVERAGED_BATCHES).then(|| needed.saturating_sub(waited.min(self.latest)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Records batches that pass at `rate` and then wait for `latency`. Returns the duration of the last.
    fn run(throughput: &mut Throughput, batches: u32, rate: u64, latency: Duration) -> Duration {
        for _ in 0..batches {
            let bytes = throughput.batch_bytes();
            throughput.record(bytes, latency + Duration::from_secs_f64(bytes as f64 / rate as f64));
        }
        throughput.latest
    }

    #[test]
    fn batches_follow_the_link() {
        let mut throughput = Throughput::default();
        for rate in [2_000, 20_000, 200_000] {
            run(&mut throughput, 1, 100 << 20, Duration::ZERO);
            assert_eq!(throughput.batch_bytes(), BATCH_BYTES_MAX);
            for batches in [2, 20] {
                let took = run(&mut throughput, batches, rate, SECOND / 20);
                assert!((SECOND..BATCH_TIME_MAX).contains(&took), "{took:?} at {rate}");
            }
            assert!(throughput.rate().abs_diff(rate) < rate / 10, "{throughput:?} at {rate}");
        }
    }

    #[test]
    fn slow_fsync_gets_large_batches_and_failures_get_small_ones() {
        let mut throughput = Throughput::default();
        run(&mut throughput, 6, 100 << 20, 4 * SECOND);
        assert_eq!(throughput.batch_bytes(), BATCH_BYTES_MAX);
        for _ in 0..5 {
            throughput.record_failure();
        }
        assert_eq!(throughput.batch_bytes(), BATCH_BYTES_MIN);
    }

    #[test]
    fn time_left_is_known_only_while_batches_complete() {
        let mut throughput = Throughput::default();
        assert_eq!(throughput.time_left(5000, Duration::ZERO), None);
        throughput.record(900, SECOND);
        throughput.record(100, 9 * SECOND);
        assert_eq!(throughput.time_left(5000, 4 * SECOND), Some(46 * SECOND));
        assert_eq!(throughput.time_left(5000, 60 * SECOND), None);
    }
}
