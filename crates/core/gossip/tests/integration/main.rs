//! Tests of gossip and failure detection.

#![allow(clippy::unwrap_used, reason = "test code may unwrap")]

mod cluster;
mod properties;
mod support;
