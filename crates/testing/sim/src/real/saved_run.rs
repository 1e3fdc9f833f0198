//! The contents of a history file; `design/testing/simulation.md` describes the format.

use super::serial_summary::SerialSummary;
use crate::oracle::linearizability::check_serial;
use crate::oracle::linearizability::history::{
    CounterAction, CounterOperation, INCREMENTS_MAX, RegisterOperation, SerialHistory,
};
use anyhow::{Context, bail, ensure};
use dunlin_check::oracle::{CheckAssumptions, RunHistory};
use dunlin_check::real::{CheckReport, HistoryLine, RunRecord};
use dunlin_types::time::Nanos;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};

/// Upper limit on times in a history file, so that sums of times cannot overflow.
const TIME_MAX: Nanos = Nanos::MAX / 4;

/// The record of a check, with its operations on registers, locks and counters.
#[derive(Clone, Debug)]
pub struct SavedRun {
    /// The reads and writes of keys, the final state and the notes.
    pub record: RunRecord,
    /// The operations on registers, locks and counters.
    pub serial: SerialHistory,
}

/// The lines that a history file may have besides those of [`HistoryLine`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SerialLine {
    Register(RegisterOperation),
    Counter(CounterOperation),
}

impl SavedRun {
    /// Checks both histories and builds the report.
    pub fn report(&self) -> CheckReport {
        let mut report = CheckReport::of(&self.record);
        // The nodes' clocks are unknown, so a lease may end at any time.
        let terms = CheckAssumptions { clocks_apart: Nanos::MAX, ..self.record.terms };
        report.violations.extend(check_serial(&self.serial, terms).iter().map(ToString::to_string));
        let totals = SerialSummary::of(&self.serial);
        report.other_totals = (totals != SerialSummary::default()).then(|| totals.to_string());
        report
    }

    /// Writes the run as JSON lines.
    ///
    /// # Errors
    ///
    /// Fails if `out` cannot be written.
    pub fn save(&self, out: &mut dyn Write) -> io::Result<()> {
        self.record.save(out)?;
        let registers = self.serial.registers.iter().cloned().map(SerialLine::Register);
        for line in registers.chain(self.serial.counters.iter().copied().map(SerialLine::Counter)) {
            writeln!(out, "{}", serde_json::to_string(&line)?)?;
        }
        Ok(())
    }

    /// Reads a run from JSON lines.
    ///
    /// # Errors
    ///
    /// Fails with the line number if a line is unreadable, malformed or inconsistent with earlier lines.
    pub fn load(input: impl BufRead) -> anyhow::Result<SavedRun> {
        let mut lines = input.lines();
        let first = lines.next().map(|text| anyhow::Ok(serde_json::from_str::<HistoryLine>(&text?)?));
        let Some(HistoryLine::Terms(terms)) = first.transpose().context("line 1")? else {
            bail!("line 1 must be the `terms` record, which describes the table and the run")
        };
        let record = RunRecord { terms, history: RunHistory::default(), end: None, notes: Vec::new() };
        let mut run = SavedRun { record, serial: SerialHistory::default() };
        for (index, text) in lines.enumerate() {
            let added = text.map_err(anyhow::Error::from).and_then(|text| run.add_line(&text));
            added.with_context(|| format!("line {}", index + 2))?;
        }
        Ok(run)
    }

    fn add_line(&mut self, text: &str) -> anyhow::Result<()> {
        let members: BTreeMap<String, IgnoredAny> = serde_json::from_str(text)?;
        if members.contains_key("register") || members.contains_key("counter") {
            self.add_serial(serde_json::from_str(text)?)
        } else {
            self.add(serde_json::from_str(text)?)
        }
    }

    fn add(&mut self, line: HistoryLine) -> anyhow::Result<()> {
        let RunHistory { writes, reads, reads_failed } = &mut self.record.history;
        match line {
            HistoryLine::Terms(_) => bail!("duplicate `terms` record"),
            HistoryLine::Write(id, write) => {
                ensure!(id == writes.len(), "found write {id}, expected write {}", writes.len());
                let earlier = writes.last().map_or(0, |last| last.invoked);
                ensure!(
                    write.invoked >= earlier,
                    "write {id} has start time {}, but the write before it has {earlier}: a history must \
                     list writes in the order in which they started",
                    write.invoked
                );
                ensure!(
                    write.invoked.max(write.ttl.unwrap_or(0)) < TIME_MAX,
                    "the write's time or TTL is out of range"
                );
                ensure!(
                    write.center < self.record.terms.copies.len(),
                    "there is no data centre {}",
                    write.center
                );
                writes.push(write);
            }
            HistoryLine::Read(read) => {
                ensure!(read.invoked <= read.completed, "the read completed before it was invoked");
                ensure!(read.completed < TIME_MAX, "the read's time is out of range");
                ensure!(
                    read.center < self.record.terms.copies.len(),
                    "there is no data centre {}",
                    read.center
                );
                reads.push(read);
            }
            HistoryLine::ReadsFailed(count) => *reads_failed = count,
            HistoryLine::End(key, values) => {
                self.record.end.get_or_insert_default().insert(key, values);
            }
            HistoryLine::Note(note) => self.record.notes.push(note),
        }
        Ok(())
    }

    fn add_serial(&mut self, line: SerialLine) -> anyhow::Result<()> {
        match line {
            SerialLine::Register(operation) => {
                let times = operation.responses.iter().map(|(at, _)| *at);
                let times = [operation.invoked].into_iter().chain(times).chain([TIME_MAX]);
                ensure!(times.is_sorted(), "the operation's times are out of order or out of range");
                self.serial.registers.push(operation);
            }
            SerialLine::Counter(operation) => {
                let CounterOperation { action, center, .. } = operation;
                let is_valid = !matches!(action, CounterAction::Increment(INCREMENTS_MAX..));
                ensure!(is_valid, "an increment's exponent must be below {INCREMENTS_MAX}");
                ensure!(center < self.record.terms.copies.len(), "there is no data centre {center}");
                self.serial.counters.push(operation);
            }
        }
        Ok(())
    }
}
