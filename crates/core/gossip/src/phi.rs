//! The phi accrual failure detector (Hayashibara, Défago, Yared, Katayama 2004).
//!
//! Phi is the negative base-10 logarithm of the probability that the next heartbeat arrives even later than
//! now, given the distribution of earlier intervals. Intervals are assumed to be normally distributed; the
//! tail uses the logistic approximation of Bowling et al. (2009), whose closed form neither underflows nor
//! overflows.

use dunlin_types::MonoTime;
use std::collections::VecDeque;
use std::time::Duration;

/// Extra heartbeat delay that is always tolerated, to absorb scheduling delays, pauses and a busy disk.
const ACCEPTABLE_PAUSE: Duration = Duration::from_secs(2);
/// Lower bound on the standard deviation of heartbeat intervals, so that a very regular peer is not marked down after
/// one brief delay.
const DEVIATION_MIN: Duration = Duration::from_millis(300);
/// Upper bound on the standard deviation of heartbeat intervals, so that a very irregular peer is still marked down
/// eventually.
const DEVIATION_MAX: Duration = Duration::from_millis(500);
/// Number of recent heartbeat intervals kept.
const WINDOW: usize = 100;

/// Phi accrual failure detector for one peer.
///
/// A heartbeat that takes another route or is lost with an exchange arrives one or two intervals late. The tolerances
/// therefore grow with long gossip intervals, and a silent peer is then marked down after eight to eleven of them.
#[derive(Clone, Debug)]
pub struct PhiDetector {
    /// Expected time between heartbeats.
    interval: Duration,
    last: MonoTime,
    intervals_us: VecDeque<u32>,
    sum_us: u64,
    squares_us: u128,
}

impl PhiDetector {
    /// Creates a detector for a peer first seen at `now`. It is seeded with two intervals, one shorter and
    /// one longer than the expected `interval`.
    pub fn new(interval: Duration, now: MonoTime) -> PhiDetector {
        let mut detector =
            PhiDetector { interval, last: now, intervals_us: VecDeque::new(), sum_us: 0, squares_us: 0 };
        detector.push(interval / 2);
        detector.push(interval * 3 / 2);
        detector
    }

    /// Returns the extra heartbeat delay that is always tolerated.
    pub fn acceptable_pause(&self) -> Duration {
        ACCEPTABLE_PAUSE.max(self.interval * 4)
    }

    /// Records a heartbeat. The interval is capped at the acceptable pause, so that one long gap does not
    /// desensitise the detector.
    pub fn record_heartbeat(&mut self, now: MonoTime) {
        self.push(now.since(self.last).min(self.acceptable_pause()));
        self.last = self.last.max(now);
    }

    /// Records the first heartbeat of a peer that was down, without counting the outage as an interval.
    pub fn record_recovery(&mut self, now: MonoTime) {
        self.last = self.last.max(now);
    }

    /// Discounts a pause of the local node that lasted `pause` and ended at `now`, so that it does not count
    /// against the peer.
    pub fn discount_pause(&mut self, pause: Duration, now: MonoTime) {
        self.last = self.last.after(pause).min(now);
    }

    /// Returns the suspicion level at `now`: about 0 just after a heartbeat, then growing without bound.
    pub fn phi(&self, now: MonoTime) -> f64 {
        let count = self.intervals_us.len() as f64;
        let mean_us = self.sum_us as f64 / count;
        // Rounding can make the difference slightly negative, and its square root would be NaN.
        let variance = (self.squares_us as f64 / count - mean_us * mean_us).max(0.0);
        let (least, most) = (DEVIATION_MIN.max(self.interval / 2), DEVIATION_MAX.max(self.interval));
        let deviation_us = variance.sqrt().clamp(least.as_micros() as f64, most.as_micros() as f64);
        let expected_us = mean_us + self.acceptable_pause().as_micros() as f64;
        let y = (now.since(self.last).as_micros() as f64 - expected_us) / deviation_us;
        let x = y * (1.5976 + 0.070566 * y * y);
        // log10(1 + e^x), which is x / ln 10 to full precision long before e^x overflows.
        if x > 50.0 { x / std::f64::consts::LN_10 } else { x.exp().ln_1p() / std::f64::consts::LN_10 }
    }

    fn push(&mut self, interval: Duration) {
        let interval_us = u32::try_from(interval.as_micros()).unwrap_or(u32::MAX);
        let us = u64::from(interval_us);
        self.intervals_us.push_back(interval_us);
        self.sum_us += us;
        self.squares_us += u128::from(us) * u128::from(us);
        if self.intervals_us.len() > WINDOW
            && let Some(old) = self.intervals_us.pop_front()
        {
            self.sum_us -= u64::from(old);
            self.squares_us -= u128::from(old) * u128::from(old);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(200);

    fn at(ms: u64) -> MonoTime {
        MonoTime(ms * 1_000_000)
    }

    /// Feeds heartbeats with the given gaps. Returns the highest phi seen just before a heartbeat, and the
    /// silence in ms after the last one at which phi reaches 8.
    fn run(gaps_ms: impl IntoIterator<Item = u64>) -> (f64, u64) {
        let mut now = 0;
        let mut detector = PhiDetector::new(INTERVAL, at(now));
        let mut worst = 0f64;
        for gap in gaps_ms {
            now += gap;
            worst = worst.max(detector.phi(at(now)));
            detector.record_heartbeat(at(now));
        }
        let silence = (0..).step_by(10).find(|ms| detector.phi(at(now + ms)) >= 8.0).unwrap();
        (worst, silence)
    }

    fn check(name: &str, gaps_ms: Vec<u64>, convicted_ms: std::ops::RangeInclusive<u64>) {
        let (worst, silence) = run(gaps_ms);
        assert!(worst < 8.0, "{name}: false alarm, phi {worst}");
        assert!(convicted_ms.contains(&silence), "{name}: convicted after {silence} ms");
    }

    #[test]
    fn arrival_patterns_cause_no_false_positives_and_timely_detection() {
        check("never again", vec![], 3000..=5000);
        check("steady", vec![200; 300], 3000..=5000);
        let usual = run(vec![200; 300]);
        for beats in [10_000, 100_000] {
            assert_eq!(
                run(std::iter::repeat_n(200, beats)),
                usual,
                "the result must not depend on the peer's age"
            );
        }
        check("every heartbeat at once", vec![0; 300], 3000..=5000);
        check("uneven", (0..300).map(|i| [50, 350, 200, 600][i % 4]).collect(), 3000..=5000);
        check("a slow peer", vec![1000; 300], 3000..=5000);
        check("stalls", (0..300).map(|i| if i % 10 == 9 { 2000 } else { 200 }).collect(), 3000..=5500);
        check("one long stall", [vec![200; 100], vec![3000], vec![200; 20]].concat(), 3000..=5000);
        check("worst rhythm", (0..300).map(|i| [0, 2000][i % 2]).collect(), 3000..=6000);
    }

    #[test]
    fn outage_is_not_recorded_as_a_heartbeat_interval() {
        let convicted = |outage_ms: u64| {
            let mut detector = PhiDetector::new(INTERVAL, at(0));
            for beat in 1..=50 {
                detector.record_heartbeat(at(beat * 200));
            }
            let back = 10_000 + outage_ms;
            detector.record_recovery(at(back));
            (0..).step_by(10).find(|ms| detector.phi(at(back + ms)) >= 8.0)
        };
        assert_eq!(convicted(3_600_000), convicted(0), "an earlier outage must not delay detection");
    }

    #[test]
    fn phi_is_monotonic_and_finite() {
        let detector = PhiDetector::new(INTERVAL, at(0));
        let mut last = 0.0;
        for ms in (0..100_000).step_by(50) {
            let phi = detector.phi(at(ms));
            assert!(phi.is_finite() && phi >= last, "{phi} at {ms}");
            last = phi;
        }
        assert!(detector.phi(MonoTime(u64::MAX)).is_finite());
    }

    #[test]
    fn stalled_clock_does_not_raise_phi() {
        let mut detector = PhiDetector::new(INTERVAL, at(10));
        for _ in 0..1000 {
            detector.record_heartbeat(at(10));
            detector.record_heartbeat(at(5));
        }
        assert!(detector.phi(at(10)) < 0.1);
    }

    #[test]
    fn local_pause_is_discounted() {
        let mut detector = PhiDetector::new(INTERVAL, at(0));
        detector.discount_pause(Duration::from_secs(60), at(60_000));
        assert!(detector.phi(at(60_200)) < 0.1);
        detector.discount_pause(Duration::from_secs(600), at(60_300));
        assert!(detector.phi(at(60_300)) < 0.1, "the last heartbeat must not be moved past now");
    }
}
