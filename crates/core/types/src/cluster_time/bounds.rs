//! The durations that follow from the purge margin.

use crate::time::Micros;
use std::time::Duration;

/// Largest error of the time by which a Paxos proposer decides whether a lease has ended. Gossip cannot compare clocks
/// more closely than this.
pub const LEASE_ERROR_MAX: Duration = Duration::from_secs(2);

/// Shortest timeout that a low margin imposes: the default of a statement.
const TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// The purge margin (`repair.purge_margin_s`), and every bound that is derived from it.
///
/// A tombstone outlives its grace period by the margin. One half of that allows for messages in flight, one quarter for
/// clock error, and one quarter for a date that is earlier than its write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeBounds {
    /// The margin itself.
    pub margin: Duration,
    /// Time for which a record may be in flight: one half.
    pub flight: Duration,
    /// Longest timeout of a write or a single-row read: `flight`, within 5 to 120 s.
    pub timeout: Duration,
    /// Time for which a record may wait before it is sent, in a relay or as part of a logged batch: one quarter.
    pub send_delay: Duration,
    /// Time for which repair may hold a record before it sends it: one eighth, within 5 to 30 s.
    pub repair_delay: Duration,
    /// Age up to which a record that was read from one replica may be merged into another: three quarters.
    pub copy_age: Duration,
    /// Time for which a new owner trusts a record while it waits for its ring layout: one eighth.
    pub layout_delay: Duration,
    /// Largest error of a confirmed time, and largest change of it that is not a step: one quarter, within 2 to 60 s.
    pub clock_error: Duration,
    /// Age beyond which a client's timestamp is backdated: one quarter.
    pub backdating: Duration,
    /// Time by which a deletion may be dated before the write that it deletes, through backdating and clock error: one
    /// half.
    pub date_error: Duration,
    /// Shortest `repair.clock_step_hold_s`: five quarters, up to the 300 s for which a Paxos receipt is kept.
    pub step_hold_min: Duration,
}

impl TimeBounds {
    /// The default margin, which is the lowest that shortens no timeout.
    pub const DEFAULT_MARGIN: Duration = Duration::from_secs(240);

    /// Derives the bounds from a margin. Below 40 s, the lower limits of some bounds exceed their share of it.
    pub fn new(margin: Duration) -> TimeBounds {
        // A higher margin adds safety only if these tolerances do not grow with it.
        let capped = margin.min(TimeBounds::DEFAULT_MARGIN);
        TimeBounds {
            margin,
            flight: margin / 2,
            timeout: (capped / 2).max(TIMEOUT_MIN),
            send_delay: margin / 4,
            repair_delay: (capped / 8).max(TIMEOUT_MIN),
            copy_age: margin / 4 * 3,
            layout_delay: margin / 8,
            clock_error: (capped / 4).max(LEASE_ERROR_MAX),
            backdating: margin / 4,
            date_error: margin / 2,
            step_hold_min: capped / 4 * 5,
        }
    }

    /// Returns the minimum time for which a tombstone is kept in a table with this grace period.
    pub fn tombstone_life(&self, gc_grace_s: u32) -> Duration {
        self.margin.saturating_add(Duration::from_secs(gc_grace_s.into()))
    }

    /// Returns whether `time` is so far after `other` that no correct clock showed it first.
    #[inline]
    pub fn is_far_ahead(&self, time: Micros, other: Micros) -> bool {
        time > other && time.before(self.clock_error) > other
    }
}

impl Default for TimeBounds {
    fn default() -> TimeBounds {
        TimeBounds::new(TimeBounds::DEFAULT_MARGIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_of_a_record_fits_into_the_margin() {
        for margin_s in [40, 41, 100, 240, 700, 86_400] {
            let bounds = TimeBounds::new(Duration::from_secs(margin_s));
            assert!(bounds.timeout + bounds.send_delay + bounds.clock_error <= bounds.margin);
            assert!(bounds.timeout + bounds.repair_delay <= bounds.copy_age);
            assert!(bounds.copy_age + bounds.clock_error <= bounds.margin);
            assert!(bounds.backdating + bounds.clock_error <= bounds.date_error);
            assert!(bounds.date_error + 2 * bounds.clock_error <= bounds.margin);
        }
    }

    #[test]
    fn low_margin_shortens_timeouts_down_to_their_default() {
        let timeout_s = |margin_s| TimeBounds::new(Duration::from_secs(margin_s)).timeout.as_secs();
        assert_eq!([2, 20, 240, u64::MAX].map(timeout_s), [5, 10, 120, 120]);
    }

    #[test]
    fn step_is_held_for_five_quarters_of_the_margin_up_to_the_life_of_a_receipt() {
        let hold_s = |margin_s| TimeBounds::new(Duration::from_secs(margin_s)).step_hold_min.as_secs();
        assert_eq!([40, 240, 86_400].map(hold_s), [50, 300, 300]);
    }

    #[test]
    fn time_is_far_ahead_only_beyond_the_clock_error() {
        let bounds = TimeBounds::default();
        let time = Micros(5).after(bounds.clock_error);
        assert!(bounds.is_far_ahead(time, Micros(4)) && !bounds.is_far_ahead(time, Micros(5)));
    }
}
