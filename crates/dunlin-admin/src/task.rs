//! What operators have started and what may take hours.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Answer to `compact`, `verify`, `scrub`, `cleanup`, `restore` and `task`: how far it is.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Task {
    /// Its number on this node.
    pub id: u64,
    /// What it is.
    pub verb: String,
    /// Whether it runs or waits.
    pub running: bool,
    /// The table that it is at.
    pub table: String,
    /// The file that it is at.
    pub file: String,
    /// Done of that table.
    pub bytes_done: u64,
    /// Of so much.
    pub bytes_total: u64,
    /// How much of all of it is done, 0 to 1.
    pub share: f64,
    /// Time left at the pace so far, while it runs.
    pub eta_s: Option<u64>,
    /// What came of it, by verb: [`crate::Verified`], [`crate::Scrubbed`], or what is only printed.
    pub result: Value,
    /// Why it failed.
    pub error: Option<String>,
}

/// Answer to `tasks`: those that run or wait and the last that have ended, repairs among them.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskList {
    /// By number.
    pub tasks: Vec<Task>,
}
