//! The random streams of a world, and the random durations of preemptions and of blocking work.

use dunlin_types::random::SeededRng;
use dunlin_types::time::{MICROSECOND, MILLISECOND, Nanos};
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

/// Purpose for which a world draws random numbers. Each has its own stream, so that an extra draw in one does not
/// affect the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RandomStream {
    /// Order in which ready tasks are polled.
    Schedule,
    /// Delay, loss and duplication of messages.
    Network,
    /// Random numbers that the machine with this number draws through its runtime.
    Node(u32),
    /// Decisions whether to force a rare code path at a buggify point.
    Buggify,
    /// Whether and for how long a step is suspended at a preemption point.
    Preemption,
    /// Duration of blocking work.
    Blocking,
}

impl From<RandomStream> for u64 {
    fn from(stream: RandomStream) -> u64 {
        // The simulator's own streams use the other numbers.
        let (kind, number) = match stream {
            RandomStream::Schedule => (2, 0),
            RandomStream::Network => (3, 0),
            RandomStream::Node(n) => (4, n),
            RandomStream::Buggify => (5, 0),
            RandomStream::Preemption => (32, 0),
            RandomStream::Blocking => (33, 0),
        };
        kind << 32 | u64::from(number)
    }
}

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
        let mut blocking = SeededRng::new(seed, RandomStream::Blocking);
        SimDelays {
            preemption: SeededRng::new(seed, RandomStream::Preemption),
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
        if allows_long && self.blocking.chance(self.long_blocking_chance) {
            self.blocking.heavy_tail(MILLISECOND, LONG_BLOCKING_MAX)
        } else {
            self.blocking.heavy_tail(0, BLOCKING_MAX)
        }
    }
}
