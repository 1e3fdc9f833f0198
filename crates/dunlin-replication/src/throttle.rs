//! Adaptive throttle for repair and streaming: finds the highest rate at which client tail latency stays
//! about where it is without background work. I/O-free; the caller supplies the time.
//!
//! The rate falls after a window with too many slow requests and rises after one without. Work is charged
//! after it is done, as a pause. Concurrent transfers share one token bucket, and thus one rate.

use crate::speculative_retry::Quantile;
use dunlin_types::{MonoTime, TokenBucket};
use std::time::Duration;

/// Initial rate in bytes per second (Cassandra's default for streaming). Slow requests alone do not lower the
/// rate below it, so that transfers finish.
const RATE_INITIAL: u64 = 24 << 20;
/// Minimum rate in bytes per second, used when the node falls behind on client requests and would start
/// rejecting them.
const RATE_MIN: u64 = 4 << 20;
const RATE_MAX: u64 = 1 << 30;
/// Size of one chunk of work while clients are active. It does not grow with the rate, because requests wait
/// while a worker hashes, encodes or applies a chunk, and share an fsync with it.
const CHUNK_BYTES: usize = 32 << 10;
/// Minimum pause, matching the timer resolution. A shorter pause is carried over to the next one.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Time for which clients count as active after the last response, and background work after its last pause.
const ACTIVE_FOR: Duration = Duration::from_secs(1);
/// Length of the window over which request latencies are evaluated.
const WINDOW: Duration = Duration::from_millis(100);
/// Multiple of the baseline 99th percentile above which a request is slow. It must also exceed [`SLOW_MIN`],
/// which allows for scheduler delays.
const SLOW_FACTOR: u32 = 2;
const SLOW_MIN: Duration = Duration::from_millis(3);
/// Multiple of the slow-request threshold above which the mean latency means that the node is falling behind.
const BEHIND_FACTOR: u32 = 2;

/// Rate limiter for repair and streaming that adapts to client latency.
pub(crate) struct BackgroundThrottle {
    rate: u64,
    bucket: TokenBucket,
    /// End time of the most recent pause.
    paused_until: Option<MonoTime>,
    /// Completion time of the most recent client request.
    last_request: Option<MonoTime>,
    /// Running estimate of the 99th percentile of request latency.
    tail: Quantile,
    /// The 99th percentile without background work; `None` if the node has never served requests without it.
    baseline: Option<Duration>,
    window: ThrottleWindow,
}

#[derive(Default)]
struct ThrottleWindow {
    began: MonoTime,
    requests: u32,
    slow: u32,
    /// Sum of the latencies of all requests in the window.
    took: Duration,
}

impl Default for BackgroundThrottle {
    fn default() -> BackgroundThrottle {
        let (tail, baseline, window) = (Quantile::new(0.99), None, ThrottleWindow::default());
        BackgroundThrottle {
            rate: RATE_INITIAL,
            // Pauses end up to one timer tick late, which must not lower the rate.
            bucket: TokenBucket::new(PAUSE_MIN),
            paused_until: None,
            last_request: None,
            tail,
            baseline,
            window,
        }
    }
}

impl BackgroundThrottle {
    /// Records the latency of a client request that has just completed.
    pub fn observe(&mut self, now: MonoTime, took: Duration) {
        if !is_recent(self.last_request.replace(now), now) {
            self.window = ThrottleWindow { began: now, ..ThrottleWindow::default() };
        }
        self.tail.observe(took);
        self.window.requests += 1;
        self.window.slow += u32::from(took > self.slow_threshold());
        self.window.took += took;
        if now.since(self.window.began) >= WINDOW {
            self.adjust_rate(now);
        }
    }

    fn slow_threshold(&self) -> Duration {
        SLOW_MIN.max(self.baseline.unwrap_or_default() * SLOW_FACTOR)
    }

    fn adjust_rate(&mut self, now: MonoTime) {
        let window =
            std::mem::replace(&mut self.window, ThrottleWindow { began: now, ..ThrottleWindow::default() });
        let tail = self.tail.estimate();
        // No background work ran recently, so this window gives the baseline latency.
        if !is_recent(self.paused_until, now) {
            (self.baseline, self.rate) = (tail, RATE_INITIAL);
            return;
        }
        self.baseline = self.baseline.min(tail);
        let is_behind =
            self.baseline.is_some() && window.took / window.requests > self.slow_threshold() * BEHIND_FACTOR;
        let rate_limit = match window.slow * 100 > window.requests {
            true if is_behind => RATE_MIN,
            true => RATE_INITIAL,
            false => RATE_MAX,
        };
        if self.rate > rate_limit {
            self.rate = rate_limit.max(self.rate - self.rate / 4);
        // Raise the rate only if it actually limited work in this window.
        } else if self.paused_until > Some(window.began) {
            self.rate = rate_limit.min(self.rate + self.rate / 10);
        }
    }

    /// Returns the maximum number of bytes to read or write in one chunk; unlimited without recent client
    /// requests.
    pub fn chunk_bytes(&self, now: MonoTime) -> usize {
        if is_recent(self.last_request, now) { CHUNK_BYTES } else { usize::MAX }
    }

    /// Deducts `bytes` of completed background work from the rate budget, and returns how long to pause, if
    /// at all.
    pub fn charge(&mut self, now: MonoTime, bytes: usize) -> Option<Duration> {
        if !is_recent(self.last_request, now) {
            return None;
        }
        let cost = Duration::from_secs_f64(bytes as f64 / self.rate as f64);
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
            throttle.observe(now, took(throttle.rate));
            for at in woken.iter_mut().filter(|at| **at <= now) {
                let bytes = throttle.chunk_bytes(now);
                while *at <= now {
                    *at = now.after(throttle.charge(now, bytes).unwrap_or_default());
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
            (throttle.chunk_bytes(MonoTime(1)), throttle.charge(MonoTime(1), 1 << 30)),
            (usize::MAX, None)
        );
        throttle.observe(MonoTime(0), MS);
        assert_eq!(throttle.charge(MonoTime(0), 6 << 20), Some(250 * MS));
        assert_eq!(
            throttle.charge(MonoTime(0).after(ACTIVE_FOR), 1 << 30),
            None,
            "clients are no longer active"
        );
    }

    #[test]
    fn rate_converges_to_where_requests_slow_down_for_any_number_of_transfers() {
        for (transfers, bearable) in [(3, 40), (12, 40), (12, 300)] {
            let mut throttle = BackgroundThrottle::default();
            run(&mut throttle, 5, 0, |_| 2 * MS);
            let rate =
                run(&mut throttle, 20, transfers, |rate| MS * if rate > bearable * MIB { 50 } else { 2 });
            assert!((bearable * 3 / 4..=bearable).contains(&rate), "{transfers} at {bearable}: {rate}");
        }
    }

    #[test]
    fn high_baseline_latency_does_not_throttle_and_rate_never_reaches_zero() {
        let mut far = BackgroundThrottle::default();
        run(&mut far, 5, 0, |_| 80 * MS);
        assert!(run(&mut far, 20, 4, |_| 80 * MS) > 900);
        let new = run(&mut BackgroundThrottle::default(), 8, 4, |_| 80 * MS);
        assert!(
            new.abs_diff(RATE_INITIAL / MIB) <= 1,
            "a new node has no baseline and stays at the initial rate: {new}"
        );
        // Requests become slow during the transfer, regardless of its rate.
        for (took, least) in [(6 * MS, RATE_INITIAL), (80 * MS, RATE_MIN)] {
            let mut throttle = BackgroundThrottle::default();
            run(&mut throttle, 5, 0, |_| 2 * MS);
            let rate = run(&mut throttle, 8, 4, |_| took);
            assert!(rate.abs_diff(least / MIB) <= 1, "{took:?}: {rate}");
        }
    }
}
