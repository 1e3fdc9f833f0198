//! A few replicas in one thread, for the tests of the coordinator, compare-and-set, `WATCH` and repair.
//!
//! The nodes run on the executor and the network of [`dunlin_testkit`], and each has the real store on an in-memory
//! disk. They have no gossip or membership: a test sets their views. This crate depends on no crate above the store,
//! so that a change to the coordinator compiles little before its tests run. The tests of those crates add their own
//! receivers with [`ReplicaHandler::add_receivers`].

#![allow(clippy::unwrap_used, reason = "a failure of test support is a failure of the test")]

mod cluster;
pub mod conformance;
mod network;
mod node;
mod store;
pub mod wide_table;

pub use cluster::{
    EditWrite, RequestTestCluster, context, host, insert, key, member, member_in, table, text_table,
    visible_values,
};
pub use network::{RecordingNetwork, VirtualTime};
pub use node::{RecordingPeerSync, ReplicaHandler, TestClusterNode};
pub use store::{FaultyStore, StoreFaults};
