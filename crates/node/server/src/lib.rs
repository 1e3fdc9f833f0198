//! The server process around a [`dunlin_node::Node`]: configuration file, threads and sockets, logging, and the admin
//! HTTP API. [`process`] is the entry point.

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod admin;
pub mod config;
mod observability;
pub mod process;

pub use admin::AdminApi;
