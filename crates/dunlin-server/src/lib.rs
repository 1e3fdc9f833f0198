//! The Dunlin node: configuration, startup and shutdown, admin HTTP, metrics and background
//! maintenance.
//!
//! [`process`] is the process entry point. It runs a [`node`], as does the simulator. Start reading at
//! [`node`], then [`dunlin_cluster`] (how nodes form a cluster), [`dunlin_store`] (how a write becomes durable) and
//! [`dunlin_query`] (how a statement becomes a request).

pub mod admin;
pub mod certificates;
pub mod config;
mod dispatch;
pub mod handler;
mod maintenance;
pub mod node;
pub mod observability;
pub mod process;
pub mod readiness;
mod reload;
mod requests;
pub mod runtime;
mod settings;
mod tables;
mod worker_ports;

pub use admin::AdminApi;
pub use node::{Node, NodeParts, StartError, Worker, WorkerParts};
