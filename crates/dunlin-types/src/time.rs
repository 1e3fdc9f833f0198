//! When: wall time, monotonic time, and the hybrid logical clock.

use crate::limits::TIMESTAMP_AHEAD_MAX_US;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Wall time, microseconds since the Unix epoch. Of one node's clock: may be wrong, may jump.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Micros(pub u64);

/// Monotonic time of one node, nanoseconds since some start; never goes back, means nothing elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Mono(pub u64);

impl Mono {
    /// Later by `duration`; saturates.
    pub fn after(self, duration: Duration) -> Mono {
        Mono(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Time from `earlier` to this; zero if `earlier` is later.
    pub fn since(self, earlier: Mono) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Hybrid logical clock reading in microseconds (Kulkarni et al. 2014, with the logical part folded
/// into the low microseconds): never lower than any reading seen before.
pub type Hlc = Micros;

/// The node's hybrid logical clock. It is never further ahead of the wall clock than
/// [`TIMESTAMP_AHEAD_MAX_US`]: a wall clock that was wrong and is set back takes it along, and no other node's
/// can drag it away.
#[derive(Debug, Default)]
pub struct HlcClock(AtomicU64);

impl HlcClock {
    /// A reading for a new event: greater than every reading given out or observed before, unless the wall clock
    /// was set back by more than the bound.
    pub fn tick(&self, wall: Micros) -> Hlc {
        let bound = wall.0.saturating_add(TIMESTAMP_AHEAD_MAX_US);
        let mut seen = self.0.load(Ordering::Relaxed);
        loop {
            let next = if seen > bound { wall.0 } else { wall.0.max(seen + 1) };
            match self.0.compare_exchange_weak(seen, next, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => return Micros(next),
                Err(now) => seen = now,
            }
        }
    }

    /// A reading that is greater than `other` too, however far ahead that is; the clock learns of it within the
    /// bound only.
    pub fn tick_after(&self, other: Hlc, wall: Micros) -> Hlc {
        self.observe(other, wall);
        self.tick(wall).max(Micros(other.0.saturating_add(1)))
    }

    /// Whether that reading is later than all that were given out or observed.
    pub fn is_behind(&self, other: Hlc) -> bool {
        self.0.load(Ordering::Relaxed) < other.0
    }

    /// Learns a reading of another node, unless it is beyond the bound.
    pub fn observe(&self, remote: Hlc, wall: Micros) {
        if remote.0 <= wall.0.saturating_add(TIMESTAMP_AHEAD_MAX_US) {
            self.0.fetch_max(remote.0, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: Micros = Micros(1_800_000_000_000_000);

    fn later(by_s: u64) -> Micros {
        Micros(NOON.0 + by_s * 1_000_000)
    }

    #[test]
    fn events_of_one_moment_neither_fall_back_nor_stop() {
        let clock = HlcClock::default();
        let mut last = clock.tick(NOON);
        for _ in 0..200_000 {
            let next = clock.tick(NOON);
            assert!(next > last);
            last = next;
        }
        assert!(clock.tick(Micros(NOON.0 - 1_000_000)) > last, "a clock that is set back a little");
        assert_eq!(clock.tick(later(5)), later(5));
    }

    #[test]
    fn others_are_followed_within_the_bound_only() {
        let clock = HlcClock::default();
        clock.observe(later(59), NOON);
        assert!(clock.tick(NOON) > later(59));
        clock.observe(later(3600), NOON);
        assert!(clock.tick(NOON) < later(60));
        assert!(clock.tick_after(later(3600), NOON) > later(3600), "one event may have to come after it");
        assert!(clock.tick(NOON) < later(60), "and those that follow need not");
    }

    #[test]
    fn a_wall_clock_that_was_wrong_and_is_set_right_takes_it_along() {
        let clock = HlcClock::default();
        clock.tick(later(3600));
        assert_eq!(clock.tick(NOON), NOON);
        assert!(clock.tick(NOON) > NOON);
    }

    #[test]
    fn a_reading_right_at_the_bound_is_learnt() {
        let clock = HlcClock::default();
        clock.observe(Micros(TIMESTAMP_AHEAD_MAX_US), Micros(0));
        assert_eq!(clock.tick(Micros(0)), Micros(TIMESTAMP_AHEAD_MAX_US + 1));
    }
}
