//! `WATCH`: long polls for the changes of a table, a token range or a partition. `design/decisions/watch.md` explains
//! why they miss no change.
//!
//! A [`WatchCoordinator`] merges the changes that the [`WatchReplica`] of every owner reports. A watcher's progress
//! is in its resume [`token`], so it can poll any node.

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

mod coordinator;
mod progress;
mod replica;
mod request;
mod subscriptions;
pub mod token;

pub use coordinator::{WatchCoordinator, WatchStats};
pub use replica::WatchReplica;
pub use request::{SharedEncoding, WatchEvent, WatchPage, WatchRequest, WatchResetReason, WatchStart};
