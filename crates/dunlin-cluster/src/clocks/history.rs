//! History of the steps of the confirmed time (`docs/decisions/purge.md`).
//!
//! A step back makes dates repeat, so it begins a new [`ClockEpoch`]. Gossip carries the epoch, and the readings of a
//! majority include a member that has seen the step, so a node knows the epoch when it has a confirmed time.
//!
//! A step forward makes earlier dates look older than they are, so the offsets from before it are kept.

use dunlin_types::Micros;
use dunlin_types::runtime::{CLOCK_ERROR_MAX, ClockEpoch, is_far_ahead};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Largest change of the offset that is not a step, in microseconds.
const ERROR_MAX_US: u64 = CLOCK_ERROR_MAX.as_micros() as u64;
/// Time in which a node sees a step that a peer has reported, in microseconds.
const STEP_SEEN_WITHIN_US: i64 = 60_000_000;
/// Maximum number of offsets that are kept.
const OFFSETS_MAX: usize = 32;

/// The current epoch, and the offsets from before the forward steps.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClockHistory {
    pub(crate) epoch: ClockEpoch,
    /// Highest confirmed time of the epoch.
    pub(super) highest: Micros,
    /// Offsets from the monotonic clock, each with the monotonic time until which it lasted. Both are ascending.
    offsets: Vec<(i64, i64)>,
    /// Monotonic time until which a step back counts as the one with which the epoch began.
    expects_step_until: i64,
}

impl ClockHistory {
    /// Records a confirmed time, with its offset from the monotonic time `mono`.
    pub(crate) fn observe(&mut self, mono: i64, time: Micros, offset: i64) {
        let is_step_back = self.is_step_back(time);
        if is_step_back && mono >= self.expects_step_until {
            self.epoch = self.epoch.followed_at(time);
        }
        self.highest = if is_step_back { time } else { self.highest.max(time) };

        self.offsets.retain(|(earlier, _)| *earlier < offset);
        match self.offsets.last_mut() {
            Some((last, until)) if last.abs_diff(offset) <= ERROR_MAX_US => *until = mono,
            _ => self.offsets.push((offset, mono)),
        }
        let step = |at: &usize| self.offsets[*at].0.abs_diff(self.offsets[*at - 1].0);
        if self.offsets.len() > OFFSETS_MAX
            && let Some(smallest) = (1..self.offsets.len()).min_by_key(step)
        {
            // The lower offset only delays deletions.
            let (_, until) = self.offsets.remove(smallest);
            self.offsets[smallest - 1].1 = until;
        }
    }

    /// Takes note of a peer's epoch.
    pub(crate) fn adopt(&mut self, mono: i64, epoch: ClockEpoch) {
        if epoch.number > self.epoch.number {
            self.epoch = epoch;
            self.highest = Micros(0);
            self.expects_step_until = mono.saturating_add(STEP_SEEN_WITHIN_US);
        } else if epoch.number == self.epoch.number {
            for (own, other) in self.epoch.starts.iter_mut().zip(epoch.starts) {
                *own = other.min(*own);
            }
        }
    }

    /// Returns whether `time` is clearly before a confirmed time of this epoch.
    pub(crate) fn is_step_back(&self, time: Micros) -> bool {
        is_far_ahead(self.highest, time)
    }

    /// Returns the lowest offset of the last `period` of uptime.
    pub(crate) fn lowest_within(&self, mono: i64, period: Duration) -> Option<i64> {
        let is_recent = |until: i64| u128::from(mono.abs_diff(until)) <= period.as_micros();
        self.offsets.iter().find(|(_, until)| is_recent(*until)).map(|(offset, _)| *offset)
    }

    /// Returns the same history for a monotonic clock whose zero is at `origin` of the present one. It expects no step.
    pub(crate) fn rebased(mut self, origin: i64) -> ClockHistory {
        for (offset, until) in &mut self.offsets {
            *offset = offset.saturating_add(origin);
            *until = until.saturating_sub(origin);
        }
        self.expects_step_until = 0;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;
    const DAY: i64 = 86_400 * SECOND;

    fn observe(history: &mut ClockHistory, mono: i64, time: i64) {
        history.observe(mono, Micros(time as u64), time - mono);
    }

    fn restarted(history: ClockHistory, mono: i64) -> ClockHistory {
        serde_json::from_slice(&serde_json::to_vec(&history.rebased(mono)).unwrap()).unwrap()
    }

    #[test]
    fn step_back_begins_one_epoch_also_across_a_restart() {
        let (mut first, mut second) = (ClockHistory::default(), ClockHistory::default());
        observe(&mut first, 0, 90 * DAY);
        observe(&mut first, SECOND, 90 * DAY - 30 * SECOND);
        assert_eq!(first.epoch, ClockEpoch::default());
        first = restarted(first, SECOND);
        observe(&mut first, 0, 50 * DAY);
        assert_eq!(first.epoch, ClockEpoch::default().followed_at(Micros(50 * DAY as u64)));

        // The second node hears of the step before its own readings show it.
        second.adopt(0, first.epoch);
        observe(&mut second, SECOND, 90 * DAY);
        observe(&mut second, 2 * SECOND, 50 * DAY + 2 * SECOND);
        assert_eq!(second.epoch, first.epoch);
        observe(&mut second, DAY, 20 * DAY);
        assert_eq!(second.epoch.number, 2);
    }

    #[test]
    fn node_that_missed_several_steps_back_learns_the_last_four() {
        let (mut witness, mut away) = (ClockHistory::default(), ClockHistory::default());
        for (mono, day) in [(0, 90), (1, 80), (2, 70), (3, 60), (4, 50), (5, 40)] {
            observe(&mut witness, mono * SECOND, day * DAY);
        }
        away.adopt(0, witness.epoch);
        let epoch = restarted(away, 0).epoch;
        let after = |known| Vec::from_iter(epoch.starts_after(known).map(|(n, at)| (n, at.0 / DAY as u64)));
        assert_eq!(after(0), [(2, 70), (3, 60), (4, 50), (5, 40)]);
        assert_eq!(after(3), [(4, 50), (5, 40)]);
        assert!(after(5).is_empty() && after(6).is_empty());
    }

    #[test]
    fn forward_step_is_disregarded_for_a_whole_period_of_uptime() {
        let week = Duration::from_secs(7 * 86_400);
        let mut history = ClockHistory::default();
        observe(&mut history, 0, 50 * DAY);
        observe(&mut history, DAY, 81 * DAY);
        observe(&mut history, 3 * DAY, 83 * DAY);
        history = restarted(history, 3 * DAY);
        observe(&mut history, DAY, 200 * DAY);
        let lowest = |day: i64| history.lowest_within(day * DAY, week).map(|offset| offset / DAY);
        assert_eq!([lowest(4), lowest(5), lowest(8)], [Some(53), Some(83), Some(199)]);

        (2..100).for_each(|day| observe(&mut history, day * DAY, (200 + 2 * day) * DAY));
        assert_eq!(history.offsets.len(), OFFSETS_MAX);
        assert_eq!(history.lowest_within(0, Duration::MAX), Some(53 * DAY));
    }
}
