//! What came of a check: as JSON, and as text for people.

use super::record::Record;
use super::silence::{Silence, silences};
use crate::time::{Nanos, SECOND};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Violations that the text shows.
const SHOWN_MAX: usize = 20;

/// What was done, and the verdict.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// Writes that were acknowledged.
    pub writes_acknowledged: u64,
    /// Those that were certainly not applied.
    pub writes_refused: u64,
    /// Those of which nobody knows.
    pub writes_in_doubt: u64,
    /// Reads that were answered.
    pub reads_answered: usize,
    /// Those that were not.
    pub reads_failed: u64,
    /// Reads that the oracles looked at.
    pub reads_judged: u64,
    /// Times that a read had to include a write.
    pub obligations: u64,
    /// How often what went wrong for clients.
    pub failures: BTreeMap<String, u64>,
    /// Longest times without an answer, nanoseconds.
    pub silences: Vec<Silence>,
    /// Promises that were broken.
    pub violations: Vec<String>,
    /// The table, if it was not dropped.
    pub table_left: Option<String>,
}

impl Report {
    /// Judges a history.
    pub fn of(record: &Record) -> Report {
        let verdict = record.judge();
        let [writes_acknowledged, writes_refused, writes_in_doubt] = record.history.outcomes();
        Report {
            writes_acknowledged,
            writes_refused,
            writes_in_doubt,
            reads_answered: record.history.reads.len(),
            reads_failed: record.history.reads_failed,
            reads_judged: verdict.checked.reads,
            obligations: verdict.checked.obligations,
            failures: BTreeMap::new(),
            silences: silences(record),
            violations: verdict.violations.iter().map(ToString::to_string).collect(),
            table_left: None,
        }
    }

    /// Whether nothing was violated. Requests that failed, and said so, violate nothing.
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, times) in &self.failures {
            writeln!(f, "{times:>8} times {what}")?;
        }
        let seconds = |time: Nanos| time as f64 / SECOND as f64;
        writeln!(
            f,
            "      at  longest time without an answered read, an acknowledged write (levels below ALL)"
        )?;
        for silence in &self.silences {
            let [reads, writes] = [silence.reads, silence.writes]
                .map(|time| time.map_or_else(|| "-".to_owned(), |time| format!("{:.3} s", seconds(time))));
            writeln!(f, "{:>6.1} s {reads:>10} {writes:>10}  after {}", seconds(silence.at), silence.after)?;
        }
        writeln!(
            f,
            "writes: {} acknowledged, {} refused, {} in doubt; reads: {} answered, {} failed; {} reads judged, {} obligations",
            self.writes_acknowledged,
            self.writes_refused,
            self.writes_in_doubt,
            self.reads_answered,
            self.reads_failed,
            self.reads_judged,
            self.obligations,
        )?;
        for violation in self.violations.iter().take(SHOWN_MAX) {
            writeln!(f, "  {violation}")?;
        }
        if let Some(table) = &self.table_left {
            writeln!(f, "{table} is left for a look; drop its keyspace afterwards")?;
        }
        match self.violations.len() {
            0 => write!(f, "no violation"),
            several => write!(f, "{several} violations"),
        }
    }
}
