//! Whole-project tests: real processes and Docker.
//!
//! This library contains their shared helpers: locating the workspace and its binaries, driving a real
//! cluster on loopback, and running the client library's documentation examples against a node.

#![allow(clippy::disallowed_methods, reason = "tests of real processes use real time, files and threads")]

pub mod binaries;
pub mod cluster;
pub mod doctest;
pub mod forwarding;
pub mod tools;
