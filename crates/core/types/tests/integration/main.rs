//! Tests of records, rows and the schema.

#![allow(clippy::unwrap_used, reason = "test code may unwrap")]

mod cell_history;
mod counter_history;
mod elements;
mod folding;
mod format6;
mod partitions;
mod paxos_records;
mod random;
mod record_kinds;
mod records;
mod rows;
mod runtime;
mod schema;
mod sibling_rows;
mod snapshots;
mod tables;
mod watch;
