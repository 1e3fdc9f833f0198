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
        let mut operations: Vec<_> = self.reads.iter().copied().filter(|read| self.is_quorum(read)).collect();
        let seen = union(operations.iter());
        for &write in self.increments.iter().chain(&self.deletions) {
            // Below a quorum, reads may see a write at any time after its acknowledgement.
            let outcome = if self.is_quorum(&write) { write.outcome } else { WriteOutcome::Unknown };
            if outcome != WriteOutcome::Unknown || amount(&write) & !seen == 0 {
                operations.push(CounterOperation { outcome, ..write });
            }
        }
        linearize(&operations, Rule::WRONG_TOTAL)
    }
}

impl SequentialOperation for CounterOperation {
    type State = i64;

    fn interval(&self) -> (Nanos, Option<Nanos>) {
        match self.outcome {
            WriteOutcome::Acknowledged(at) => (self.invoked, Some(at)),
            WriteOutcome::NotApplied | WriteOutcome::Unknown => (self.invoked, None),
        }
    }

    fn apply(&self, total: &i64) -> Option<i64> {
        match self.action {
            CounterAction::Increment(_) => total.checked_add(amount(self)),
            CounterAction::Delete => Some(0),
            CounterAction::Read(read) | CounterAction::FinalRead(read) => (read == *total).then_some(read),
        }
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
    first.interval().1.is_some_and(|completed| completed < second.invoked)
}
