//! A Dunlin node: its configuration, the assembly of its components, their start and stop order, and background
//! maintenance. It performs I/O only through the I/O traits, so it runs both in `dunlin-server`, on [`runtime`], and in
//! the simulator.
//!
//! Start reading at [`Node`], then [`dunlin_cluster`] (how nodes form a cluster), [`dunlin_local_replica`] (how a write
//! becomes durable) and [`dunlin_query`] (how a statement becomes a request).

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod certificates;
pub mod config;
pub mod handler;
pub mod logins;
pub mod maintenance;
mod node;
pub mod observability;
pub mod runtime;
pub mod settings;
pub mod tables;
pub mod worker_ports;

pub use node::{Node, NodeParts, Worker, WorkerParts, load_bytes};
