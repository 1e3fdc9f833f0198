//! Checks real, running clusters with the simulator's history checkers.
//!
//! A [`CheckRun`] sends the simulator's kind of workload to running nodes while faults are injected
//! externally, and produces a [`RunRecord`]: the client history and the final state. The record is checked
//! immediately, or later from a file. Only `nodes.rs` uses clocks, timers, sockets, files and signals.

mod client;
mod nodes;
mod record;
mod report;
mod run;
mod state;

pub use nodes::{ClusterUnderTest, connector, write_file};
pub use record::{HistoryLine, Note, RunRecord};
pub use report::{CheckReport, Unavailability};
pub use state::{CheckOptions, CheckRun, failure_kind};
