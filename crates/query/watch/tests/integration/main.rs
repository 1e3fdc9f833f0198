//! Tests of `WATCH` on a few nodes, in virtual time.

#![allow(clippy::unwrap_used, reason = "test code may unwrap")]

mod delivery;
mod memory;
mod resets;
mod sharing;
mod watcher;
