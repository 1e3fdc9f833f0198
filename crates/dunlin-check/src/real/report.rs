//! The report of a consistency check, as JSON and as text.

use super::record::RunRecord;
use super::unavailability::{Unavailability, unavailability_periods};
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
        let (violations, checked) = record.check();
        let [writes_acknowledged, writes_rejected, writes_unknown] = record.history.outcomes();
        CheckReport {
            writes_acknowledged,
            writes_rejected,
            writes_unknown,
            reads_succeeded: record.history.reads.len(),
            reads_failed: record.history.reads_failed,
            reads_checked: checked.reads,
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
