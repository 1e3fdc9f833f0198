//! Dynamo-style replication: coordinator, replica, hinted handoff, batch log, read repair, and the state
//! of ranges.
//!
//! Each node has one [`core::ReplicationCore`] (its runtime, transport, store and settings). A
//! [`coordinator::Coordinator`] serves clients on top of it, and a [`replica::Replica`] serves other nodes.
//! Cluster state is supplied as an immutable [`view::View`].
//!
//! `ARCHITECTURE.md` follows each kind of request through the modules.

pub mod batch;
pub mod config;
pub mod coordinator;
pub mod core;
pub mod hints;
pub mod load;
pub mod message;
pub mod paxos_table;
pub mod quorum;
pub mod ranges;
pub mod read;
pub mod readiness;
pub mod reloadable;
pub mod replica;
pub mod trace;
pub mod unfinished_registers;
pub mod view;
pub mod write;
