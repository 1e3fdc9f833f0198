//! Time types: wall-clock time, monotonic time, and the hybrid logical clock.

use crate::limits::TIMESTAMP_AHEAD_MAX_US;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// A time since the start of a recorded or simulated run, or a duration, in nanoseconds.
pub type Nanos = u64;
/// One microsecond in nanoseconds.
pub const MICROSECOND: Nanos = 1_000;
/// One millisecond in nanoseconds.
pub const MILLISECOND: Nanos = 1_000_000;
/// One second in nanoseconds.
pub const SECOND: Nanos = 1_000_000_000;

/// Wall-clock time in microseconds since the Unix epoch. It comes from one node's clock, which may be wrong
/// or jump.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Micros(pub u64);

impl Micros {
    /// Returns this time plus `duration`, saturating on overflow.
    pub fn after(self, duration: Duration) -> Micros {
        Micros(self.0.saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }

    /// Returns this time minus `duration`, or the epoch if that is later.
    pub fn before(self, duration: Duration) -> Micros {
        Micros(self.0.saturating_sub(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }
}

/// Monotonic time in nanoseconds since an arbitrary origin. It never decreases and is not comparable between
/// nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct MonoTime(pub u64);

impl MonoTime {
    /// Returns this time plus `duration`, saturating on overflow.
    pub fn after(self, duration: Duration) -> MonoTime {
        MonoTime(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: MonoTime) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Hybrid logical clock reading in microseconds (Kulkarni et al. 2014, with the logical part folded
/// into the low microseconds): never lower than any reading seen before.
pub type Hlc = Micros;

/// Number of runs of timestamps that an [`IssuedTimestamps`] remembers at least. That is several times the number of
/// writes that a node has in progress.
const ISSUED_RUNS_MIN: usize = 1 << 16;

/// The newer and the older half of the timestamps that were issued ahead of the clock. Each maps the first of a run of
/// consecutive timestamps to the last, so many rows with one timestamp need one entry and one step of a search.
#[derive(Debug, Default)]
struct IssuedTimestamps([BTreeMap<u64, u64>; 2]);

impl IssuedTimestamps {
    /// Issues the first free timestamp after `after`.
    fn issue(&mut self, mut after: u64) -> u64 {
        let end_of_next = |runs: &BTreeMap<u64, u64>, after: u64| {
            let (_, last) = runs.range(..=after.saturating_add(1)).next_back()?;
            (*last > after).then_some(*last)
        };
        while let Some(last) = self.0.iter().find_map(|runs| end_of_next(runs, after)) {
            after = last;
        }
        let next = after.saturating_add(1);
        let [newer, older] = &mut self.0;
        if newer.len() >= ISSUED_RUNS_MIN {
            *older = std::mem::take(newer);
        }
        let extended = newer.range(..=after).next_back().filter(|(_, last)| **last == after);
        let first = extended.map_or(next, |(first, _)| *first);
        newer.insert(first, next);
        next
    }
}

/// The node's hybrid logical clock. It never runs more than [`TIMESTAMP_AHEAD_MAX_US`] ahead of the wall
/// clock: it resets when a wrong wall clock is set back by more than that, and it ignores remote timestamps
/// beyond that limit.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct HlcClock {
    latest: AtomicU64,
    /// Recent results of [`HlcClock::tick_after`] that were ahead of the clock.
    issued_ahead: Mutex<IssuedTimestamps>,
}

impl HlcClock {
    /// Returns a timestamp for a new event. It is greater than every timestamp issued or observed before,
    /// unless the wall clock was set back by more than [`TIMESTAMP_AHEAD_MAX_US`].
    pub fn tick(&self, wall: Micros) -> Hlc {
        let bound = wall.0.saturating_add(TIMESTAMP_AHEAD_MAX_US);
        let mut seen = self.latest.load(Ordering::Relaxed);
        loop {
            let next = if seen > bound { wall.0 } else { wall.0.max(seen + 1) };
            match self.latest.compare_exchange_weak(seen, next, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => return Micros(next),
                Err(now) => seen = now,
            }
        }
    }

    /// Returns a new timestamp that is also greater than `other`, however far ahead that is. The clock does not
    /// advance to `other`, which may come from a client's clock and concerns only its own key.
    pub fn tick_after(&self, other: Hlc, wall: Micros) -> Hlc {
        let now = self.tick(wall);
        if now > other {
            return now;
        }
        // Concurrent writes of one row need distinct timestamps, or a merge would mix their cells.
        let mut issued = self.issued_ahead.lock().unwrap_or_else(PoisonError::into_inner);
        Micros(issued.issue(other.0))
    }

    /// Returns whether `other` is later than every timestamp issued or observed so far.
    pub fn is_behind(&self, other: Hlc) -> bool {
        self.latest.load(Ordering::Relaxed) < other.0
    }

    /// Advances the clock to another node's timestamp, unless that is more than [`TIMESTAMP_AHEAD_MAX_US`]
    /// ahead of the wall clock.
    pub fn observe(&self, remote: Hlc, wall: Micros) {
        if remote.0 <= wall.0.saturating_add(TIMESTAMP_AHEAD_MAX_US) {
            self.latest.fetch_max(remote.0, Ordering::Relaxed);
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
    fn adding_and_subtracting_a_duration_saturates() {
        let both = |duration| [Micros(5000).before(duration), Micros(5000).after(duration)];
        assert_eq!(both(Duration::from_millis(2)), [Micros(3000), Micros(7000)]);
        assert_eq!(both(Duration::MAX), [Micros(0), Micros(u64::MAX)]);
    }

    #[test]
    fn ticks_increase_while_the_wall_clock_stands_still() {
        let clock = HlcClock::default();
        let mut last = clock.tick(NOON);
        for _ in 0..200_000 {
            let next = clock.tick(NOON);
            assert!(next > last);
            last = next;
        }
        assert!(
            clock.tick(Micros(NOON.0 - 1_000_000)) > last,
            "ticks must increase when the wall clock is set back slightly"
        );
        assert_eq!(clock.tick(later(5)), later(5));
    }

    #[test]
    fn remote_timestamps_are_adopted_only_within_the_limit() {
        let clock = HlcClock::default();
        clock.observe(later(59), NOON);
        assert!(clock.tick(NOON) > later(59));
        clock.observe(later(3600), NOON);
        assert!(clock.tick(NOON) < later(60));
        assert!(
            clock.tick_after(later(3600), NOON) > later(3600),
            "tick_after must exceed a timestamp beyond the limit"
        );
        assert!(clock.tick(NOON) < later(60), "tick_after must not move the clock beyond the limit");
    }

    #[test]
    fn timestamps_after_a_later_one_are_distinct_and_leave_the_clock_alone() {
        let clock = HlcClock::default();
        let after = [(); 2].map(|()| clock.tick_after(later(30), NOON).0 - later(30).0);
        assert_eq!(after, [1, 2]);
        assert_eq!(clock.tick(later(1)), later(1));
    }

    #[test]
    fn timestamps_after_a_later_one_stay_distinct_when_the_memory_of_them_is_full() {
        let clock = HlcClock::default();
        let row = |number: u64| later(30 + number);
        for number in 1..ISSUED_RUNS_MIN as u64 + 3 {
            assert_eq!(clock.tick_after(row(number), NOON).0, row(number).0 + 1);
            assert!(number == 1 || clock.tick_after(row(number - 1), NOON).0 == row(number - 1).0 + 2);
        }
    }

    #[test]
    fn runs_of_issued_timestamps_are_skipped() {
        let mut issued = IssuedTimestamps::default();
        let found = [12, 10, 10, 10, 11, u64::MAX, u64::MAX].map(|after| issued.issue(after));
        assert_eq!(found, [13, 11, 12, 14, 15, u64::MAX, u64::MAX]);
    }

    #[test]
    fn clock_resets_when_a_wrong_wall_clock_is_corrected() {
        let clock = HlcClock::default();
        clock.tick(later(3600));
        assert_eq!(clock.tick(NOON), NOON);
        assert!(clock.tick(NOON) > NOON);
    }

    #[test]
    fn timestamp_exactly_at_the_limit_is_adopted() {
        let clock = HlcClock::default();
        clock.observe(Micros(TIMESTAMP_AHEAD_MAX_US), Micros(0));
        assert_eq!(clock.tick(Micros(0)), Micros(TIMESTAMP_AHEAD_MAX_US + 1));
    }
}
