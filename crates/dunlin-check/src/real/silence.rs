//! For how long clients went without an answer.

use super::record::Record;
use crate::oracle::Outcome;
use crate::time::Nanos;
use dunlin_types::Consistency;
use serde::{Deserialize, Serialize};

/// After something was done to the nodes, until the next thing was.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Silence {
    /// When that was.
    pub at: Nanos,
    /// What it was.
    pub after: String,
    /// The longest time without an answered read; `None` if clients asked nothing any more.
    pub reads: Option<Nanos>,
    /// The longest time without an acknowledged write, likewise.
    pub writes: Option<Nanos>,
}

/// One for each note and one for the time before. Level ALL is left out: it is refused while a replica is away.
pub(super) fn silences(record: &Record) -> Vec<Silence> {
    let history = &record.history;
    let reads = history.reads.iter().filter(|read| read.level != Consistency::All);
    let reads = sorted(reads.map(|read| read.completed));
    let writes = history.writes.iter().filter(|write| write.level != Consistency::All);
    let writes = sorted(writes.filter_map(|write| match write.outcome {
        Outcome::Acknowledged(at) => Some(at),
        _ => None,
    }));
    let asked = history.reads.iter().map(|read| read.invoked);
    let asked = asked.chain(history.writes.iter().map(|write| write.invoked));
    let (begun, ended) = asked.fold((Nanos::MAX, 0), |(first, last), at| (first.min(at), last.max(at)));
    let notes = record.notes.iter().map(|note| (note.at, note.text.clone()));
    let starts = std::iter::once((begun.min(ended), "the start".to_owned())).chain(notes);
    let ends = record.notes.iter().map(|note| note.at.min(ended)).chain([ended]);
    let silence = |((at, after), until)| Silence {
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

/// Between neighbours among these times and the two ends.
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
    fn a_gap_is_also_one_that_nothing_ends() {
        assert_eq!(longest_gap(&[1, 12, 15, 40], 10, 30), Some(15));
        assert_eq!(longest_gap(&[1, 40], 10, 30), Some(20));
        assert_eq!(longest_gap(&[], 10, 10), None);
    }
}
