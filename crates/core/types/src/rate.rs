//! Rate limits: for retries, for work, and for repeated log messages.
//!
//! None of them reads a clock or draws random numbers, so they are deterministic in the simulator.

use crate::time::MonoTime;
use std::time::Duration;

/// Exponential backoff: a delay that doubles with each retry, up to a maximum.
///
/// It holds no state and draws no random numbers: the caller counts the retries and adds any jitter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backoff {
    /// Delay before the first retry.
    pub initial: Duration,
    /// Maximum delay.
    pub max: Duration,
}

impl Backoff {
    /// Returns the delay after `retries` earlier retries: `initial * 2^retries`, but at most `max`.
    pub fn delay(&self, retries: u32) -> Duration {
        self.initial.saturating_mul(2u32.saturating_pow(retries)).min(self.max)
    }
}

/// Token bucket whose tokens are time: work costs its size divided by the permitted rate, so the rate may
/// change from one charge to the next.
///
/// The caller supplies the time and does the waiting. The bucket is stored as the time at which all work so
/// far is paid for (the virtual scheduling form of the generic cell rate algorithm).
#[derive(Debug)]
pub struct TokenBucket {
    burst: Duration,
    paid_at: MonoTime,
}

impl TokenBucket {
    /// Creates a rate limiter that accumulates at most `burst` of idle time as credit. Idle time counts from
    /// the origin of the monotonic clock.
    pub fn new(burst: Duration) -> TokenBucket {
        TokenBucket { burst, paid_at: MonoTime(0) }
    }

    /// Deducts completed work from the bucket. `cost` is the work's size divided by the permitted rate.
    pub fn charge(&mut self, now: MonoTime, cost: Duration) {
        // Idle time beyond `burst` is forfeited. Otherwise a long pause would allow an unbounded burst of
        // work.
        let expired = now.since(self.paid_at).saturating_sub(self.burst);
        self.paid_at = self.paid_at.after(expired).after(cost);
    }

    /// Takes back the `cost` of an earlier charge.
    pub fn refund(&mut self, cost: Duration) {
        let origin = MonoTime(0);
        self.paid_at = origin.after(self.paid_at.since(origin).saturating_sub(cost));
    }

    /// Returns how long the caller must wait for the work done so far to be within the permitted rate.
    pub fn delay(&self, now: MonoTime) -> Duration {
        self.paid_at.since(now)
    }

    /// Resets the bucket at `now`: clears both the delay owed for earlier work and the credit from idle time.
    pub fn reset(&mut self, now: MonoTime) {
        self.paid_at = now;
    }
}

/// Rate limiter for the log messages about one recurring event. The first occurrence is logged immediately,
/// and later ones only once an interval has passed. The caller supplies the time and writes the messages.
#[derive(Debug)]
pub struct LogLimiter {
    intervals: Backoff,
    /// Time of the last message.
    logged_at: Option<MonoTime>,
    /// Number of consecutive times that the same message was logged again; each one lengthens the interval
    /// until the next.
    repeats: u32,
    /// Number of occurrences suppressed since the last message.
    suppressed: u64,
}

impl LogLimiter {
    /// Creates a limiter that allows one message per `interval`.
    pub fn every(interval: Duration) -> LogLimiter {
        LogLimiter::with_backoff(Backoff { initial: interval, max: interval })
    }

    /// Creates a limiter whose interval grows with each repeated message.
    pub fn with_backoff(intervals: Backoff) -> LogLimiter {
        LogLimiter { intervals, logged_at: None, repeats: 0, suppressed: 0 }
    }

    /// Returns whether [`LogLimiter::record`] would allow a message at `now`.
    pub fn is_due(&self, now: MonoTime) -> bool {
        self.has_passed(self.repeats, now)
    }

    /// Records an occurrence. If it should be logged, returns the number suppressed since the last message.
    pub fn record(&mut self, now: MonoTime) -> Option<u64> {
        let repeats = self.repeats.saturating_add(u32::from(self.logged_at.is_some()));
        self.count(self.is_due(now), repeats, now)
    }

    /// Records an occurrence whose message differs from the last one logged. Unlike with
    /// [`LogLimiter::record`], only the initial interval must have passed, and logging it restarts the
    /// backoff.
    pub fn record_changed(&mut self, now: MonoTime) -> Option<u64> {
        self.count(self.has_passed(0, now), 0, now)
    }

    fn has_passed(&self, repeats: u32, now: MonoTime) -> bool {
        self.logged_at.is_none_or(|at| now.since(at) >= self.intervals.delay(repeats))
    }

    fn count(&mut self, is_logged: bool, repeats: u32, now: MonoTime) -> Option<u64> {
        if !is_logged {
            self.suppressed += 1;
            return None;
        }
        self.logged_at = Some(now);
        self.repeats = repeats;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_secs(1) };

    #[test]
    fn delay_doubles_up_to_the_maximum() {
        let delays = [0, 1, 2, 3, 4, 5, 6].map(|retries| BACKOFF.delay(retries).as_millis());
        assert_eq!(delays, [50, 100, 200, 400, 800, 1000, 1000]);
        assert_eq!(Backoff { initial: 2 * BACKOFF.max, ..BACKOFF }.delay(0), BACKOFF.max);
    }

    #[test]
    fn delay_does_not_overflow() {
        assert_eq!(BACKOFF.delay(u32::MAX), BACKOFF.max);
        assert_eq!(Backoff { initial: Duration::MAX, ..BACKOFF }.delay(32), BACKOFF.max);
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn charges_add_up_and_time_pays_for_them() {
        let mut bucket = TokenBucket::new(Duration::ZERO);
        bucket.charge(at(10), 2 * SECOND);
        bucket.charge(at(11), 3 * SECOND);
        assert_eq!([11, 14, 15, 99].map(|now| bucket.delay(at(now)).as_secs()), [4, 1, 0, 0]);
    }

    #[test]
    fn refund_takes_back_a_charge() {
        let mut bucket = TokenBucket::new(Duration::ZERO);
        bucket.charge(at(10), 2 * SECOND);
        bucket.charge(at(10), 3 * SECOND);
        bucket.refund(2 * SECOND);
        assert_eq!(bucket.delay(at(10)), 3 * SECOND);
    }

    #[test]
    fn idle_time_is_saved_up_to_the_burst() {
        let mut bucket = TokenBucket::new(2 * SECOND);
        bucket.charge(at(100), 2 * SECOND);
        assert_eq!(bucket.delay(at(100)), Duration::ZERO);
        bucket.charge(at(101), 3 * SECOND);
        assert_eq!(bucket.delay(at(101)), 2 * SECOND);
    }

    #[test]
    fn reset_discards_unpaid_work_and_saved_time() {
        let mut bucket = TokenBucket::new(2 * SECOND);
        bucket.charge(at(100), Duration::MAX);
        bucket.reset(at(100));
        bucket.charge(at(100), SECOND);
        assert_eq!(bucket.delay(at(100)), SECOND);
    }

    const INTERVALS: Backoff = Backoff { initial: Duration::from_secs(10), max: Duration::from_secs(40) };

    fn at(seconds: u64) -> MonoTime {
        MonoTime(seconds * 1_000_000_000)
    }

    #[test]
    fn logs_once_per_interval_with_suppressed_count() {
        let mut limiter = LogLimiter::every(Duration::from_secs(60));
        let logged = [0, 1, 59, 61, 62, 130].map(|now| limiter.record(at(now)));
        assert_eq!(logged, [Some(0), None, None, Some(2), None, Some(1)]);
    }

    #[test]
    fn interval_grows_up_to_the_maximum() {
        let mut limiter = LogLimiter::with_backoff(INTERVALS);
        let logged: Vec<u64> = (0..120).filter(|now| limiter.record(at(*now)).is_some()).collect();
        assert_eq!(logged, [0, 10, 30, 70, 110]);
    }

    #[test]
    fn changed_message_restarts_the_backoff_only_if_logged() {
        let mut limiter = LogLimiter::with_backoff(INTERVALS);
        assert_eq!([0, 10].map(|now| limiter.record(at(now))), [Some(0), Some(0)]);
        assert_eq!(limiter.record_changed(at(19)), None);
        assert!(!limiter.is_due(at(20)));
        assert_eq!(limiter.record_changed(at(20)), Some(1));
        assert!(!limiter.is_due(at(29)) && limiter.is_due(at(30)));
    }
}
