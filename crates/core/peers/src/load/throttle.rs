//! Adaptive throttle for repair and streaming: finds the highest rate at which client tail latency stays
//! about where it is without background work. I/O-free; the caller supplies the time.
//!
//! After each window, the rate changes in proportion to the difference between the share of slow requests and
//! [`SLOW_SHARE`] (an integral controller). It therefore settles where the 99th percentile of latency is
//! [`SLOW_FACTOR`] times its baseline, however the slow requests are spread over time. Work is charged after it
//! is done, as a pause. Concurrent transfers share one token bucket, and thus one rate.

use crate::view::speculative_retry::Quantile;
use dunlin_types::{MonoTime, TokenBucket};
use std::time::Duration;

/// Initial rate in bytes per second (Cassandra's default for streaming), and the minimum rate of a node without a
/// baseline.
const RATE_INITIAL: u64 = 24 << 20;
/// Minimum rate in bytes per second, so that transfers finish.
const RATE_MIN: u64 = 4 << 20;
const RATE_MAX: u64 = 1 << 30;
/// Size of one chunk of work while clients are active. It does not grow with the rate, because requests wait
/// while a worker hashes, encodes or applies a chunk, and share an fsync with it.
const CHUNK_BYTES: usize = 32 << 10;
/// Minimum pause, matching the timer resolution. A shorter pause is carried over to the next one.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Time for which clients count as active after the last response.
const ACTIVE_FOR: Duration = Duration::from_secs(1);
/// Time after the last background work from which latencies give the baseline. In shorter gaps of a topology change, requests
/// are still slowed down by the work of other nodes.
const BASELINE_AFTER: Duration = Duration::from_secs(10);
/// Length of the window over which request latencies are evaluated.
const WINDOW: Duration = Duration::from_millis(100);
/// Multiple of the baseline 99th percentile above which a request is slow. It must also exceed [`SLOW_MIN`],
/// which allows for scheduler delays.
const SLOW_FACTOR: u32 = 2;
const SLOW_MIN: Duration = Duration::from_millis(3);
/// Share of slow requests at which the rate stays the same.
const SLOW_SHARE: f64 = 0.01;
/// Relative change of the rate per window and unit of that share: 5 % up after a window without slow requests.
const GAIN: f64 = 5.0;
/// Length of the period after which the baseline is reviewed.
const REVIEW_EVERY: Duration = Duration::from_secs(20);
/// Time near the minimum rate, within that period, from which the baseline is too low. Slow requests then have another
/// cause, such as more clients or recurring flushes, which must not slow down a transfer until it ends.
const NEAR_MINIMUM_MAX: Duration = Duration::from_secs(8);
/// Time after which a node without a baseline takes its latency at the initial rate as one. A joining node has never
/// served requests without streaming.
const FIRST_BASELINE_AFTER: Duration = Duration::from_secs(2);

/// Rate limiter for repair and streaming that adapts to client latency.
pub(crate) struct BackgroundThrottle {
    rate: u64,
    bucket: TokenBucket,
    /// End time of the most recent pause.
    paused_until: Option<MonoTime>,
    /// End of the last window that had a pause, or more work than the minimum rate allows.
    worked_at: Option<MonoTime>,
    /// Completion time of the most recent client request.
    last_request: Option<MonoTime>,
    /// Running estimate of the 99th percentile of request latency.
    tail: Quantile,
    /// The 99th percentile without background work; `None` until it has been measured.
    baseline: Option<Duration>,
    /// The highest 99th percentile that other causes have recently produced. Unlike the baseline, it outlasts quiet moments.
    tolerated: Duration,
    period: ReviewPeriod,
    window: ThrottleWindow,
}

#[derive(Default)]
struct ThrottleWindow {
    began: MonoTime,
    requests: u32,
    slow: u32,
    /// Bytes of background work.
    bytes: u64,
}

#[derive(Default)]
struct ReviewPeriod {
    began: MonoTime,
    /// Time for which the rate was near its minimum, and the highest 99th percentile in that time.
    near_minimum: Duration,
    tail_max: Duration,
}

impl ReviewPeriod {
    fn new(began: MonoTime) -> ReviewPeriod {
        ReviewPeriod { began, ..ReviewPeriod::default() }
    }
}

impl Default for BackgroundThrottle {
    fn default() -> BackgroundThrottle {
        BackgroundThrottle {
            rate: RATE_INITIAL,
            // Pauses end up to one timer tick late, which must not lower the rate.
            bucket: TokenBucket::new(PAUSE_MIN),
            paused_until: None,
            worked_at: None,
            last_request: None,
            tail: Quantile::new(0.99),
            baseline: None,
            tolerated: Duration::ZERO,
            period: ReviewPeriod::default(),
            window: ThrottleWindow::default(),
        }
    }
}

impl BackgroundThrottle {
    /// Records the latency of client requests that have just completed together.
    pub fn observe(&mut self, now: MonoTime, took: Duration, requests: u32) {
        if !is_recent(self.last_request.replace(now), now) {
            self.window = ThrottleWindow { began: now, ..ThrottleWindow::default() };
            if self.baseline.is_none() {
                self.period = ReviewPeriod::new(now);
            }
        }
        self.tail.observe(took);
        self.window.requests += requests;
        if took > self.slow_threshold() {
            self.window.slow += requests;
        }
        if now.since(self.window.began) >= WINDOW {
            self.adjust_rate(now);
        }
    }

    fn slow_threshold(&self) -> Duration {
        SLOW_MIN.max(self.baseline.unwrap_or_default().max(self.tolerated) * SLOW_FACTOR)
    }

    #[expect(clippy::cast_possible_truncation, reason = "drops the fraction")]
    fn adjust_rate(&mut self, now: MonoTime) {
        let window =
            std::mem::replace(&mut self.window, ThrottleWindow { began: now, ..ThrottleWindow::default() });
        let tail = self.tail.estimate();
        let length = now.since(window.began);
        let was_paused = self.paused_until > Some(window.began);
        // Work that the machines limit before the rate does is never paused.
        if was_paused || window.bytes as f64 >= RATE_MIN as f64 * length.as_secs_f64() {
            self.worked_at = Some(now);
        }
        // No background work ran recently, so this window gives the baseline latency.
        if self.worked_at.is_none_or(|at| now.since(at) >= BASELINE_AFTER) {
            self.baseline = tail;
            self.tolerated = Duration::ZERO;
            self.period = ReviewPeriod::new(now);
            self.rate = RATE_INITIAL;
            return;
        }

        self.baseline = self.baseline.min(tail);
        let slow_share = f64::from(window.slow) / f64::from(window.requests);
        let factor = (1.0 + GAIN * (SLOW_SHARE - slow_share)).max(0.5);
        // Raise the rate only if it actually limited work in this window.
        if factor < 1.0 || was_paused {
            let rate_min = if self.baseline.is_some() { RATE_MIN } else { RATE_INITIAL };
            self.rate = ((self.rate as f64 * factor) as u64).clamp(rate_min, RATE_MAX);
        }

        self.review_baseline(now, length);
    }

    /// Raises the baseline after a window of this length, if it keeps the rate low for no benefit.
    fn review_baseline(&mut self, now: MonoTime, length: Duration) {
        let tail = self.tail.estimate();
        let period = &mut self.period;
        if self.baseline.is_none() {
            if self.rate > RATE_INITIAL {
                period.began = now;
            } else if now.since(period.began) >= FIRST_BASELINE_AFTER {
                self.baseline = tail;
                period.began = now;
            }
            return;
        }

        if self.rate <= RATE_MIN * 3 / 2 {
            period.near_minimum += length;
            period.tail_max = period.tail_max.max(tail.unwrap_or_default());
        }
        if now.since(period.began) >= REVIEW_EVERY {
            if period.near_minimum >= NEAR_MINIMUM_MAX {
                self.baseline = tail;
                self.tolerated = period.tail_max;
            } else {
                self.tolerated = self.tolerated * 3 / 4;
            }
            *period = ReviewPeriod::new(now);
        }
    }

    /// Returns the maximum number of bytes to read or write in one chunk; unlimited without recent client
    /// requests.
    pub fn chunk_bytes(&self, now: MonoTime) -> usize {
        if is_recent(self.last_request, now) { CHUNK_BYTES } else { usize::MAX }
    }

    /// Deducts `bytes` of completed background work from the rate budget, and returns how long to pause, if
    /// at all. The work may use at least `rate_min` bytes per second.
    pub fn charge(&mut self, now: MonoTime, bytes: usize, rate_min: u64) -> Option<Duration> {
        if !is_recent(self.last_request, now) {
            return None;
        }
        self.window.bytes += bytes as u64;
        let cost = Duration::from_secs_f64(bytes as f64 / self.rate.max(rate_min) as f64);
        self.bucket.charge(now, cost);
        let pause = Some(self.bucket.delay(now)).filter(|rest| *rest >= PAUSE_MIN)?;
        self.paused_until = Some(now.after(pause));
        Some(pause)
    }
}

fn is_recent(at: Option<MonoTime>, now: MonoTime) -> bool {
    at.is_some_and(|at| now.since(at) < ACTIVE_FOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const MS: Duration = Duration::from_millis(1);

    /// Simulates one request per millisecond for `seconds`, with latency `took(rate)`, alongside `transfers`
    /// transfers limited only by the throttle. Returns their throughput in MiB/s over the last quarter.
    fn run(
        throttle: &mut BackgroundThrottle,
        seconds: u64,
        transfers: usize,
        took: impl Fn(u64) -> Duration,
    ) -> u64 {
        let mut now = throttle.last_request.unwrap_or(MonoTime(1_000_000_000));
        let (mut woken, mut moved) = (vec![now; transfers], 0);
        for ms in 0..seconds * 1000 {
            now = now.after(MS);
            throttle.observe(now, took(throttle.rate), 1);
            for at in woken.iter_mut().filter(|at| **at <= now) {
                let bytes = throttle.chunk_bytes(now);
                while *at <= now {
                    *at = now.after(throttle.charge(now, bytes, 0).unwrap_or_default());
                    moved += if ms >= seconds * 750 { bytes as u64 } else { 0 };
                }
            }
        }
        moved * 4 / seconds / MIB
    }

    #[test]
    fn no_throttling_without_clients() {
        let mut throttle = BackgroundThrottle::default();
        assert_eq!(
            (throttle.chunk_bytes(MonoTime(1)), throttle.charge(MonoTime(1), 1 << 30, 0)),
            (usize::MAX, None)
        );
        throttle.observe(MonoTime(0), MS, 1);
        assert_eq!(throttle.charge(MonoTime(0), 6 << 20, 0), Some(250 * MS));
        assert_eq!(
            throttle.charge(MonoTime(0).after(ACTIVE_FOR), 1 << 30, 0),
            None,
            "clients are no longer active"
        );
    }

    #[test]
    fn rate_converges_to_where_requests_slow_down_for_any_number_of_transfers() {
        for (transfers, bearable) in [(3, 12), (3, 40), (12, 40), (12, 300)] {
            let mut throttle = BackgroundThrottle::default();
            run(&mut throttle, 5, 0, |_| 2 * MS);
            let rate =
                run(&mut throttle, 20, transfers, |rate| MS * if rate > bearable * MIB { 50 } else { 2 });
            assert!((bearable * 2 / 3..=bearable).contains(&rate), "{transfers} at {bearable}: {rate}");
        }
    }

    #[test]
    fn high_baseline_latency_does_not_throttle() {
        let mut far = BackgroundThrottle::default();
        run(&mut far, 5, 0, |_| 80 * MS);
        assert!(run(&mut far, 20, 4, |_| 80 * MS) > 900);
    }

    #[test]
    fn new_node_takes_its_latency_at_the_initial_rate_as_the_baseline() {
        let mut throttle = BackgroundThrottle::default();
        let rate = run(&mut throttle, 1, 4, |_| 80 * MS);
        assert!(rate.abs_diff(RATE_INITIAL / MIB) <= 1, "{rate}");
        assert!(run(&mut throttle, 20, 4, |_| 80 * MS) > 900);
    }

    #[test]
    fn slow_requests_with_another_cause_lower_the_rate_only_for_a_while() {
        let mut throttle = BackgroundThrottle::default();
        run(&mut throttle, 5, 0, |_| 2 * MS);
        let rate = run(&mut throttle, 16, 4, |_| 6 * MS);
        assert!(rate.abs_diff(RATE_MIN / MIB) <= 1, "{rate}");
        assert!(run(&mut throttle, 40, 4, |_| 6 * MS) > 900);
    }

    #[test]
    fn recurring_slow_spells_with_another_cause_do_not_hold_the_rate_down() {
        for spell_ms in [2000, 5000] {
            let (mut throttle, requests) = (BackgroundThrottle::default(), std::cell::Cell::new(0));
            run(&mut throttle, 5, 0, |_| 2 * MS);
            let rate = run(&mut throttle, 120, 1, |_| {
                MS * if requests.replace(requests.get() + 1) / spell_ms % 2 == 0 { 8 } else { 2 }
            });
            assert!(rate > 300, "spells of {spell_ms} ms: {rate}");
        }
    }

    #[test]
    fn transfer_at_the_speed_of_the_machines_is_not_throttled_again() {
        let mut throttle = BackgroundThrottle::default();
        run(&mut throttle, 5, 0, |_| 2 * MS);
        run(&mut throttle, 10, 1, |_| 2 * MS);
        let mut now = throttle.last_request.unwrap();
        for ms in 0..30_000 {
            now = now.after(MS);
            throttle.observe(now, 2 * MS, 1);
            let pause = throttle.charge(now, 256 << 10, 0);
            assert!(ms < 10 || pause.is_none(), "{pause:?} after {ms} ms");
        }
    }

    #[test]
    fn minimum_of_the_caller_overrides_a_lower_rate() {
        let mut throttle = BackgroundThrottle::default();
        throttle.observe(MonoTime(0), MS, 1);
        assert_eq!(throttle.charge(MonoTime(0), 25 << 20, 100 * MIB), Some(250 * MS));
    }

    #[test]
    fn short_gap_in_background_work_does_not_raise_the_baseline() {
        let mut throttle = BackgroundThrottle::default();
        run(&mut throttle, 5, 0, |_| 2 * MS);
        let mut rate_after_gap = |seconds| {
            run(&mut throttle, 4, 4, |_| 20 * MS);
            run(&mut throttle, seconds, 0, |_| 20 * MS);
            run(&mut throttle, 4, 4, |_| 20 * MS)
        };
        assert!(rate_after_gap(5) <= RATE_MIN / MIB);
        assert!(rate_after_gap(15) > RATE_INITIAL / MIB);
    }

    #[test]
    fn rare_bursts_of_slow_requests_count_by_their_share() {
        // Bursts of 5 requests, each of which is more than 1 % of its window.
        for (period, expected) in [(1000, 100..=1024), (250, 3..=5)] {
            let (mut throttle, requests) = (BackgroundThrottle::default(), std::cell::Cell::new(0));
            run(&mut throttle, 5, 0, |_| 2 * MS);
            let rate = run(&mut throttle, 20, 4, |_| {
                MS * if requests.replace(requests.get() + 1) % period < 5 { 50 } else { 2 }
            });
            assert!(expected.contains(&rate), "every {period} requests: {rate}");
        }
    }
}
