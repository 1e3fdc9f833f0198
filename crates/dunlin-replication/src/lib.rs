//! The Dynamo part: coordinator, replica, hints, read repair, Merkle repair, range transfer.
//!
//! A node has one [`core::Core`] (its doors), one [`coordinator::Coordinator`] for clients and one
//! [`replica::Replica`] for other nodes over it. What the node knows of its cluster comes in as an
//! immutable [`view::View`]. Follow a write: `coordinator/put.rs` -> `coordinator/coordinate.rs` (at a
//! replica: mint the version) -> `coordinator/spread.rs` (send, count) -> `replica.rs` (at the others). A read:
//! `coordinator/get.rs` -> `coordinator/tracker.rs` -> `coordinator/read_repair.rs`.

pub mod config;
pub mod context_token;
pub mod coordinator;
pub mod core;
pub mod crowds;
pub mod door;
pub mod foreground;
pub mod gaps;
pub mod handover;
pub mod hints;
pub mod keep;
pub mod latencies;
pub mod live;
pub mod local;
pub mod message;
mod pace;
pub mod patience;
pub mod peer;
pub mod quorum;
pub mod repair;
pub mod replica;
mod replica_set;
pub mod samples;
mod shift;
pub mod store;
pub mod testkit;
pub mod trace;
pub mod transfer;
mod unknown;
pub mod view;
