//! Checks real, running clusters with the simulator's history checkers.
//!
//! A [`CheckRun`] sends the simulator's kind of workload to running nodes while faults are injected
//! externally, and produces a [`RunRecord`]: the client history and the final state. The record is checked
//! immediately, or later from a file. Only `nodes.rs` uses clocks, timers, sockets, files, signals and
//! threads.

mod client;
mod jepsen;
mod nodes;
mod record;
mod report;
mod run;
mod serial_client;
mod serial_statement;
mod serial_summary;
mod state;
mod unavailability;

pub use jepsen::JepsenFormat;
pub use nodes::{ClusterUnderTest, block_on, connector};
pub use record::{CheckVerdict, Note, RunRecord, SerialChecker};
pub use report::CheckReport;
pub use serial_summary::SerialSummary;
pub use state::{CheckOptions, CheckRun, SerialLoad};
pub use unavailability::Unavailability;
