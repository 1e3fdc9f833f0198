//! Client load on a node: hot keys, latencies, the memory for records, and the throttle of background work.

pub mod foreground;
pub mod hot_keys;
pub mod latencies;
pub mod record_memory;
pub(crate) mod throttle;
