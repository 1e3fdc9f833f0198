//! The vector clocks that `explain` reports.
//!
//! An actor is a node's name, followed by `@` and a generation unless it is the node's latest start.
//! `docs/operating/failures.md` lists the other actors.

use dunlin_types::display::listed;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Dotted version vector of one row of a `siblings` table, on one replica.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RowClock {
    /// Primary key of the row, written as in a CQL statement.
    pub key: String,
    /// The versions that the replica stores, sorted by actor.
    pub siblings: Vec<SiblingDot>,
    /// The writes that the replica has seen, including superseded ones, sorted by actor.
    pub vector: Vec<ClockEntry>,
}

impl RowClock {
    /// Formats the siblings, as in `n1:3, n3:1 (tombstone)`.
    pub fn dots(&self) -> String {
        listed(&self.siblings)
    }

    /// Formats the version vector, as in `{n1:3, n3:1}`.
    pub fn version_vector(&self) -> String {
        format!("{{{}}}", listed(&self.vector))
    }
}

/// The write that created a sibling.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiblingDot {
    /// Actor that coordinated the write.
    pub actor: String,
    /// The actor's counter, which all keys share.
    pub counter: u64,
    /// `value`, `tombstone` or `expired`.
    pub state: String,
}

impl fmt::Display for SiblingDot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SiblingDot { actor, counter, state } = self;
        match state.as_str() {
            "value" => write!(f, "{actor}:{counter}"),
            _ => write!(f, "{actor}:{counter} ({state})"),
        }
    }
}

/// Consecutive writes of one actor that a replica has seen.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockEntry {
    /// Actor that coordinated the writes.
    pub actor: String,
    /// Lowest counter; 1 unless the entry leaves out earlier writes.
    pub first: u64,
    /// Highest counter; `None` if the entry covers all writes of this and of every earlier start of the node.
    pub last: Option<u64>,
}

impl fmt::Display for ClockEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let actor = &self.actor;
        match (self.first, self.last) {
            (_, None) => write!(f, "{actor}:all"),
            (1, Some(last)) => write!(f, "{actor}:{last}"),
            (first, Some(last)) => write!(f, "{actor}:{first}-{last}"),
        }
    }
}
