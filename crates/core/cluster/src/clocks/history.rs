//! History of the confirmed time, from which the steady time follows (`design/decisions/time.md`).
//!
//! A step forward makes earlier dates look older than they are, so the offsets of the confirmed time from the monotonic
//! clock are kept, and the steady time follows the lowest recent one. Offsets are saved as times, so downtime counts as
//! a step, and so does a reboot of all nodes with wrong clocks.
//!
//! Peers report their lowest offsets. A new node starts from theirs, and a node that was down catches up.

use crate::message::ClockSample;
use dunlin_types::Micros;
use dunlin_types::cluster_time::{TimeBounds, TimeMarks};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum number of offsets that are kept.
const OFFSETS_MAX: usize = 32;

/// Settings of the steady time.
#[derive(Clone, Copy, Debug)]
pub struct ClockSettings {
    /// The purge margin and the bounds that follow from it.
    pub bounds: TimeBounds,
    /// Uptime for which the steady time disregards a forward step.
    pub step_hold: Duration,
    /// Longest downtime, by its own clock, after which a lone node uses that clock.
    pub lone_downtime_max: Duration,
}

impl ClockSettings {
    /// Returns the latest steady time at the monotonic time `mono`, given the offset that it follows. The allowance for
    /// clock error also covers an ordinary restart.
    pub(super) fn steady_limit(&self, mono: i64, offset: i64) -> Micros {
        time_at(mono, offset).after(self.bounds.clock_error)
    }
}

/// The marks of the steady time, and the offsets from before the forward steps. Monotonic times are in microseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClockHistory {
    pub(crate) marks: TimeMarks,
    /// Highest confirmed time since the last step back; `None` if this node has had none.
    pub(crate) latest: Option<Micros>,
    /// Offset of the last confirmed time that did not rest on the clock of a lone node.
    pub(super) checked: Option<i64>,
    /// Number of the last reset for which this node has lowered its horizons.
    pub(crate) prepared_reset: u64,
    /// Offsets from the monotonic clock, each with the monotonic time until which it lasted. Both are ascending.
    offsets: Vec<(i64, i64)>,
    /// An offset that has lasted on most peers. No lower one was recorded since.
    lasting: Option<i64>,
}

impl ClockHistory {
    /// Records a confirmed time, which was read at the monotonic time `mono`.
    pub(crate) fn observe(&mut self, settings: &ClockSettings, mono: i64, time: Micros) {
        let stepped_from = self.latest.take_if(|latest| settings.bounds.is_far_ahead(*latest, time));
        self.latest = self.latest.max(Some(time));

        let marks = &mut self.marks;
        if let Some(from) = stepped_from {
            marks.stepped_back_us = marks.stepped_back_us.saturating_add(from.0 - time.0);
        }
        // This node may have been down at the step.
        if stepped_from.is_some() || settings.bounds.is_far_ahead(marks.highest, time) {
            marks.last_step_back = marks.highest;
        }

        // While the clocks are behind, the steady time waits at its highest value, and their correction continues there.
        self.record(settings, mono, offset_of(time.max(self.marks.highest), mono));
    }

    /// Raises the highest steady time, given the confirmed time that was just observed.
    pub(crate) fn advance(&mut self, settings: &ClockSettings, mono: i64, time: Micros) {
        if let Some(offset) = self.steady_offset(settings, mono) {
            self.marks.highest = self.marks.highest.max(time.min(settings.steady_limit(mono, offset)));
        }
    }

    /// Records the offset that applies from `mono` on. The previous one has lasted until then.
    fn record(&mut self, settings: &ClockSettings, mono: i64, offset: i64) {
        self.lasting = self.lasting.min(Some(offset));
        if let Some((_, until)) = self.offsets.last_mut() {
            *until = mono;
        }

        self.offsets.retain(|(earlier, _)| *earlier < offset);
        let is_close =
            |last: i64| Duration::from_micros(last.abs_diff(offset)) <= settings.bounds.clock_error;
        match self.offsets.last_mut() {
            Some((last, until)) if is_close(*last) => *until = mono,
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

    /// Returns whether a peer's marks show a reset in which this node's data took no part. A reset needs all members, so
    /// the data directory is then an older copy.
    pub(crate) fn has_missed_reset(&self, marks: TimeMarks) -> bool {
        self.latest.is_some() && marks.resets > self.marks.resets.max(self.prepared_reset)
    }

    /// Takes note of a peer's sample.
    pub(crate) fn adopt(&mut self, settings: &ClockSettings, mono: i64, sample: ClockSample) {
        self.marks = self.marks.merge(sample.marks);

        // A new node has seen no step, but all clocks may be ahead just now.
        if self.latest.is_none()
            && let Some(lowest) = sample.lowest
        {
            self.record(settings, mono, offset_of(lowest, mono));
        }
    }

    /// Starts the marks again at `now`, unless the reset with this number has already done so.
    pub(crate) fn reset(&mut self, number: u64, now: Micros) {
        let before_reset = self.marks.before_reset.max(self.marks.highest);
        if number > self.marks.resets {
            self.marks = TimeMarks {
                highest: now,
                last_step_back: Micros(0),
                before_reset,
                resets: number,
                ..self.marks
            };
        }
    }

    /// Accepts an offset that has lasted on most peers.
    pub(crate) fn raise(&mut self, offset: Option<i64>) {
        self.lasting = self.lasting.max(offset);
    }

    /// Returns the offset that the steady time follows, if one is known.
    pub(crate) fn steady_offset(&self, settings: &ClockSettings, mono: i64) -> Option<i64> {
        self.lowest_within(mono, settings.step_hold).max(self.lasting)
    }

    /// Returns the lowest offset of the last `period` of uptime.
    pub(crate) fn lowest_within(&self, mono: i64, period: Duration) -> Option<i64> {
        let is_recent = |until: i64| u128::from(mono.abs_diff(until)) <= period.as_micros();
        let recent = self.offsets.iter().find(|(_, until)| is_recent(*until));
        recent.or(self.offsets.last()).map(|(offset, _)| *offset)
    }

    /// Returns the same history for a monotonic clock whose zero is at `origin` of the present one.
    pub(crate) fn rebased(mut self, origin: i64) -> ClockHistory {
        for (offset, until) in &mut self.offsets {
            *offset = offset.saturating_add(origin);
            *until = until.saturating_sub(origin);
        }
        self.checked = self.checked.map(|offset| offset.saturating_add(origin));
        self.lasting = self.lasting.map(|offset| offset.saturating_add(origin));
        self
    }
}

/// Returns the time that has `offset` from the monotonic time `mono`.
pub(super) fn time_at(mono: i64, offset: i64) -> Micros {
    Micros(u64::try_from(mono.saturating_add(offset)).unwrap_or(0))
}

/// Returns the offset of `time` from the monotonic time `mono`.
pub(crate) fn offset_of(time: Micros, mono: i64) -> i64 {
    i64::try_from(time.0).unwrap_or(i64::MAX).saturating_sub(mono)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;
    const DAY: i64 = 86_400 * SECOND;

    /// Returns the default settings.
    pub(crate) fn settings() -> ClockSettings {
        let day = Duration::from_secs(86_400);
        ClockSettings { bounds: TimeBounds::default(), step_hold: day, lone_downtime_max: day }
    }

    fn observe(history: &mut ClockHistory, mono: i64, time: i64) {
        history.observe(&settings(), mono, Micros(time as u64));
        history.advance(&settings(), mono, Micros(time as u64));
    }

    fn offset(history: &ClockHistory, mono: i64) -> i64 {
        history.steady_offset(&settings(), mono).unwrap()
    }

    /// Returns the days of the highest steady time and of the last step back.
    fn days(history: &ClockHistory) -> [u64; 2] {
        [history.marks.highest, history.marks.last_step_back].map(|mark| mark.0 / DAY as u64)
    }

    /// Returns the history of a node whose clock shows day 90.
    fn running() -> ClockHistory {
        let mut history = ClockHistory::default();
        observe(&mut history, 0, 90 * DAY);
        history
    }

    fn sample(peer: &ClockHistory, mono: i64) -> ClockSample {
        let lowest = Some(time_at(mono, offset(peer, mono)));
        ClockSample { wall: peer.latest.unwrap(), lowest, marks: peer.marks }
    }

    fn restarted(history: ClockHistory, mono: i64) -> ClockHistory {
        serde_json::from_slice(&serde_json::to_vec(&history.rebased(mono)).unwrap()).unwrap()
    }

    #[test]
    fn step_back_is_marked_also_across_a_restart_and_reaches_a_node_that_was_down() {
        let mut history = running();
        observe(&mut history, SECOND, 90 * DAY - 30 * SECOND);
        assert_eq!(days(&history), [90, 0]);

        history = restarted(history, SECOND);
        observe(&mut history, 0, 50 * DAY);
        let mut away = running();
        away.adopt(&settings(), 0, sample(&history, 0));
        assert_eq!(days(&restarted(away, 0)), [90, 90]);
    }

    #[test]
    fn steady_time_continues_from_its_highest_value_after_the_clocks_were_behind() {
        let mut history = running();
        for (mono, day) in [(0, 50), (5, 55), (5, 95), (6, 96)] {
            observe(&mut history, mono * DAY, day * DAY);
        }
        assert_eq!(days(&history), [91, 90]);
        assert_eq!(history.marks.stepped_back_us, 40 * DAY as u64);
    }

    #[test]
    fn step_forward_is_followed_when_it_has_lasted_here_or_on_most_peers() {
        let mut history = running();
        observe(&mut history, DAY, 191 * DAY);
        let mut told = history.clone();
        observe(&mut history, 2 * DAY, 192 * DAY);
        assert_eq!([2 * DAY, 2 * DAY + 1].map(|mono| offset(&history, mono)), [90 * DAY, 190 * DAY]);

        told.raise(Some(190 * DAY));
        assert_eq!(offset(&told, DAY), 190 * DAY);
        observe(&mut told, DAY, 101 * DAY);
        assert_eq!(offset(&told, DAY), 100 * DAY, "the step was partly corrected");
    }

    #[test]
    fn marks_leave_out_a_short_step_forward() {
        let mut history = running();
        observe(&mut history, SECOND, 900 * DAY);
        observe(&mut history, 2 * SECOND, 90 * DAY + 2 * SECOND);
        assert_eq!(days(&history), [90, 90]);
    }

    #[test]
    fn reset_outlasts_older_marks_and_reveals_an_older_copy() {
        let mut copy = running();
        let mut history = running();
        history.reset(1, Micros(50 * DAY as u64));
        history.adopt(&settings(), 0, sample(&copy, 0));
        assert_eq!(days(&history), [50, 0]);
        assert_eq!(history.marks.before_reset, copy.marks.highest);

        assert!(copy.has_missed_reset(history.marks));
        assert!(!ClockHistory::default().has_missed_reset(history.marks), "a new node");
        copy.prepared_reset = 1;
        assert!(!copy.has_missed_reset(history.marks));
    }

    #[test]
    fn new_node_starts_from_the_lowest_offset_of_its_peers() {
        let mut peer = running();
        for day in [1, 3] {
            observe(&mut peer, day * DAY, (150 + day) * DAY);
        }
        let mut new = ClockHistory::default();
        new.adopt(&settings(), 0, sample(&peer, 3 * DAY));
        observe(&mut new, 0, 500 * DAY);
        assert_eq!(new.lowest_within(0, Duration::MAX), Some(153 * DAY), "an old step does not count");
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
        observe(&mut history, 2 * DAY, 201 * DAY);
        let lowest = |day: i64| history.lowest_within(day * DAY, week).map(|offset| offset / DAY);
        assert_eq!([5, 6, 8, 9].map(lowest), [53, 83, 83, 199].map(Some));

        (3..100).for_each(|day| observe(&mut history, day * DAY, (200 + 2 * day) * DAY));
        assert_eq!(history.offsets.len(), OFFSETS_MAX);
        assert_eq!(history.lowest_within(0, Duration::MAX), Some(53 * DAY));
    }
}
