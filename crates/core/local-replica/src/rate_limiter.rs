//! Compaction throttle: a token bucket whose rate adapts to the node's foreground load.
//!
//! It performs no I/O: the caller supplies the time and the load, and gets back a delay.

use dunlin_types::{MonoTime, TokenBucket};
use std::time::Duration;

/// Maximum time that a throttled compaction sleeps before the node's load is checked again.
const DELAY_MAX: Duration = Duration::from_millis(250);
/// Burst allowance after an idle period, expressed as time at the current rate.
const BURST: Duration = Duration::from_millis(250);
/// Number of requests waiting for an fsync at which the node counts as busy; more than a disk's usual batch.
const WAITING_BUSY: usize = 256;
/// Average fsync duration at which the disk counts as contended, most likely by compaction itself.
const SYNC_BUSY: Duration = Duration::from_millis(5);

/// Foreground load and compaction backlog, from which the compaction rate is derived.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct StoreLoad {
    /// Number of writes and reads waiting for a commit log fsync.
    pub(super) waiting: usize,
    /// Moving average of recent fsync durations.
    pub(super) sync: Duration,
    /// Highest level 0 SSTable count of any table, as a percentage of the limit at which writes are rejected.
    pub(super) level0_percent: u64,
    /// Whether writes are waiting for flushes or compactions.
    pub(super) delays_writes: bool,
}

impl StoreLoad {
    /// Returns the compaction rate for this load as a percentage of the configured rate, or `None` for
    /// unlimited.
    fn percent(&self) -> Option<u64> {
        // A backlog slows writes down more than compaction does, so it takes priority.
        match self.level0_percent {
            75.. => return None,
            50.. if self.delays_writes => return None,
            50.. => return Some(200),
            _ => {}
        }
        let waits = self.waiting >= WAITING_BUSY;
        let slow = self.sync >= SYNC_BUSY;
        Some(match (waits, slow) {
            (true, true) => 25,
            (true, false) | (false, true) => 50,
            (false, false) => 100,
        })
    }
}

/// Adaptive token bucket that limits compaction writes, shared by all compaction threads.
#[derive(Debug)]
pub(super) struct CompactionRateLimiter {
    /// Configured rate in bytes per second; 0 means unlimited.
    pub(super) rate: u64,
    bucket: TokenBucket,
}

impl CompactionRateLimiter {
    pub(super) fn new(rate: u64) -> CompactionRateLimiter {
        CompactionRateLimiter { rate, bucket: TokenBucket::new(BURST) }
    }

    /// Deducts `bytes` written by compaction up to `now` from the token bucket, which may delay later
    /// compaction steps.
    pub(super) fn charge(&mut self, now: MonoTime, bytes: u64, load: &StoreLoad) {
        let Some(percent) = load.percent().filter(|_| self.rate > 0) else { return };
        let rate = u128::from(self.rate) * u128::from(percent) / 100;
        let cost = u128::from(bytes) * 1_000_000_000 / rate.max(1);
        self.bucket.charge(now, Duration::from_nanos(u64::try_from(cost).unwrap_or(u64::MAX)));
    }

    /// Returns the delay before the next compaction step, capped at [`DELAY_MAX`]. Call again after waiting,
    /// since the load may have changed.
    pub(super) fn delay(&mut self, now: MonoTime, load: &StoreLoad) -> Duration {
        if self.rate == 0 || load.percent().is_none() {
            self.bucket.reset(now);
        }
        self.bucket.delay(now).min(DELAY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const IDLE: StoreLoad =
        StoreLoad { waiting: 0, sync: Duration::ZERO, level0_percent: 0, delays_writes: false };

    #[test]
    fn rate_adapts_to_load() {
        let slow = Duration::from_millis(20);
        for (waiting, sync, level0_percent, expected) in [
            (0, Duration::ZERO, 0, Some(100)),
            (255, Duration::from_millis(4), 49, Some(100)),
            (256, Duration::ZERO, 0, Some(50)),
            (0, slow, 0, Some(50)),
            (5_000, slow, 49, Some(25)),
            (5_000, slow, 50, Some(200)),
            (0, Duration::ZERO, 74, Some(200)),
            (5_000, slow, 75, None),
            (0, Duration::ZERO, 100, None),
        ] {
            let load = StoreLoad { waiting, sync, level0_percent, ..IDLE };
            assert_eq!(load.percent(), expected, "{load:?}");
        }
    }

    /// Simulates ten seconds of 4 MiB compaction steps that each take `step`, and returns the throughput in
    /// MiB/s.
    fn speed(rate: u64, step: Duration, load: StoreLoad) -> u64 {
        let mut limiter = CompactionRateLimiter::new(rate);
        let mut now = MonoTime(1_000_000_000_000);
        let end = now.after(Duration::from_secs(10));
        let mut bytes = 0;
        while now < end {
            now = now.after(step);
            bytes += 4 * MIB;
            limiter.charge(now, 4 * MIB, &load);
            while let delay @ 1.. = limiter.delay(now, &load).as_nanos() as u64 {
                now = now.after(Duration::from_nanos(delay));
            }
        }
        bytes / MIB / 10
    }

    #[test]
    fn throughput_matches_the_rate() {
        let quick = Duration::from_millis(5);
        let near = |found: u64, expected: u64| found.abs_diff(expected) <= expected / 10;
        for (rate, load, expected) in [
            (64 * MIB, IDLE, 64),
            (8 * MIB, IDLE, 8),
            (MIB, IDLE, 1),
            (64 * MIB, StoreLoad { waiting: 1_000, ..IDLE }, 32),
            (64 * MIB, StoreLoad { level0_percent: 60, ..IDLE }, 128),
            (64 * MIB, StoreLoad { level0_percent: 90, ..IDLE }, 800),
            (64 * MIB, StoreLoad { level0_percent: 60, delays_writes: true, ..IDLE }, 800),
            (64 * MIB, StoreLoad { delays_writes: true, ..IDLE }, 64),
            (0, IDLE, 800),
        ] {
            let found = speed(rate, quick, load);
            assert!(near(found, expected), "{rate} {load:?}: {found}");
        }
        let slower_than_the_rate = speed(64 * MIB, Duration::from_millis(100), IDLE);
        assert!(near(slower_than_the_rate, 40), "{slower_than_the_rate}");
    }

    #[test]
    fn burst_is_not_delayed_and_backlog_cancels_the_delay() {
        let now = MonoTime(0).after(Duration::from_secs(60));
        let mut limiter = CompactionRateLimiter::new(MIB);
        limiter.charge(now, MIB / 8, &IDLE);
        assert_eq!(limiter.delay(now, &IDLE), Duration::ZERO);
        limiter.charge(now, u64::MAX, &IDLE);
        assert_eq!(limiter.delay(now, &IDLE), DELAY_MAX);
        let urgent = StoreLoad { level0_percent: 80, ..IDLE };
        assert_eq!(limiter.delay(now, &urgent), Duration::ZERO);
        assert_eq!(limiter.delay(now, &IDLE), Duration::ZERO);
    }
}
