//! Client load on a node: hot keys, latencies, and the throttle of background work.

pub mod foreground;
pub mod hot_keys;
pub mod latencies;
pub(crate) mod throttle;
