//! What a check brings home, as lines of JSON: `docs/simulation.md` describes them.

use crate::oracle::{Checked, Final, History, KeyId, Read, Terms, Violation, Write, WriteId, check};
use crate::time::Nanos;
use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use std::io::BufRead;

/// Something that was done to the nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Note {
    /// When.
    pub at: Nanos,
    /// In the words of who did it.
    pub text: String,
}

/// A history, what it is judged by, and what happened beside it.
#[derive(Clone, Debug)]
pub struct Record {
    /// What is known of the table.
    pub terms: Terms,
    /// What clients asked and were told.
    pub history: History,
    /// What each key showed in the end, all replicas being asked; `None` if that was not to be had.
    pub end: Option<Final>,
    /// In the order of their times.
    pub notes: Vec<Note>,
}

/// What the oracles say.
pub struct Verdict {
    /// What was violated.
    pub violations: Vec<Violation>,
    /// What they looked at.
    pub checked: Checked,
}

/// One line. The first one gives the terms.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Terms(Terms),
    Write(WriteId, Write),
    Read(Read),
    ReadsFailed(u64),
    End(KeyId, Vec<String>),
    Note(Note),
}

/// No time of a history is later: sums of times stay numbers.
const TIME_MAX: Nanos = Nanos::MAX / 4;

impl Record {
    /// Asks the oracles.
    pub fn judge(&self) -> Verdict {
        let (violations, checked) = check(&self.history, self.terms, self.end.as_ref());
        Verdict { violations, checked }
    }

    /// Writes it as lines.
    pub fn save(&self, out: &mut impl std::io::Write) -> anyhow::Result<()> {
        let mut line = |line: Line| -> anyhow::Result<()> {
            serde_json::to_writer(&mut *out, &line)?;
            Ok(out.write_all(b"\n")?)
        };
        line(Line::Terms(self.terms))?;
        for (id, write) in self.history.writes.iter().enumerate() {
            line(Line::Write(id, write.clone()))?;
        }
        for read in &self.history.reads {
            line(Line::Read(read.clone()))?;
        }
        line(Line::ReadsFailed(self.history.reads_failed))?;
        for (key, values) in self.end.iter().flatten() {
            line(Line::End(*key, values.clone()))?;
        }
        self.notes.iter().try_for_each(|note| line(Line::Note(note.clone())))
    }

    /// Reads it from lines; an error names the line.
    pub fn load(lines: impl BufRead) -> anyhow::Result<Record> {
        let mut lines = lines.lines().enumerate().map(|(number, text)| {
            let line = text.map_err(anyhow::Error::from).and_then(|text| Ok(serde_json::from_str(&text)?));
            (number + 1, line.with_context(|| format!("line {}", number + 1)))
        });
        let first = lines.next().map(|(_, line)| line).transpose()?;
        let Some(Line::Terms(terms)) = first else { anyhow::bail!("line 1 has to give the terms") };
        let mut record = Record { terms, history: History::default(), end: None, notes: Vec::new() };
        for (number, line) in lines {
            record.add(line?).with_context(|| format!("line {number}"))?;
        }
        Ok(record)
    }

    fn add(&mut self, line: Line) -> anyhow::Result<()> {
        let History { writes, reads, reads_failed } = &mut self.history;
        match line {
            Line::Terms(_) => anyhow::bail!("terms are given once"),
            Line::Write(id, write) => {
                ensure!(id == writes.len(), "write {id}, where write {} has to come", writes.len());
                let earlier = writes.last().map_or(0, |last| last.invoked);
                ensure!(write.invoked >= earlier, "write {id} was asked for before the one above it");
                ensure!(write.invoked.max(write.ttl.unwrap_or(0)) < TIME_MAX, "that time never comes");
                ensure!(write.center < self.terms.copies.len(), "there is no data centre {}", write.center);
                writes.push(write);
            }
            Line::Read(read) => {
                ensure!(read.invoked <= read.completed, "it was answered before it was asked for");
                ensure!(read.completed < TIME_MAX, "that time never comes");
                ensure!(read.center < self.terms.copies.len(), "there is no data centre {}", read.center);
                reads.push(read);
            }
            Line::ReadsFailed(count) => *reads_failed = count,
            Line::End(key, values) => {
                self.end.get_or_insert_default().insert(key, values);
            }
            Line::Note(note) => self.notes.push(note),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::Rule;

    /// Two writes of one key, the second one over the first, each read at QUORUM; a third one that is in doubt.
    const RIGHT: &str = r#"{"terms":{"mode":"siblings","copies":[3,0],"disks_lost":0,"sloppy":false,"clocks_apart":0,"in_real_time":true}}
{"write":[0,{"key":7,"basis":"upsert","level":"Quorum","invoked":10,"outcome":{"acknowledged":20}}]}
{"write":[1,{"key":7,"basis":{"context":{"shown":[0],"at":40}},"level":"One","invoked":50,"outcome":{"acknowledged":60}}]}
{"write":[2,{"key":7,"basis":{"context":{"shown":[0],"at":40}},"level":"Quorum","invoked":70,"outcome":"unknown"}]}
{"read":{"key":7,"level":"Quorum","invoked":30,"completed":40,"values":["w0"]}}
{"read":{"key":7,"level":"All","invoked":90,"completed":95,"values":["w1"]}}
{"note":{"at":65,"text":"kill -9 n3"}}
{"end":[7,["w1"]]}
"#;

    fn broken(text: &str) -> Vec<Rule> {
        let record = Record::load(text.as_bytes()).unwrap();
        record.judge().violations.into_iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn an_acknowledged_write_that_is_taken_from_the_reads_is_reported() {
        assert_eq!(broken(RIGHT), []);
        let unread = RIGHT.replace(r#""values":["w0"]"#, r#""values":[]"#);
        assert_eq!(broken(&unread), [Rule::QuorumVisibility]);
        let lost = RIGHT.replace(r#"[7,["w1"]]"#, "[7,[]]");
        assert_eq!(broken(&lost), [Rule::AcknowledgedWriteLost, Rule::MonotonicReads]);
    }

    #[test]
    fn a_saved_record_is_the_same_again() {
        let mut saved = Vec::new();
        Record::load(RIGHT.as_bytes()).unwrap().save(&mut saved).unwrap();
        let mut again = Vec::new();
        Record::load(saved.as_slice()).unwrap().save(&mut again).unwrap();
        assert_eq!(String::from_utf8(saved), String::from_utf8(again));
    }

    #[test]
    fn a_line_that_makes_no_sense_is_named() {
        for (from, to, says) in [
            ("[1,{", "[4,{", "line 3: write 4, where write 1 has to come"),
            ("\"completed\":40", "\"completed\":4", "line 5: it was answered before"),
            ("{\"note\"", "{\"rumour\"", "line 7: unknown variant"),
            ("{\"terms\"", "\n{\"terms\"", "line 1: "),
        ] {
            let error = Record::load(RIGHT.replace(from, to).as_bytes()).unwrap_err();
            assert!(format!("{error:#}").contains(says), "{error:#}");
        }
    }
}
