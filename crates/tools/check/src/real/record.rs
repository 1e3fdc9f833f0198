//! The recorded result of a consistency check, stored as JSON lines; `design/testing/simulation.md` describes the
//! format.

use crate::oracle::{
    CheckAssumptions, FinalValues, HistoryRead, HistoryWrite, KeyId, RunHistory, Violation, WriteId, check,
};
use dunlin_types::time::Nanos;
use serde::{Deserialize, Serialize};
use std::io::{self, Write};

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
    /// The final values of each key, read at ALL; `None` if they could not be read.
    pub end: Option<FinalValues>,
    /// Notes of external events, in time order.
    pub notes: Vec<Note>,
}

/// One line of a history file.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryLine {
    /// The first line.
    Terms(CheckAssumptions),
    /// A write. These lines are in the order of their ids.
    Write(WriteId, HistoryWrite),
    /// A successful read.
    Read(HistoryRead),
    /// The number of failed reads.
    ReadsFailed(u64),
    /// The final values of a key.
    End(KeyId, Vec<String>),
    /// An external event.
    Note(Note),
}

impl RunRecord {
    /// Checks the recorded history against all consistency rules; see [`check()`].
    pub fn check(&self) -> (Vec<Violation>, u64) {
        check(&self.history, self.terms, self.end.as_ref())
    }

    /// Writes the record as JSON lines.
    ///
    /// # Errors
    ///
    /// Fails if `out` cannot be written.
    pub fn save(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut line = |line: HistoryLine| -> io::Result<()> {
            serde_json::to_writer(&mut *out, &line)?;
            out.write_all(b"\n")
        };
        line(HistoryLine::Terms(self.terms))?;
        for (id, write) in self.history.writes.iter().enumerate() {
            line(HistoryLine::Write(id, write.clone()))?;
        }
        for read in &self.history.reads {
            line(HistoryLine::Read(read.clone()))?;
        }
        line(HistoryLine::ReadsFailed(self.history.reads_failed))?;
        for (key, values) in self.end.iter().flatten() {
            line(HistoryLine::End(*key, values.clone()))?;
        }
        self.notes.iter().try_for_each(|note| line(HistoryLine::Note(note.clone())))
    }
}
