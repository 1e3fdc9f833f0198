//! Quorums: which replicas a request is sent to, and when their responses meet its consistency level.
//!
//! [`levels`](dunlin_peers::levels) defines the requirements of each level (R and W in the Dynamo paper), and a [`target`] applies them to
//! the preference list of a key. A [`fanout`] makes the [`calls`], and counts their [`responses`] with the I/O-free
//! [`tracker`]. A [`failure`] is retried if the ring layout or schema was outdated ([`stale_layout`]).

pub mod calls;
pub mod errors;
pub mod failure;
pub(crate) mod fallback;
pub mod fanout;
pub mod liveness;
pub(crate) mod relay;
pub mod responses;
pub mod stale_layout;
#[cfg(test)]
mod tally_tests;
pub mod target;
pub mod tracker;
#[cfg(test)]
mod tracker_tests;
