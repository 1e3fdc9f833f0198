//! Model of wrong clocks: one replica, one hinted write and its deletion, under any number of steps in both directions.

use dunlin_ranges::horizon::{DeferredWrite, PurgeTime, WriteAdmission};
use dunlin_ranges::purge::OwnedVnode;
use dunlin_ranges::{RangeEvent, RangeFile, RangeStates};
use dunlin_testkit::time::{fixed_time, steady};
use dunlin_types::cluster_time::{ClusterTime, TimeBounds, TimeMarks};
use dunlin_types::{Micros, TableId, Token, TokenRange};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

const TABLE: TableId = TableId(1);
const TOKEN: Token = Token(7);
const DAY_US: u64 = 86_400_000_000;
/// The days that the clocks may show.
const DAYS: [u64; 4] = [10, 11, 12, 13];

/// A rule that the model can disable.
#[derive(Clone, Copy, PartialEq, Debug)]
enum ClockRule {
    EarlyWriteIsRefused,
    PurgeWaitsAfterStepBack,
    HintDateIsCorrected,
    ResetWaitsForHints,
}

#[derive(Clone, Hash, Default)]
struct ClockState {
    states: RangeStates,
    now: Micros,
    marks: TimeMarks,
    /// The date of the undelivered hint, and the marks then.
    hint: Option<(Micros, TimeMarks)>,
    /// Date of the deletion of its value.
    deleted: Option<Micros>,
    is_deletion_purged: bool,
}

impl ClockState {
    fn time_at(&self, now: Micros) -> ClusterTime {
        fixed_time(now, self.marks, TimeBounds::DEFAULT_MARGIN)
    }

    fn purge_time(&self) -> PurgeTime {
        PurgeTime::read(&self.time_at(self.now)).unwrap()
    }

    fn horizon(&self) -> Micros {
        self.states.horizon(TABLE, TokenRange::ALL)
    }

    fn after(&self, change: impl FnOnce(&mut ClockState)) -> ClockState {
        let mut next = self.clone();
        change(&mut next);
        next
    }

    fn set_clocks(&mut self, now: Micros) {
        if now < self.now.max(self.marks.highest) {
            self.marks.last_step_back = self.marks.highest;
        }
        // Only the steps since the hint matter, and only up to the span of all days, which keeps the model finite.
        if self.hint.is_some() {
            let total = self.marks.stepped_back_us + self.now.0.saturating_sub(now.0);
            self.marks.stepped_back_us = total.min((DAYS.len() as u64 - 1) * DAY_US);
        }
        self.now = now;
    }
}

struct ClockModel {
    grace: Duration,
    without: Option<ClockRule>,
}

impl ClockModel {
    fn has(&self, rule: ClockRule) -> bool {
        self.without != Some(rule)
    }

    fn accepts_write(&self, state: &ClockState, grace: Duration) -> bool {
        let behind = state.time_at(state.now).behind_by(state.now);
        // After a reset, a horizon may be less than the grace period before the highest steady time.
        let follows_horizon = !state.purge_time().is_behind(state.horizon());
        behind.is_none_or(|behind| behind < grace && follows_horizon)
            || !self.has(ClockRule::EarlyWriteIsRefused)
    }

    fn successors(&self, state: &ClockState) -> Vec<ClockState> {
        let mut all = DAYS.map(|day| state.after(|next| next.set_clocks(Micros(day * DAY_US)))).to_vec();
        // A forward step has lasted.
        all.push(state.after(|next| next.marks.highest = next.marks.highest.max(next.now)));
        all.push(state.after(|next| self.purge(next)));

        if state.hint.is_none() && self.accepts_write(state, Duration::ZERO) {
            all.push(state.after(|next| next.hint = Some((next.now, next.marks))));
        }
        if state.hint.is_some() && state.deleted.is_none() && self.accepts_write(state, self.grace) {
            all.push(state.after(|next| next.deleted = Some(next.now)));
        }
        assert!(
            all.iter().all(|next| next.horizon() >= state.horizon()),
            "T3: only a reset lowers a horizon"
        );

        let may_reset = state.hint.is_none() || !self.has(ClockRule::ResetWaitsForHints);
        if may_reset && state.marks.resets == 0 && state.now < state.marks.highest {
            all.push(state.after(|next| {
                let _ = next.states.reset_horizons(state.purge_time());
                next.marks =
                    TimeMarks { highest: next.now, last_step_back: Micros(0), resets: 1, ..state.marks };
            }));
        }
        all
    }

    fn purge(&self, state: &mut ClockState) {
        let now = state.now.min(state.marks.highest);
        let now = if self.has(ClockRule::PurgeWaitsAfterStepBack) {
            state.time_at(now).steady().unwrap()
        } else {
            steady(now)
        };

        let vnode = OwnedVnode { range: TokenRange::ALL, peers: BTreeSet::new() };
        let before = now.before(self.grace + TimeBounds::DEFAULT_MARGIN);
        let _ = state.states.apply(TABLE, RangeEvent::PurgeAllowed(&[(&vnode, before)]));
        state.states.begin_save(RangeFile::Horizons);
        let _ = state.states.end_save(RangeFile::Horizons);

        let limit = state.states.statuses(TABLE, &[vnode])[0].limit;
        state.is_deletion_purged |= state.deleted.is_some_and(|date| date < limit);
    }

    /// Returns the guarantee that a write, or the delivery of the hint, would break now.
    fn check(&self, state: &ClockState) -> Result<(), &'static str> {
        if self.accepts_write(state, self.grace) && state.now < state.horizon() {
            return Err("T3: no write is dated before the horizon");
        }

        let Some((created, then)) = state.hint else { return Ok(()) };
        let marks = if self.has(ClockRule::HintDateIsCorrected) { then } else { state.marks };
        let write = DeferredWrite { token: TOKEN, created, since: created, marks, knows_horizon: true };
        let is_applied =
            state.states.clone().admit(TABLE, write, state.purge_time()).0 == WriteAdmission::Apply;
        if is_applied && state.is_deletion_purged {
            return Err("R14: a hint is not merged after its deletion was purged");
        }
        if !is_applied && state.marks.highest <= then.highest.after(self.grace) {
            return Err("T3: a hint is kept for the grace period of steady time");
        }
        Ok(())
    }

    /// Visits all states, and returns the first broken guarantee whose name starts with `invariant`.
    fn explore(&self, invariant: &str) -> Option<&'static str> {
        let now = Micros(DAYS[0] * DAY_US);
        let marks = TimeMarks { highest: now, ..TimeMarks::default() };
        let mut front = vec![ClockState { now, marks, ..ClockState::default() }];
        let mut seen = BTreeSet::new();
        while let Some(state) = front.pop() {
            if seen.insert(BuildHasherDefault::<DefaultHasher>::default().hash_one(&state)) {
                match self.check(&state) {
                    Ok(()) => front.extend(self.successors(&state)),
                    Err(guarantee) if guarantee.starts_with(invariant) => return Some(guarantee),
                    Err(_) => {}
                }
            }
        }
        None
    }
}

#[test]
fn no_sequence_of_clock_steps_loses_or_resurrects_a_write() {
    for days in 0..=2 {
        let model = ClockModel { grace: Duration::from_micros(days * DAY_US), without: None };
        assert_eq!(model.explore(""), None, "with a grace period of {days} days");
    }
}

#[test]
fn clock_model_fails_without_any_one_rule() {
    for (rule, invariant) in [
        (ClockRule::EarlyWriteIsRefused, "T3"),
        (ClockRule::PurgeWaitsAfterStepBack, "R14"),
        (ClockRule::HintDateIsCorrected, "R14"),
        (ClockRule::ResetWaitsForHints, "R14"),
    ] {
        let model = ClockModel { grace: Duration::from_micros(DAY_US), without: Some(rule) };
        assert!(model.explore(invariant).is_some(), "the model does not notice the lack of {rule:?}");
    }
}
