//! The recorded result of a consistency check, stored as JSON lines; `docs/simulation.md` describes the
//! format.

use crate::oracle::{
    CheckAssumptions, CheckCounts, FinalValues, HistoryRead, HistoryWrite, KeyId, RunHistory, Violation,
    WriteId, check,
};
use crate::serial::{CounterAction, CounterOperation, INCREMENTS_MAX, RegisterOperation, SerialHistory};
use anyhow::{Context, ensure};
use dunlin_types::time::Nanos;
use serde::{Deserialize, Serialize};
use std::io::BufRead;

/// A linearizability checker. The caller supplies it, so that the installed tools do not include one.
pub type SerialChecker = fn(&SerialHistory, CheckAssumptions) -> Vec<Violation>;

/// A timestamped note of an external event during a consistency check, such as an injected fault.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Note {
    /// Time of the event.
    pub at: Nanos,
    /// Description of the event, as written by the fault injector.
    pub text: String,
}

/// Everything recorded by a consistency check: the history, the assumptions for checking it, the final state
/// and the notes.
#[derive(Clone, Debug)]
pub struct RunRecord {
    /// The assumptions under which the history is checked.
    pub terms: CheckAssumptions,
    /// The clients' requests and their outcomes.
    pub history: RunHistory,
    /// The operations on registers, locks and counters.
    pub serial: SerialHistory,
    /// The final values of each key, read at ALL; `None` if they could not be read.
    pub end: Option<FinalValues>,
    /// Notes of external events, in time order.
    pub notes: Vec<Note>,
}

/// The result of checking a recorded run.
pub struct CheckVerdict {
    /// The violations found.
    pub violations: Vec<Violation>,
    /// Counts of what was checked.
    pub checked: CheckCounts,
}

/// One line of a history file. The first line must be `Terms`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum HistoryLine {
    Terms(CheckAssumptions),
    Write(WriteId, HistoryWrite),
    Read(HistoryRead),
    ReadsFailed(u64),
    Register(RegisterOperation),
    Counter(CounterOperation),
    End(KeyId, Vec<String>),
    Note(Note),
}

/// Upper limit on times in a history file, so that sums of times cannot overflow.
const TIME_MAX: Nanos = Nanos::MAX / 4;

impl RunRecord {
    /// Checks the recorded history against all consistency rules.
    pub fn check(&self) -> CheckVerdict {
        let (violations, checked) = check(&self.history, self.terms, self.end.as_ref());
        CheckVerdict { violations, checked }
    }

    /// Writes the record as JSON lines.
    ///
    /// # Errors
    ///
    /// Fails if `out` cannot be written.
    pub fn save(&self, out: &mut impl std::io::Write) -> anyhow::Result<()> {
        let mut line = |line: HistoryLine| -> anyhow::Result<()> {
            serde_json::to_writer(&mut *out, &line)?;
            Ok(out.write_all(b"\n")?)
        };
        line(HistoryLine::Terms(self.terms))?;
        for (id, write) in self.history.writes.iter().enumerate() {
            line(HistoryLine::Write(id, write.clone()))?;
        }
        for read in &self.history.reads {
            line(HistoryLine::Read(read.clone()))?;
        }
        line(HistoryLine::ReadsFailed(self.history.reads_failed))?;
        self.serial.registers.iter().cloned().map(HistoryLine::Register).try_for_each(&mut line)?;
        self.serial.counters.iter().copied().map(HistoryLine::Counter).try_for_each(&mut line)?;
        for (key, values) in self.end.iter().flatten() {
            line(HistoryLine::End(*key, values.clone()))?;
        }
        self.notes.iter().try_for_each(|note| line(HistoryLine::Note(note.clone())))
    }

    /// Reads a record from JSON lines.
    ///
    /// # Errors
    ///
    /// Fails with the line number if a line is unreadable, malformed or inconsistent with earlier lines.
    pub fn load(lines: impl BufRead) -> anyhow::Result<RunRecord> {
        let mut lines = lines.lines().enumerate().map(|(number, text)| {
            let line = text.map_err(anyhow::Error::from).and_then(|text| Ok(serde_json::from_str(&text)?));
            (number + 1, line.with_context(|| format!("line {}", number + 1)))
        });
        let first = lines.next().map(|(_, line)| line).transpose()?;
        let Some(HistoryLine::Terms(terms)) = first else {
            anyhow::bail!("line 1 must be the `terms` record, which describes the table and the run")
        };
        let mut record = RunRecord {
            terms,
            history: RunHistory::default(),
            serial: SerialHistory::default(),
            end: None,
            notes: Vec::new(),
        };
        for (number, line) in lines {
            record.add(line?).with_context(|| format!("line {number}"))?;
        }
        Ok(record)
    }

    fn add(&mut self, line: HistoryLine) -> anyhow::Result<()> {
        let RunHistory { writes, reads, reads_failed } = &mut self.history;
        match line {
            HistoryLine::Terms(_) => anyhow::bail!("duplicate `terms` record"),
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
                ensure!(write.center < self.terms.copies.len(), "there is no data centre {}", write.center);
                writes.push(write);
            }
            HistoryLine::Read(read) => {
                ensure!(read.invoked <= read.completed, "the read completed before it was invoked");
                ensure!(read.completed < TIME_MAX, "the read's time is out of range");
                ensure!(read.center < self.terms.copies.len(), "there is no data centre {}", read.center);
                reads.push(read);
            }
            HistoryLine::ReadsFailed(count) => *reads_failed = count,
            HistoryLine::Register(operation) => {
                let times = operation.responses.iter().map(|(at, _)| *at);
                let times = [operation.invoked].into_iter().chain(times).chain([TIME_MAX]);
                ensure!(times.is_sorted(), "the operation's times are out of order or out of range");
                self.serial.registers.push(operation);
            }
            HistoryLine::Counter(operation) => {
                let CounterOperation { action, center, .. } = operation;
                let is_valid = !matches!(action, CounterAction::Increment(INCREMENTS_MAX..));
                ensure!(is_valid, "an increment's exponent must be below {INCREMENTS_MAX}");
                ensure!(center < self.terms.copies.len(), "there is no data centre {center}");
                self.serial.counters.push(operation);
            }
            HistoryLine::End(key, values) => {
                self.end.get_or_insert_default().insert(key, values);
            }
            HistoryLine::Note(note) => self.notes.push(note),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::Rule;

    /// A valid history: two writes of one key, the second superseding the first, each read back; and a third
    /// write with an unknown outcome.
    const VALID: &str = r#"{"terms":{"mode":"siblings","copies":[3,0],"disks_lost":0,"sloppy":false,"clocks_apart":0,"in_real_time":true}}
{"write":[0,{"key":7,"basis":"upsert","level":"Quorum","invoked":10,"outcome":{"acknowledged":20}}]}
{"write":[1,{"key":7,"basis":{"context":{"shown":[0],"at":40}},"level":"One","invoked":50,"outcome":{"acknowledged":60}}]}
{"write":[2,{"key":7,"basis":{"context":{"shown":[0],"at":40}},"level":"Quorum","invoked":70,"outcome":"unknown"}]}
{"read":{"key":7,"level":"Quorum","invoked":30,"completed":40,"values":["w0"]}}
{"read":{"key":7,"level":"All","invoked":90,"completed":95,"values":["w1"]}}
{"note":{"at":65,"text":"kill -9 n3"}}
{"end":[7,["w1"]]}
{"register":{"partition":1,"invoked":5,"conditions":[[0,"absent"]],"writes":[[0,8]],"responses":[[6,"unknown"],[9,{"applied":77}]]}}
{"counter":{"counter":1,"action":{"increment":3},"level":"Quorum","center":0,"invoked":5,"outcome":"unknown"}}
"#;

    fn violated_rules(text: &str) -> Vec<Rule> {
        let record = RunRecord::load(text.as_bytes()).unwrap();
        record.check().violations.into_iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn missing_acknowledged_write_is_reported() {
        assert_eq!(violated_rules(VALID), []);
        let unread = VALID.replace(r#""values":["w0"]"#, r#""values":[]"#);
        assert_eq!(violated_rules(&unread), [Rule::QuorumVisibility]);
        let lost = VALID.replace(r#"[7,["w1"]]"#, "[7,[]]");
        assert_eq!(violated_rules(&lost), [Rule::AcknowledgedWriteLost, Rule::MonotonicReads]);
    }

    #[test]
    fn record_round_trips() {
        let mut saved = Vec::new();
        RunRecord::load(VALID.as_bytes()).unwrap().save(&mut saved).unwrap();
        let mut again = Vec::new();
        RunRecord::load(saved.as_slice()).unwrap().save(&mut again).unwrap();
        assert_eq!(String::from_utf8(saved), String::from_utf8(again.clone()));
        let serial = RunRecord::load(again.as_slice()).unwrap().serial;
        assert_eq!((serial.registers.len(), serial.counters.len()), (1, 1));
    }

    #[test]
    fn invalid_line_is_reported_with_its_number() {
        for (from, to, says) in [
            ("[1,{", "[4,{", "line 3: found write 4, expected write 1"),
            ("\"completed\":40", "\"completed\":4", "line 5: the read completed before"),
            ("{\"note\"", "{\"rumour\"", "line 7: unknown variant"),
            ("{\"terms\"", "\n{\"terms\"", "line 1: "),
            ("[9,{", "[2,{", "line 9: the operation's times are out of order"),
            ("\"increment\":3", "\"increment\":64", "line 10: an increment's exponent"),
        ] {
            let error = RunRecord::load(VALID.replace(from, to).as_bytes()).unwrap_err();
            assert!(format!("{error:#}").contains(says), "{error:#}");
        }
    }
}
