//! Steady time: the confirmed time without its recent forward steps.
//!
//! It follows the lowest offset between the confirmed time and the monotonic clock in the current and the previous
//! period of uptime. A step back is therefore followed at once, and a step forward after one or two periods. The lowest
//! offsets are saved as times, so downtime counts as a step, and so does a reboot of all nodes with wrong clocks.
//!
//! Peers report their lowest offsets. A node without one starts from theirs, and a node that was down catches up.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Size of a forward step that is followed at once, in microseconds. It covers an ordinary restart, and leaves a
/// Paxos receipt 180 of its 300 seconds.
pub(super) const STEP_FOLLOWED_US: i64 = 120_000_000;

/// The lowest offsets of the confirmed time from the monotonic clock, in microseconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SteadyTime {
    previous: i64,
    current: i64,
    /// Monotonic time at which the current period began.
    period_start: i64,
}

impl SteadyTime {
    /// Starts from an offset.
    pub(crate) fn new(mono: i64, offset: i64) -> SteadyTime {
        SteadyTime { previous: offset, current: offset, period_start: mono }
    }

    /// Records a confirmed offset. A period lasts `hold`.
    pub(crate) fn observe(&mut self, mono: i64, offset: i64, hold: Duration) {
        self.current = self.current.min(offset);
        if u128::from(mono.abs_diff(self.period_start)) >= hold.as_micros() {
            *self = SteadyTime { previous: self.current, current: offset, period_start: mono };
        }
    }

    /// Accepts an offset that has lasted for a whole period on other nodes.
    pub(crate) fn raise(&mut self, offset: i64) {
        self.previous = self.previous.max(offset);
        self.current = self.current.max(offset);
    }

    /// Returns the lowest offset of both periods.
    pub(crate) fn lowest(&self) -> i64 {
        self.previous.min(self.current)
    }

    /// Returns the same state for a monotonic clock whose zero is at `origin` of the present one.
    pub(crate) fn rebased(self, origin: i64) -> SteadyTime {
        SteadyTime {
            previous: self.previous.saturating_add(origin),
            current: self.current.saturating_add(origin),
            period_start: self.period_start.saturating_sub(origin),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000_000;
    const HOLD: Duration = Duration::from_secs(24 * 3600);

    #[test]
    fn step_back_is_followed_at_once_and_step_forward_within_two_periods() {
        let mut steady = SteadyTime::new(0, 0);
        for (hour, offset, expected) in
            [(1, 9, 0), (24, 9, 0), (47, 9, 0), (48, 9, 9), (49, 2, 2), (50, 9, 2)]
        {
            steady.observe(hour * HOUR, offset * HOUR, HOLD);
            assert_eq!(steady.lowest(), expected * HOUR, "hour {hour}");
        }
    }

    #[test]
    fn restart_continues_from_the_saved_time_and_period() {
        let saved = SteadyTime::new(0, 100 * HOUR).rebased(23 * HOUR);
        let mut steady = saved.rebased(-HOUR);
        steady.observe(2 * HOUR, 500 * HOUR, HOLD);
        assert_eq!(steady.lowest(), 122 * HOUR);
        steady.observe(26 * HOUR, 500 * HOUR, HOLD);
        assert_eq!(steady.lowest(), 500 * HOUR);
    }
}
