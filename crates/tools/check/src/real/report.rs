//! The report of a consistency check, as JSON and as text. It includes the longest periods in which clients got no
//! successful response.

use super::record::RunRecord;
use crate::oracle::WriteOutcome;
use dunlin_types::Consistency;
use dunlin_types::time::{Nanos, SECOND};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of violations listed in the text report.
const SHOWN_MAX: usize = 20;

/// Operation counts and verdict of a consistency check.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckReport {
    /// Number of acknowledged writes.
    pub writes_acknowledged: u64,
    /// Number of writes that were certainly not applied.
    pub writes_rejected: u64,
    /// Number of writes with an unknown outcome.
    pub writes_unknown: u64,
    /// Number of successful reads.
    pub reads_succeeded: usize,
    /// Number of failed reads.
    pub reads_failed: u64,
    /// Number of reads checked against the consistency rules.
    pub reads_checked: u64,
    /// A line of the text report with the totals of further workloads, if the caller ran any.
    #[serde(skip)]
    pub other_totals: Option<String>,
    /// Number of client failures, by error code or description.
    pub failures: BTreeMap<String, u64>,
    /// The longest periods without a successful read or write after each noted event (such as an injected
    /// fault), in nanoseconds.
    pub silences: Vec<Unavailability>,
    /// Descriptions of the violations found.
    pub violations: Vec<String>,
    /// Name of the test table, if it was kept for inspection or could not be dropped.
    pub table_left: Option<String>,
}

impl CheckReport {
    /// Checks a recorded run and builds its report.
    pub fn of(record: &RunRecord) -> CheckReport {
        let (violations, reads_checked) = record.check();
        let [writes_acknowledged, writes_rejected, writes_unknown] = record.history.outcomes();
        CheckReport {
            writes_acknowledged,
            writes_rejected,
            writes_unknown,
            reads_succeeded: record.history.reads.len(),
            reads_failed: record.history.reads_failed,
            reads_checked,
            other_totals: None,
            failures: BTreeMap::new(),
            silences: unavailability_periods(record),
            violations: violations.iter().map(ToString::to_string).collect(),
            table_left: None,
        }
    }

    /// Returns whether no rule was violated. Requests that reported a failure are not violations.
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for CheckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (failure, times) in &self.failures {
            writeln!(f, "{times:>8} times {failure}")?;
        }

        let seconds = |time: Nanos| time as f64 / SECOND as f64;
        writeln!(
            f,
            "      at  longest time without a successful read, an acknowledged write (levels below ALL)"
        )?;
        for silence in &self.silences {
            let [reads, writes] = [silence.reads, silence.writes]
                .map(|time| time.map_or_else(|| "-".to_owned(), |time| format!("{:.3} s", seconds(time))));
            writeln!(f, "{:>6.1} s {reads:>10} {writes:>10}  after {}", seconds(silence.at), silence.after)?;
        }

        writeln!(
            f,
            "writes: {} acknowledged, {} rejected, {} unknown; reads: {} succeeded, {} failed; {} reads \
             checked",
            self.writes_acknowledged,
            self.writes_rejected,
            self.writes_unknown,
            self.reads_succeeded,
            self.reads_failed,
            self.reads_checked,
        )?;
        if let Some(totals) = &self.other_totals {
            writeln!(f, "{totals}")?;
        }

        for violation in self.violations.iter().take(SHOWN_MAX) {
            writeln!(f, "  {violation}")?;
        }
        if let Some(table) = &self.table_left {
            writeln!(f, "{table} was kept for inspection; drop its keyspace afterwards")?;
        }
        match self.violations.len() {
            0 => write!(f, "no violation"),
            several => write!(f, "{several} violations"),
        }
    }
}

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
fn unavailability_periods(record: &RunRecord) -> Vec<Unavailability> {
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
