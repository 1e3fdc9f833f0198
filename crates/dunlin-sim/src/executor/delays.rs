//! Random durations of preemptions and of blocking work.

use crate::random::{RandomPurpose, SeededRng};
use dunlin_check::time::{MICROSECOND, MILLISECOND, Nanos};
use std::collections::BTreeMap;

/// A preemption point suspends its caller at least once in this many times, on average.
const PREEMPTION_ODDS_MAX: u64 = 32;
/// Maximum duration of an ordinary preemption.
const PREEMPTION_MAX: Nanos = 2 * MILLISECOND;
/// Probability of a long preemption, while they are enabled.
const LONG_PREEMPTION_CHANCE: f64 = 0.3;
/// Maximum duration of a long preemption. It allows for several round trips between nodes.
const LONG_PREEMPTION_MAX: Nanos = 100 * MILLISECOND;
/// Maximum ordinary delay before blocking work runs, and again before it completes.
const BLOCKING_MAX: Nanos = 500 * MICROSECOND;
/// Probabilities of a long delay of blocking work, of which each run uses one.
const LONG_BLOCKING_CHANCES: [f64; 3] = [0.005, 0.02, 0.1];
/// Maximum long delay of blocking work.
const LONG_BLOCKING_MAX: Nanos = 300 * MILLISECOND;

/// Counters of one preemption point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PreemptionCounts {
    /// Number of times that a step reached the point.
    pub reached: u64,
    /// Number of times that the step was suspended there.
    pub suspended: u64,
    /// Number of suspensions during which another thread of the same node ran a step.
    pub interleaved: u64,
}

/// Source of the durations of preemptions and blocking work, with the counters of the preemption points.
pub(super) struct SimDelays {
    preemption: SeededRng,
    blocking: SeededRng,
    long_blocking_chance: f64,
    pub points: BTreeMap<&'static str, PreemptionCounts>,
}

impl SimDelays {
    pub fn new(seed: u64) -> SimDelays {
        let mut blocking = SeededRng::new(seed, RandomPurpose::Blocking);
        SimDelays {
            preemption: SeededRng::new(seed, RandomPurpose::Preemption),
            long_blocking_chance: blocking.pick(&LONG_BLOCKING_CHANCES),
            blocking,
            points: BTreeMap::new(),
        }
    }

    /// Returns for how long a step that has reached `point` is suspended, if it is. The probability starts at
    /// one half and falls with each suspension, so that rare points are tested as well as frequent ones.
    pub fn preemption(&mut self, point: &'static str, allows_long: bool) -> Option<Nanos> {
        let (counts, rng) = (self.points.entry(point).or_default(), &mut self.preemption);
        counts.reached += 1;
        if rng.below(PREEMPTION_ODDS_MAX.min(2 + counts.suspended)) != 0 {
            return None;
        }
        counts.suspended += 1;
        let is_long = allows_long && rng.chance(LONG_PREEMPTION_CHANCE);
        Some(rng.below(if is_long { LONG_PREEMPTION_MAX } else { PREEMPTION_MAX }))
    }

    /// Returns a delay of blocking work, either before it runs or before it completes.
    pub fn blocking(&mut self, allows_long: bool) -> Nanos {
        match allows_long && self.blocking.chance(self.long_blocking_chance) {
            true => self.blocking.heavy_tail(MILLISECOND, LONG_BLOCKING_MAX),
            false => self.blocking.heavy_tail(0, BLOCKING_MAX),
        }
    }
}
