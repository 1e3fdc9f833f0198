//! History of the steps of the confirmed time (`docs/internals/decisions/purge.md`).
//!
//! A step back makes dates repeat, so it begins a new [`ClockEpoch`]. Gossip carries the epoch, and the readings of a
//! majority include a member that has seen the step, so a node knows the epoch when it has a confirmed time.
//!
//! A step forward makes earlier dates look older than they are, so the offsets from before it are kept. The *steady
//! time* follows the lowest recent one: a step back at once, and a step forward when it has lasted. Offsets are saved as
//! times, so downtime counts as a step, and so does a reboot of all nodes with wrong clocks.
//!
//! Peers report their lowest offsets. A new node starts from theirs, and a node that was down catches up.

use crate::message::ClockSample;
use dunlin_types::Micros;
use dunlin_types::runtime::{CLOCK_ERROR_MAX, ClockEpoch, is_far_ahead};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Size of a forward step that the steady time follows at once, in microseconds. It covers an ordinary restart, and
/// leaves a Paxos receipt 180 of its 300 seconds.
const STEP_FOLLOWED_US: i64 = 120_000_000;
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
    /// Highest confirmed time of the epoch; zero if this node has had none.
    pub(crate) highest: Micros,
    /// Highest steady time of any member, in any epoch.
    pub(super) highest_steady: Micros,
    /// Offsets from the monotonic clock, each with the monotonic time until which it lasted. Both are ascending.
    offsets: Vec<(i64, i64)>,
    /// An offset that has lasted on most peers. No lower one was recorded since.
    lasting: Option<i64>,
    /// Offset of the step back that a peer has reported, and the monotonic time until which this node may see it too.
    expected_step: Option<(i64, i64)>,
    /// Uptime for which the steady time disregards a forward step; zero if it disregards none.
    pub(crate) hold: Duration,
}

impl ClockHistory {
    /// Records a confirmed time, which was read at the monotonic time `mono`.
    pub(crate) fn observe(&mut self, mono: i64, time: Micros) {
        let (offset, is_step_back) = (offset_of(time, mono), self.is_step_back(time));
        let is_expected = |(to, until): (i64, i64)| mono < until && to.abs_diff(offset) <= ERROR_MAX_US;
        if is_step_back && !self.expected_step.is_some_and(is_expected) {
            self.epoch = self.epoch.followed_at(time);
        }
        self.highest = if is_step_back { time } else { self.highest.max(time) };
        self.record(mono, offset);
        self.highest_steady = self.highest_steady.max(time.min(steady_limit(mono, self.lowest(mono))));
    }

    /// Records the offset that applies from `mono` on. The previous one has lasted until then.
    fn record(&mut self, mono: i64, offset: i64) {
        self.lasting = self.lasting.min(Some(offset));
        if let Some((_, until)) = self.offsets.last_mut() {
            *until = mono;
        }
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

    /// Takes note of a peer's sample. A step back counts here too, even if it was corrected before this node saw it.
    pub(crate) fn adopt(
        &mut self,
        mono: i64,
        ClockSample { epoch, lowest, highest_steady, .. }: ClockSample,
    ) {
        self.highest_steady = self.highest_steady.max(highest_steady);
        let (known, mut missed) = (self.epoch, None);
        if epoch.number > known.number {
            self.epoch = epoch;
            self.highest = Micros(0);
            self.expected_step =
                Some((offset_of(epoch.starts[0], mono), mono.saturating_add(STEP_SEEN_WITHIN_US)));
            missed = epoch.starts_after(known.number).map(|(_, start)| start).min();
        } else if epoch.number == known.number {
            for (own, other) in self.epoch.starts.iter_mut().zip(epoch.starts) {
                *own = other.min(*own);
            }
            // Two nodes may have seen different steps before they heard of each other.
            missed = is_far_ahead(known.starts[0], epoch.starts[0]).then_some(epoch.starts[0]);
        }
        // A new node has missed nothing, but all clocks may be ahead just now.
        let missed = missed.filter(|_| !self.offsets.is_empty());
        for time in missed.into_iter().chain(lowest.filter(|_| self.highest == Micros(0))) {
            self.record(mono, offset_of(time, mono));
        }
    }

    /// Accepts an offset that has lasted on most peers in this epoch.
    pub(crate) fn raise(&mut self, offset: Option<i64>) {
        self.lasting = self.lasting.max(offset);
    }

    /// Returns the offset that the steady time follows: `i64::MIN` if it is not known, and `i64::MAX` if no step is held.
    pub(crate) fn lowest(&self, mono: i64) -> i64 {
        if self.hold.is_zero() {
            return i64::MAX;
        }
        self.lowest_within(mono, self.hold).max(self.lasting).unwrap_or(i64::MIN)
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
        self.lasting = self.lasting.map(|offset| offset.saturating_add(origin));
        self.expected_step = None;
        self
    }
}

/// Returns the latest steady time at the monotonic time `mono`, given the `lowest` offset that it follows.
pub(super) fn steady_limit(mono: i64, lowest: i64) -> Micros {
    time_at(mono, lowest.saturating_add(STEP_FOLLOWED_US))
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
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;
    const DAY: i64 = 86_400 * SECOND;

    fn observe(history: &mut ClockHistory, mono: i64, time: i64) {
        history.observe(mono, Micros(time as u64));
    }

    /// Returns the history of a node that holds a forward step for a day, and whose clock shows day 90.
    fn running() -> ClockHistory {
        let mut history = ClockHistory { hold: Duration::from_secs(86_400), ..ClockHistory::default() };
        observe(&mut history, 0, 90 * DAY);
        history
    }

    fn sample(peer: &ClockHistory, mono: i64) -> ClockSample {
        let lowest = (!peer.hold.is_zero()).then(|| time_at(mono, peer.lowest(mono)));
        ClockSample { wall: peer.highest, lowest, epoch: peer.epoch, highest_steady: peer.highest_steady }
    }

    fn restarted(history: ClockHistory, mono: i64) -> ClockHistory {
        serde_json::from_slice(&serde_json::to_vec(&history.rebased(mono)).unwrap()).unwrap()
    }

    #[test]
    fn step_back_begins_one_epoch_also_across_a_restart() {
        let (mut first, mut second) = (running(), running());
        observe(&mut first, SECOND, 90 * DAY - 30 * SECOND);
        assert_eq!(first.epoch, ClockEpoch::default());
        first = restarted(first, SECOND);
        observe(&mut first, 0, 50 * DAY);
        assert_eq!(first.epoch, ClockEpoch::default().followed_at(Micros(50 * DAY as u64)));

        // The second node hears of the step before its own readings show it.
        second.adopt(0, sample(&first, 0));
        observe(&mut second, SECOND, 90 * DAY);
        observe(&mut second, 2 * SECOND, 50 * DAY + 2 * SECOND);
        assert_eq!(second.epoch, first.epoch);
        observe(&mut second, DAY, 20 * DAY);
        assert_eq!(second.epoch.number, 2);
    }

    #[test]
    fn further_step_back_begins_an_epoch_although_another_is_expected() {
        let (mut first, mut second) = (running(), running());
        observe(&mut first, SECOND, 80 * DAY);
        second.adopt(SECOND, sample(&first, SECOND));
        for (mono, day) in [(2, 90), (3, 70), (4, 90)] {
            observe(&mut second, mono * SECOND, day * DAY);
        }
        assert_eq!(second.epoch.number, 2);
        first.adopt(4 * SECOND, sample(&second, 4 * SECOND));
        observe(&mut first, 5 * SECOND, 90 * DAY);
        assert!(first.lowest(5 * SECOND) <= 70 * DAY);
    }

    #[test]
    fn lower_of_two_concurrent_steps_back_holds_both_nodes() {
        let (mut first, mut second) = (running(), running());
        observe(&mut first, SECOND, 80 * DAY);
        observe(&mut second, SECOND, 70 * DAY);
        first.adopt(SECOND, sample(&second, SECOND));
        assert_eq!((first.epoch, first.lowest(SECOND)), (second.epoch, 70 * DAY - SECOND));
    }

    #[test]
    fn step_forward_is_followed_when_it_has_lasted_here_or_on_most_peers() {
        let mut history = running();
        observe(&mut history, DAY, 191 * DAY);
        let mut told = history.clone();
        observe(&mut history, 2 * DAY, 192 * DAY);
        assert_eq!([2 * DAY, 2 * DAY + 1].map(|mono| history.lowest(mono)), [90 * DAY, 190 * DAY]);

        told.raise(Some(190 * DAY));
        assert_eq!(told.lowest(DAY), 190 * DAY);
        observe(&mut told, DAY, 101 * DAY);
        assert_eq!(told.lowest(DAY), 100 * DAY, "a step back is followed at once");
    }

    #[test]
    fn highest_steady_time_outlasts_a_step_back_and_leaves_out_a_short_step_forward() {
        let mut peer = running();
        for (mono, day) in [(1, 900), (2, 50)] {
            observe(&mut peer, mono * SECOND, day * DAY);
        }
        let mut other = ClockHistory::default();
        other.adopt(0, sample(&peer, 2 * SECOND));
        assert_eq!(restarted(other, 0).highest_steady.0 / DAY as u64, 90);
    }

    #[test]
    fn new_node_starts_from_the_lowest_offset_of_its_peers() {
        let mut peer = running();
        observe(&mut peer, 0, 10 * DAY);
        for day in [1, 3] {
            observe(&mut peer, day * DAY, (50 + day) * DAY);
        }
        let mut new = ClockHistory { hold: peer.hold, ..ClockHistory::default() };
        new.adopt(0, sample(&peer, 3 * DAY));
        observe(&mut new, 0, 500 * DAY);
        assert_eq!(new.lowest_within(0, Duration::MAX), Some(53 * DAY), "an old step does not count");
    }

    #[test]
    fn node_that_missed_several_steps_back_learns_the_last_four() {
        let (mut witness, mut away) = (ClockHistory::default(), ClockHistory::default());
        for (mono, day) in [(0, 90), (1, 80), (2, 70), (3, 60), (4, 50), (5, 40)] {
            observe(&mut witness, mono * SECOND, day * DAY);
        }
        away.adopt(0, sample(&witness, 0));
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
        observe(&mut history, 2 * DAY, 201 * DAY);
        let lowest = |day: i64| history.lowest_within(day * DAY, week).map(|offset| offset / DAY);
        assert_eq!([5, 6, 8, 9].map(lowest), [53, 83, 83, 199].map(Some));

        (3..100).for_each(|day| observe(&mut history, day * DAY, (200 + 2 * day) * DAY));
        assert_eq!(history.offsets.len(), OFFSETS_MAX);
        assert_eq!(history.lowest_within(0, Duration::MAX), Some(53 * DAY));
    }
}
