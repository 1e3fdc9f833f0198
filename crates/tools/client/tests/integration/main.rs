//! Tests of the client against scripted nodes.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests use real time, files and threads")]

mod calls;
mod collections;
mod failover;
mod node;
mod nodes;
mod other_cluster;
mod reply_matching;
mod retry;
mod rows;
