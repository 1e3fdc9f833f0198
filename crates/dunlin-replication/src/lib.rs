//! Dynamo-style replication: coordinator, replica, hinted handoff, batch log, read repair,
//! Merkle repair and range transfer.
//!
//! Each node has one [`core::ReplicationCore`] (its runtime, transport, store and settings). A
//! [`coordinator::Coordinator`] serves clients on top of it, and a [`replica::Replica`] serves other nodes.
//! Cluster state is supplied as an immutable [`view::View`].
//!
//! `ARCHITECTURE.md` follows each kind of request through the modules.

// Lets unit tests compile the source of `dunlin_testkit::MemoryStore`.
#[cfg(test)]
extern crate self as dunlin_replication;

pub mod batch;
pub mod config;
pub mod coordinator;
pub mod core;
pub mod handover;
pub mod hints;
pub mod incomplete_ranges;
pub mod load;
pub mod message;
mod ownership_change;
pub mod paxos_table;
pub mod quorum;
pub mod read;
pub mod readiness;
pub mod reloadable;
pub mod repair;
pub mod replica;
pub mod trace;
pub mod transfer;
pub mod unfinished_registers;
pub mod unowned_writes;
pub mod view;
pub mod write;
