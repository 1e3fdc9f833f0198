//! Checks the increments, deletions and reads of one counter.
//!
//! A total identifies its increments. Each read is checked for those that it must and must not have, at any
//! consistency levels. A counter with only the global shard must also be linearizable for quorum reads.

use super::history::{CounterAction, CounterOperation};
use super::search::{SequentialOperation, linearize};
use dunlin_check::oracle::{CheckAssumptions, Rule, Violation, WriteOutcome};
use dunlin_types::Consistency;
use dunlin_types::time::Nanos;

pub(super) fn check(operations: &[CounterOperation], assumptions: CheckAssumptions) -> Result<(), Violation> {
    let mut counter =
        CounterCheck { increments: Vec::new(), deletions: Vec::new(), reads: Vec::new(), assumptions };
    for operation in operations.iter().filter(|operation| operation.outcome != WriteOutcome::NotApplied) {
        match operation.action {
            CounterAction::Increment(_) => counter.increments.push(*operation),
            CounterAction::Delete => counter.deletions.push(*operation),
            CounterAction::Read(_) | CounterAction::FinalRead(_) => counter.reads.push(*operation),
        }
    }
    for read in &counter.reads {
        let violation =
            |problem| Violation { rule: Rule::WRONG_TOTAL, message: format!("{read:?} {problem}") };
        counter.check_read(read).map_err(violation)?;
    }
    counter.check_linearizable()
}

/// The operations on a counter that were not rejected.
struct CounterCheck {
    increments: Vec<CounterOperation>,
    deletions: Vec<CounterOperation>,
    reads: Vec<CounterOperation>,
    assumptions: CheckAssumptions,
}

impl CounterCheck {
    fn check_read(&self, read: &CounterOperation) -> Result<(), String> {
        let begun = self.increments.iter().filter(|increment| !precedes(read, increment));
        let unexplained = amount(read) & !union(begun);
        if unexplained != 0 {
            return Err(format!(
                "includes {unexplained:#x}, which was rejected, not yet sent or counted twice"
            ));
        }
        let earlier = self.reads.iter().filter(|earlier| self.is_quorum(earlier) && precedes(earlier, read));
        let read_before = if self.is_quorum(read) { union(earlier) } else { 0 };
        for increment in &self.increments {
            let mut deletions = self.deletions.iter().filter(|deletion| !precedes(read, deletion));
            if amount(read) & amount(increment) == 0 {
                let is_required = self.must_read(read, increment) || read_before & amount(increment) != 0;
                if is_required && deletions.all(|deletion| precedes(deletion, increment)) {
                    return Err(format!("lacks {increment:?}"));
                }
            } else if deletions
                .any(|deletion| self.must_read(read, deletion) && precedes(increment, deletion))
            {
                return Err(format!("includes the deleted {increment:?}"));
            }
        }
        Ok(())
    }

    /// Returns whether an operation leaves its state on a quorum of all replicas that survives the run.
    fn is_quorum(&self, operation: &CounterOperation) -> bool {
        let quorum = (Consistency::Quorum, 0);
        matches!(operation.level, Consistency::Quorum | Consistency::All)
            && self.assumptions.read_overlaps_write(quorum, quorum)
    }

    fn must_read(&self, read: &CounterOperation, write: &CounterOperation) -> bool {
        precedes(write, read)
            && (matches!(read.action, CounterAction::FinalRead(_))
                || self
                    .assumptions
                    .read_overlaps_write((read.level, read.center), (write.level, write.center)))
    }

    fn check_linearizable(&self) -> Result<(), Violation> {
        // With several data centres, a deletion takes effect in each local shard, and then in the global one.
        let uses_local_shards =
            !self.deletions.is_empty() || self.increments.iter().any(|write| write.level.is_local());
        if uses_local_shards && !self.assumptions.copies.contains(&0) {
            return Ok(());
        }

        // Below a quorum, reads may see a write at any time after its acknowledgement.
        let writes = self.increments.iter().chain(&self.deletions).map(|&write| {
            let outcome = if self.is_quorum(&write) { write.outcome } else { WriteOutcome::Unknown };
            CounterOperation { outcome, ..write }
        });
        let (pending, writes): (Vec<_>, Vec<_>) =
            writes.partition(|write| write.outcome == WriteOutcome::Unknown && amount(write) != 0);

        let mut steps: Vec<_> =
            writes.into_iter().map(|operation| CounterStep { operation, pending: 0 }).collect();
        for read in self.reads.iter().filter(|read| self.is_quorum(read)) {
            let included = pending.iter().filter(|increment| amount(read) & amount(increment) != 0);
            let invoked = included.clone().map(|increment| increment.invoked).fold(read.invoked, Nanos::max);
            steps.push(CounterStep {
                operation: CounterOperation { invoked, ..*read },
                pending: union(included),
            });
        }
        linearize(&steps, Rule::WRONG_TOTAL)
    }
}

/// An operation in the search for a linearization.
///
/// An increment that never completes is not a step, because the search would try every subset of them. In any
/// linearization it can be delayed until the first read that includes it, so that read applies it.
#[derive(Clone, Debug)]
struct CounterStep {
    operation: CounterOperation,
    /// The increments without a completion that a read includes, as a bit mask.
    pending: i64,
}

/// The increments that have taken effect, as bit masks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct CounterState {
    /// Those since the last deletion.
    total: i64,
    /// Those that a read has applied. None takes effect again after a deletion.
    applied_by_reads: i64,
}

impl SequentialOperation for CounterStep {
    type State = CounterState;

    fn interval(&self) -> (Nanos, Option<Nanos>) {
        (self.operation.invoked, completion(&self.operation))
    }

    fn apply(&self, state: &CounterState) -> Option<CounterState> {
        let total = match self.operation.action {
            CounterAction::Increment(_) => state.total.checked_add(amount(&self.operation))?,
            // A deletion without a completion that changes nothing need not take effect at all.
            CounterAction::Delete if state.total == 0 && completion(&self.operation).is_none() => {
                return None;
            }
            CounterAction::Delete => 0,
            CounterAction::Read(read) | CounterAction::FinalRead(read) => {
                let total = state.total | (self.pending & !state.applied_by_reads);
                (read == total).then_some(total)?
            }
        };
        Some(CounterState { total, applied_by_reads: state.applied_by_reads | self.pending })
    }
}

fn completion(operation: &CounterOperation) -> Option<Nanos> {
    match operation.outcome {
        WriteOutcome::Acknowledged(at) => Some(at),
        WriteOutcome::NotApplied | WriteOutcome::Unknown => None,
    }
}

/// Returns what an operation added or read.
fn amount(operation: &CounterOperation) -> i64 {
    match operation.action {
        CounterAction::Increment(exponent) => 1_i64.unbounded_shl(exponent.into()),
        CounterAction::Delete => 0,
        CounterAction::Read(total) | CounterAction::FinalRead(total) => total,
    }
}

/// Returns the increments that any of the operations added or read, as a bit mask.
fn union<'a>(operations: impl Iterator<Item = &'a CounterOperation>) -> i64 {
    operations.fold(0, |all, operation| all | amount(operation))
}

fn precedes(first: &CounterOperation, second: &CounterOperation) -> bool {
    completion(first).is_some_and(|completed| completed < second.invoked)
}
