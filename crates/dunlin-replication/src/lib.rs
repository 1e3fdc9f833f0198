//! Dynamo-style replication: coordinator, replica, hinted handoff, batch log, compare-and-set, watches, read
//! repair, Merkle repair and range transfer.
//!
//! Each node has one [`core::ReplicationCore`] (its runtime, transport, store and settings). A
//! [`coordinator::Coordinator`] serves clients on top of it, and a [`replica::Replica`] serves other nodes.
//! Cluster state is supplied as an immutable [`view::View`].
//!
//! `ARCHITECTURE.md` follows each kind of request through the modules.

// Lets unit tests compile the source of `dunlin_testkit::MemoryStore`.
#[cfg(test)]
extern crate self as dunlin_replication;

pub mod batch_log;
pub mod config;
pub mod context_token;
pub mod coordinator;
pub mod core;
mod folded_rows;
pub mod foreground;
pub mod handover;
pub mod hints;
pub mod hot_keys;
pub mod incomplete_ranges;
pub mod index_step;
pub mod large_siblings;
pub mod latencies;
pub mod local;
pub mod message;
mod ownership_change;
pub mod paxos;
pub mod paxos_table;
pub mod peer;
pub mod quorum;
pub mod readiness;
mod record_page;
pub mod reloadable;
pub mod repair;
pub mod replica;
mod replica_checks;
mod replica_set;
pub mod scan_step;
pub mod snapshot;
pub mod speculative_retry;
pub mod store;
mod throttle;
pub mod trace;
pub mod transfer;
pub mod unfinished_registers;
mod unknown_tables;
pub mod unowned_writes;
pub mod view;
pub mod views;
#[cfg(test)]
mod views_tests;
pub mod watch;

// `views` imports these names from here, so that `tests/interleavings.rs` can substitute model-checked
// versions.
use arc_swap::{ArcSwap, Guard};
