//! Runs Porcupine on one object's operations, with a budget of steps and with unknown outcomes.
//!
//! Porcupine's own timeout needs a clock and threads. Without it, the search runs on the calling thread.

use dunlin_check::oracle::{Rule, Violation};
use dunlin_types::time::Nanos;
use porcupine_rs::{Model, Operation};
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Maximum number of steps of one search. That takes seconds, and bounds the states that Porcupine caches.
const STEPS_MAX: u64 = 5_000_000;

/// An operation, with its response, of a sequential specification.
pub(super) trait SequentialOperation: Clone + Debug + Sync {
    /// State of the object. The default is the initial one.
    type State: Clone + Debug + Default + Eq + Hash + Send + Sync;

    /// Returns the times of invocation and completion. Without the latter, the operation may take effect at any
    /// later time, or never.
    fn interval(&self) -> (Nanos, Option<Nanos>);

    /// Returns the next state, or `None` if the operation cannot take effect in `state` as it did.
    fn apply(&self, state: &Self::State) -> Option<Self::State>;
}

/// An operation with the counters of its search, because a Porcupine model has no instance.
#[derive(Clone, Debug)]
struct SearchStep<'a, T> {
    /// `None` is the end of the history. Operations that never took effect are ordered after it.
    operation: Option<&'a T>,
    was_ordered: &'a AtomicBool,
    steps: &'a AtomicU64,
}

impl<T: SequentialOperation> Model for SearchStep<'_, T> {
    /// `None` after the end of the history.
    type State = Option<T::State>;
    type Op = Self;
    type Metadata = ();

    fn init() -> Self::State {
        Some(T::State::default())
    }

    fn step(state: &Self::State, step: &Self) -> (bool, Self::State) {
        // Beyond the budget every step is accepted, which ends the search.
        let is_within_budget = step.steps.fetch_add(1, Relaxed) < STEPS_MAX;
        let (true, Some(state), Some(operation)) = (is_within_budget, state, step.operation) else {
            return (true, None);
        };
        let next = operation.apply(state);
        step.was_ordered.fetch_or(next.is_some(), Relaxed);
        (next.is_some(), next)
    }
}

/// Searches for a linearization. If there is none, returns a violation of `rule` that names the first operation
/// which the search could never order.
pub(super) fn linearize<T: SequentialOperation>(operations: &[T], rule: Rule) -> Result<(), Violation> {
    const END: i64 = i64::MAX - 1;
    let time = |at: Nanos| i64::try_from(at).unwrap_or(END).min(END - 1);
    let steps = AtomicU64::new(0);
    let ordered: Vec<AtomicBool> = (0..=operations.len()).map(|_| AtomicBool::new(false)).collect();
    let mut history: Vec<Operation<SearchStep<'_, T>>> = Vec::new();
    for (operation, was_ordered) in operations.iter().map(Some).chain([None]).zip(&ordered) {
        let (call_time, return_time) = match operation.map(T::interval) {
            Some((invoked, completed)) => {
                (time(invoked), completed.map_or(i64::MAX, |at| time(at.max(invoked))))
            }
            None => (END, END),
        };
        let op = SearchStep { operation, was_ordered, steps: &steps };
        history.push(Operation { client_id: None, call_time, return_time, op, metadata: None });
    }
    let is_linearizable = porcupine_rs::check_operations(&history);
    if steps.load(Relaxed) > STEPS_MAX {
        let message = format!("no result for {} operations after {STEPS_MAX} steps", operations.len());
        return Err(Violation { rule: Rule::SEARCH_BUDGET_EXCEEDED, message });
    }
    if is_linearizable {
        return Ok(());
    }
    let unordered = operations.iter().zip(&ordered).filter(|(_, was_ordered)| !was_ordered.load(Relaxed));
    let completed = unordered.filter_map(|(operation, _)| Some((operation.interval().1?, operation)));
    let message = match completed.min_by_key(|(at, _)| *at) {
        Some((_, operation)) => format!("no linearization reaches {operation:?}"),
        None => "no linearization includes all of the last operations".to_owned(),
    };
    Err(Violation { rule, message })
}
