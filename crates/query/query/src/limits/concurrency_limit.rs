//! Adaptive limit on concurrent statements: as high as possible while latency stays low.
//!
//! Uses additive increase, multiplicative decrease (Chiu and Jain 1989) on the mean latency of a window. Once
//! a node is saturated, additional concurrent statements only queue behind one another: latency grows, but
//! throughput does not.

use dunlin_types::MonoTime;
use std::time::Duration;

/// Minimum number of latency samples per window in which the concurrency limit is adjusted; the next constant
/// is the minimum duration.
const WINDOW_SAMPLES: u32 = 20;
const WINDOW: Duration = Duration::from_millis(100);
/// A window is slow if its mean latency exceeds both the target and this multiple of the baseline (the
/// latency without queueing). This keeps distant replicas from looking like overload.
const BASE_FACTOR: u64 = 2;
/// The baseline latency rises by at most 1/`BASE_RISE` per window.
const BASE_RISE: u64 = 64;

/// Settings of the adaptive concurrency limit.
#[derive(Clone, Copy, Debug)]
pub struct ConcurrencyLimitSettings {
    /// Minimum concurrency limit.
    pub floor: usize,
    /// Maximum concurrency limit.
    pub ceiling: usize,
    /// Mean latency above which the limit is reduced.
    pub target: Duration,
}

impl ConcurrencyLimitSettings {
    fn initial_limit(&self) -> f64 {
        (self.ceiling / 8).max(self.floor) as f64
    }
}

/// Adaptive concurrency limit and its latency statistics. Reads no clock: callers pass the time with each
/// sample.
#[derive(Clone, Debug)]
pub struct ConcurrencyLimit {
    settings: ConcurrencyLimitSettings,
    limit: f64,
    /// Baseline mean latency in nanoseconds, from sampling windows in which the concurrency limit was not
    /// reached or was at its minimum.
    base: Option<u64>,
    window: LimitSampleWindow,
}

#[derive(Clone, Copy, Debug, Default)]
struct LimitSampleWindow {
    started: Option<MonoTime>,
    samples: u32,
    total_ns: u64,
    /// Whether the concurrency limit was reached at some point in the current sampling window.
    saturated: bool,
}

impl ConcurrencyLimit {
    /// Creates a limit that starts at an eighth of the ceiling and recovers to that value after overload.
    pub fn new(settings: ConcurrencyLimitSettings) -> ConcurrencyLimit {
        ConcurrencyLimit {
            settings,
            limit: settings.initial_limit(),
            base: None,
            window: LimitSampleWindow::default(),
        }
    }

    /// Returns the number of statements that may execute concurrently.
    #[expect(clippy::cast_possible_truncation, reason = "drops the fraction")]
    pub fn current(&self) -> usize {
        self.limit as usize
    }

    /// Records that a statement completed or timed out after `took`. `saturated` says whether all permits
    /// were in use.
    pub fn observe(&mut self, now: MonoTime, took: Duration, saturated: bool) {
        let window = &mut self.window;
        let started = *window.started.get_or_insert(now);
        window.samples += 1;
        window.total_ns = window.total_ns.saturating_add(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
        window.saturated |= saturated;
        if window.samples >= WINDOW_SAMPLES && now.since(started) >= WINDOW {
            let done = std::mem::take(window);
            self.adjust(done.total_ns / u64::from(done.samples), done.saturated);
        }
    }

    fn adjust(&mut self, mean: u64, saturated: bool) {
        let floor = self.settings.floor as f64;
        let ceiling = self.settings.ceiling as f64;
        // A saturated window includes queueing, which would inflate the baseline. At the floor no lower
        // concurrency can be tried, so that latency is accepted.
        if !saturated || self.limit <= floor {
            self.base = Some(self.base.map_or(mean, |base| mean.min(base + base / BASE_RISE + 1)));
        }
        let target = u64::try_from(self.settings.target.as_nanos()).unwrap_or(u64::MAX);
        let base = self.base.unwrap_or(0);
        let increased = self.limit + (self.limit / 20.0).max(1.0);
        self.limit = match (mean > target.max(base.saturating_mul(BASE_FACTOR)), saturated) {
            (true, true) => (self.limit * 0.9).max(floor),
            // Concurrency is not the cause of the latency. A lower limit would only turn the next stall into
            // rejections.
            (true, false) => self.limit,
            (false, true) => increased.min(ceiling),
            // The limit was not reached, so this window is no evidence that more than the initial one is
            // safe.
            (false, false) => increased.min(self.settings.initial_limit()).max(self.limit),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: ConcurrencyLimitSettings =
        ConcurrencyLimitSettings { floor: 8, ceiling: 1024, target: Duration::from_millis(100) };

    /// Simulates `windows` windows of excess demand on a node with a fixed throughput of `rate` statements
    /// per second and a minimum latency of `least`. Returns the final limit and latency.
    fn converge(rate: f64, least: Duration, windows: u32) -> (usize, Duration) {
        let mut limit = ConcurrencyLimit::new(SETTINGS);
        let mut now = MonoTime(0);
        let mut took = least;
        for _ in 0..windows {
            took = least.max(Duration::from_secs_f64(limit.current() as f64 / rate));
            for _ in 0..WINDOW_SAMPLES + 1 {
                limit.observe(now, took, true);
                now = now.after(WINDOW / 20);
            }
        }
        (limit.current(), took)
    }

    #[test]
    fn overloaded_node_converges_near_target_latency() {
        for rate in [1_000.0, 5_000.0] {
            let (limit, took) = converge(rate, Duration::from_millis(1), 400);
            assert!(
                took < Duration::from_millis(140),
                "{rate}/s: latency is {took:?} at concurrency {limit}"
            );
            assert!(took > Duration::from_millis(70), "{rate}/s: latency is {took:?} at concurrency {limit}");
        }
    }

    #[test]
    fn distant_replicas_are_not_overload() {
        let (limit, _) = converge(1e6, Duration::from_millis(300), 400);
        assert_eq!(limit, SETTINGS.ceiling);
    }

    #[test]
    fn limit_grows_only_when_saturated() {
        let mut limit = ConcurrencyLimit::new(SETTINGS);
        let before = limit.current();
        for i in 0..1000 {
            limit.observe(MonoTime(i * 10_000_000), Duration::from_millis(1), false);
        }
        assert_eq!(limit.current(), before);
    }

    #[test]
    fn limit_falls_only_when_saturated_and_recovers() {
        let (mut limit, mut now) = (ConcurrencyLimit::new(SETTINGS), MonoTime(0));
        let usual = limit.current();
        let mut after = |took_ms, saturated| {
            for _ in 0..2000 {
                now = now.after(WINDOW / 10);
                limit.observe(now, Duration::from_millis(took_ms), saturated);
            }
            limit.current()
        };
        assert_eq!([after(1, false), after(500, false)], [usual; 2]);
        assert_eq!([after(500, true), after(1, false)], [SETTINGS.floor, usual]);
    }

    #[test]
    fn limit_stays_between_floor_and_ceiling() {
        let (limit, _) = converge(100.0, Duration::from_millis(1), 1000);
        assert!((SETTINGS.floor..=2 * SETTINGS.floor).contains(&limit), "{limit}");
        let (limit, _) = converge(1e9, Duration::from_micros(1), 1000);
        assert_eq!(limit, SETTINGS.ceiling);
    }
}
