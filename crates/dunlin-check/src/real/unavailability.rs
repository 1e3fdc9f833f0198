//! Measures unavailability: the longest periods in which clients got no successful response.

use super::record::RunRecord;
use crate::oracle::WriteOutcome;
use dunlin_types::Consistency;
use dunlin_types::time::Nanos;
use serde::{Deserialize, Serialize};

/// The longest periods without successful requests between one noted event (such as an injected fault) and
/// the next.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Unavailability {
    /// Time of the noted event, such as an injected fault, that starts this period.
    pub at: Nanos,
    /// Description of the noted event, such as an injected fault, that starts this period.
    pub after: String,
    /// The longest time without a successful read; `None` if the workload had already ended.
    pub reads: Option<Nanos>,
    /// The longest time without an acknowledged write; `None` if the workload had already ended.
    pub writes: Option<Nanos>,
}

/// Returns the longest times without a successful request, after the start of the run and after each noted
/// event. Requests at ALL are ignored, since they are rejected while a replica is down.
pub(super) fn unavailability_periods(record: &RunRecord) -> Vec<Unavailability> {
    let history = &record.history;
    let reads = history.reads.iter().filter(|read| read.level != Consistency::All);
    let reads = sorted(reads.map(|read| read.completed));
    let writes = history.writes.iter().filter(|write| write.level != Consistency::All);
    let writes = sorted(writes.filter_map(|write| match write.outcome {
        WriteOutcome::Acknowledged(at) => Some(at),
        _ => None,
    }));
    let invocations = history.reads.iter().map(|read| read.invoked);
    let invocations = invocations.chain(history.writes.iter().map(|write| write.invoked));
    let (begun, ended) = invocations.fold((Nanos::MAX, 0), |(first, last), at| (first.min(at), last.max(at)));
    let notes = record.notes.iter().map(|note| (note.at, note.text.clone()));
    let starts = std::iter::once((begun.min(ended), "the start".to_owned())).chain(notes);
    let ends = record.notes.iter().map(|note| note.at.min(ended)).chain([ended]);
    let silence = |((at, after), until)| Unavailability {
        at,
        after,
        reads: longest_gap(&reads, at, until),
        writes: longest_gap(&writes, at, until),
    };
    starts.zip(ends).map(silence).collect()
}

fn sorted(times: impl Iterator<Item = Nanos>) -> Vec<Nanos> {
    let mut times: Vec<Nanos> = times.collect();
    times.sort_unstable();
    times
}

/// Returns the longest interval between consecutive `times` within `from..until`, counting both ends; `None`
/// if the range is empty.
fn longest_gap(times: &[Nanos], from: Nanos, until: Nanos) -> Option<Nanos> {
    if until <= from {
        return None;
    }
    let within = &times[times.partition_point(|at| *at < from)..];
    let within = within.iter().copied().take_while(|at| *at < until).chain([until]);
    Some(within.fold((from, 0), |(last, longest), at| (at, longest.max(at - last))).1)
}

#[cfg(test)]
mod tests {
    use super::longest_gap;

    #[test]
    fn longest_gap_includes_the_interval_up_to_the_end() {
        assert_eq!(longest_gap(&[1, 12, 15, 40], 10, 30), Some(15));
        assert_eq!(longest_gap(&[1, 40], 10, 30), Some(20));
        assert_eq!(longest_gap(&[], 10, 10), None);
    }
}
