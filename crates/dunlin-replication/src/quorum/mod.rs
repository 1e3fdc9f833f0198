//! Quorums: which replicas a request is sent to, and when their responses meet its consistency level.
//!
//! [`levels`] defines the requirements of each level, and the I/O-free [`tracker`] evaluates responses.

pub mod calls;
pub mod errors;
pub(crate) mod fallback_replicas;
pub mod levels;
pub(crate) mod liveness;
pub mod speculative_retry;
pub mod stale_layout;
#[cfg(test)]
mod tally_tests;
pub mod target;
pub mod tracker;
#[cfg(test)]
mod tracker_tests;
